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

/**
 * The service `web.List`.
 *
 * A shared list. Each change may be repeated, so a page retries it even if its outcome is unknown.
 */
export interface WebList {
  /**
   * Adds an item, unless the list has or had one with this id.
   * @throws `QmeshError<WebList.ListError>`
   */
  add(args: { id: bigint; text: string }, options?: CallOptions): Promise<void>;
  /**
   * Ticks an item off, or takes that back.
   * @throws `QmeshError<WebList.ListError>`
   */
  setDone(args: { id: bigint; done: boolean }, options?: CallOptions): Promise<void>;
  /**
   * Removes an item.
   * @throws `QmeshError<WebList.ListError>`
   */
  remove(args: { id: bigint }, options?: CallOptions): Promise<void>;
  /** The list as it is now, and again after each change. A slow reader skips states. */
  watch(args?: Record<string, never>, options?: CallOptions): AsyncIterable<WebList.View>;
}

export declare namespace WebList {
  /** A line of the list. */
  export interface Item {
    /** Chosen at random by the page that adds the item. */
    id: bigint;
    /** What the user has typed. */
    text: string;
    /** Whether the item is ticked off. */
    done: boolean;
  }

  /** Why the list was not changed. */
  export type ListError =
    /** The list has no room. */
    | "Full"
    /** The text is empty or too long. */
    | "Length"
    /** The file cannot be written. */
    | { Disk: string };

  /** What a page shows. */
  export interface View {
    /** The items, the oldest first. */
    items: WebList.Item[];
    /** The node that serves the list. */
    node: string;
    /** The id of that node's process. */
    process: number;
  }
}
