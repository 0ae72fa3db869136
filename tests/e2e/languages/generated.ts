// Written by `qmesh contract show --as ts`, for `client<T>(…)` of the package @qmesh/client.

/** The options of one call. */
export interface CallOptions {
  /** Cancels the call and its streams. */
  signal?: AbortSignal;
  /** Milliseconds for the whole call, with its streams and the time offline. */
  timeout?: number;
  /** Texts for the handler. */
  metadata?: Record<string, string>;
  /** All calls for one key run at the same instance. */
  key?: string;
  /** The trace that the call belongs to. */
  traceparent?: string;
}

/** The service `languages.Middle`. */
export interface LanguagesMiddle {
  /**
   * Returns what each handler from here on knows about its call.
   * @throws `QmeshError<LanguagesMiddle.Status>`
   */
  visit(args?: Record<string, never>, options?: CallOptions): Promise<LanguagesMiddle.Hop[]>;
  /**
   * Waits in the last handler until the call is cancelled.
   * @throws `QmeshError<LanguagesMiddle.Status>`
   */
  hold(args?: Record<string, never>, options?: CallOptions): Promise<void>;
}

export declare namespace LanguagesMiddle {
  /** An error category: one of the 16 gRPC status codes other than `OK`. */
  export type Code =
    /** The caller cancelled the call. */
    | "Cancelled"
    /** No other code applies, or the outcome of the call is unknown. */
    | "Unknown"
    /** The arguments are invalid, regardless of the service's state. */
    | "InvalidArgument"
    /** The deadline expired. The call may have taken effect. */
    | "DeadlineExceeded"
    /** The requested resource does not exist. */
    | "NotFound"
    /** The resource that the call tried to create already exists. */
    | "AlreadyExists"
    /** The caller is authenticated, but not authorized for this call. */
    | "PermissionDenied"
    /** A quota or another limit was reached. */
    | "ResourceExhausted"
    /** The service is not in the state that the call requires. */
    | "FailedPrecondition"
    /** The service aborted the operation. This is the default for errors without a code. */
    | "Aborted"
    /** The call went past the valid range. */
    | "OutOfRange"
    /** The service does not support this operation. */
    | "Unimplemented"
    /** The service had an internal error. */
    | "Internal"
    /**
     * The service is temporarily unavailable. Clients retry such calls, so use it only if the call had no
     * effect.
     */
    | "Unavailable"
    /** Data was permanently lost or corrupted. */
    | "DataLoss"
    /** The caller is not authenticated. */
    | "Unauthenticated";

  export interface Hop {
    caller: string;
    remaining_seconds?: number | null;
    trace_id?: string | null;
  }

  /**
   * A gRPC-style error with a code and a message. Methods generated from `.proto` files return it, and any
   * other method may.
   *
   * It can also end a stream: after `sender.fail(status.into())`, the receiver gets a [`Failure`] with this
   * [code](Failure::code), and with the message as its [detail](Failure::detail).
   */
  export interface Status {
    /** The error category. */
    code: LanguagesMiddle.Code;
    /** A human-readable message. */
    message: string;
  }
}

/** The service `languages.Rust`. */
export interface LanguagesRust {
  /** @throws `QmeshError<LanguagesRust.Status>` */
  echo(args: { route: string[]; sample: LanguagesRust.Sample }, options?: CallOptions): Promise<LanguagesRust.Sample>;
  /**
   * Returns the scalars and keys as text, which shows a mistake that decoding and encoding share.
   * @throws `QmeshError<LanguagesRust.Status>`
   */
  spell(args: { route: string[]; sample: LanguagesRust.Sample }, options?: CallOptions): Promise<string[]>;
  /** @throws `QmeshError<LanguagesRust.Status>` */
  repeat(args: { route: string[] }, items: AsyncIterable<LanguagesRust.Sample> | Iterable<LanguagesRust.Sample>, options?: CallOptions): AsyncIterable<LanguagesRust.Sample>;
  /** @throws `QmeshError<LanguagesRust.Status>` */
  repeatReals(args: { route: string[] }, items: AsyncIterable<number> | Iterable<number>, options?: CallOptions): AsyncIterable<number>;
  note(args: { route: string[]; sample: LanguagesRust.Sample }, options?: CallOptions): Promise<void>;
  /** Waits for the next sample whose route has ended here. */
  noted(args?: Record<string, never>, options?: CallOptions): Promise<LanguagesRust.Sample>;
  /** @throws `QmeshError<LanguagesRust.Status>` */
  fail(args: { route: string[]; code: number; message: string }, options?: CallOptions): Promise<void>;
}

export declare namespace LanguagesRust {
  /** An error category: one of the 16 gRPC status codes other than `OK`. */
  export type Code =
    /** The caller cancelled the call. */
    | "Cancelled"
    /** No other code applies, or the outcome of the call is unknown. */
    | "Unknown"
    /** The arguments are invalid, regardless of the service's state. */
    | "InvalidArgument"
    /** The deadline expired. The call may have taken effect. */
    | "DeadlineExceeded"
    /** The requested resource does not exist. */
    | "NotFound"
    /** The resource that the call tried to create already exists. */
    | "AlreadyExists"
    /** The caller is authenticated, but not authorized for this call. */
    | "PermissionDenied"
    /** A quota or another limit was reached. */
    | "ResourceExhausted"
    /** The service is not in the state that the call requires. */
    | "FailedPrecondition"
    /** The service aborted the operation. This is the default for errors without a code. */
    | "Aborted"
    /** The call went past the valid range. */
    | "OutOfRange"
    /** The service does not support this operation. */
    | "Unimplemented"
    /** The service had an internal error. */
    | "Internal"
    /**
     * The service is temporarily unavailable. Clients retry such calls, so use it only if the call had no
     * effect.
     */
    | "Unavailable"
    /** Data was permanently lost or corrupted. */
    | "DataLoss"
    /** The caller is not authenticated. */
    | "Unauthenticated";

  export type Color =
    | "red"
    | "dark_green";

  export interface Sample {
    int32: number;
    uint32: number;
    int64: bigint;
    uint64: bigint;
    real: number;
    flag: boolean;
    text: string;
    data: Uint8Array;
    reals: (number | null)[];
    by_name: { [key: string]: bigint };
    by_number: { [key: string]: string };
    pair: [number, string];
    color: LanguagesRust.Color;
    shapes: LanguagesRust.Shape[];
    tree: LanguagesRust.Tree;
    day: string;
    instant: string;
    maybe?: bigint | null;
  }

  export type Shape =
    | ({ kind: "circle" } & LanguagesRust.ShapeCircle)
    | ({ kind: "bitmap" } & LanguagesRust.ShapeBitmap)
    | { kind: "empty" };

  export interface ShapeBitmap {
    pixels: Uint8Array;
    serial: bigint;
  }

  export interface ShapeCircle {
    radius: number;
  }

  /**
   * A gRPC-style error with a code and a message. Methods generated from `.proto` files return it, and any
   * other method may.
   *
   * It can also end a stream: after `sender.fail(status.into())`, the receiver gets a [`Failure`] with this
   * [code](Failure::code), and with the message as its [detail](Failure::detail).
   */
  export interface Status {
    /** The error category. */
    code: LanguagesRust.Code;
    /** A human-readable message. */
    message: string;
  }

  export interface Tree {
    label: string;
    children: LanguagesRust.Tree[];
  }
}
