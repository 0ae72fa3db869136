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
 * A shared list. Every change is idempotent, so a page can retry it when the outcome is unknown.
 */
export interface WebList {
  /**
   * Adds an item, unless its id has been used before.
   * @throws `QmeshError<WebList.ListError>`
   */
  add(args: { id: bigint; text: string }, options?: CallOptions): Promise<void>;
  /**
   * Marks an item as done or not done.
   * @throws `QmeshError<WebList.ListError>`
   */
  setDone(args: { id: bigint; done: boolean }, options?: CallOptions): Promise<void>;
  /**
   * Removes an item.
   * @throws `QmeshError<WebList.ListError>`
   */
  remove(args: { id: bigint }, options?: CallOptions): Promise<void>;
  /** Streams the current list, then the list after each change. A slow reader skips updates. */
  watch(args?: Record<string, never>, options?: CallOptions): AsyncIterable<WebList.View>;
}

export declare namespace WebList {
  /** An entry in the list. */
  export interface Item {
    /** Chosen at random by the page that adds the item. */
    id: bigint;
    /** The text that the user typed. */
    text: string;
    /** Whether the item is done. */
    done: boolean;
  }

  /** An error from changing the list. */
  export type ListError =
    /** The list is full. */
    | "Full"
    /** The text is empty or too long. */
    | "Length"
    /** The file cannot be written. */
    | { Disk: string };

  /** The state that a page displays. */
  export interface View {
    /** The items, oldest first. */
    items: WebList.Item[];
    /** The node that serves the list. */
    node: string;
    /** The process id of that node. */
    process: number;
  }
}
