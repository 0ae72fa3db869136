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
 * The service `shop.Cart`.
 *
 * A cart. This text has *\/ in it.
 *
 * And a second paragraph.
 */
export interface ShopCart {
  /**
   * Adds an item.
   * @throws `QmeshError<ShopCart.CartError>`
   */
  addItem(args: { item: ShopCart.Item; note?: string | null }, options?: CallOptions): Promise<bigint>;
  total(args?: Record<string, never>, options?: CallOptions): Promise<bigint>;
  watch(args: { since: number }, options?: CallOptions): AsyncIterable<ShopCart.Event>;
  import(args: Record<string, never>, items: AsyncIterable<ShopCart.Item> | Iterable<ShopCart.Item>, options?: CallOptions): Promise<([number, boolean] | null)[]>;
  convert(args: { rate: number }, items: AsyncIterable<bigint> | Iterable<bigint>, options?: CallOptions): AsyncIterable<ShopCart.Price>;
  forget(args: { tree: ShopCart.Record }, options?: CallOptions): Promise<void>;
  // secret is for Rust only: Secret lacks `Describe`.
}

export declare namespace ShopCart {
  export type CartError =
    | "Full"
    | { SoldOut: ShopCart.CartErrorSoldOut };

  export interface CartErrorSoldOut {
    left: bigint;
  }

  export type Event =
    | ({ type: "Added" } & ShopCart.EventAdded)
    | { type: "Emptied" };

  export interface EventAdded {
    item: ShopCart.Item;
  }

  export interface Item {
    /** The number in the catalogue. */
    id: bigint;
    "item-size": ShopCart.Size;
    stock: { [key: string]: bigint };
    picture?: Uint8Array | null;
  }

  export type Price =
    | bigint
    | number[];

  /** Has the name of a type of TypeScript, and contains itself. */
  export interface Record {
    children: ShopCart.Record[];
  }

  export type Size =
    | "X \"L\""
    /** Fits a child. */
    | "Small";
}

/**
 * The service `shop_cart`.
 *
 * Has the name of the first service in TypeScript.
 */
export interface ShopCart_ {
  Then(args: { item: ShopCart_.Size }, options?: CallOptions): Promise<unknown>;
}

export declare namespace ShopCart_ {
  export type Size =
    | "X \"L\""
    /** Fits a child. */
    | "Small";
}

/** The service `Post`. */
export interface Post {
  "new"(args?: { weight?: bigint; stamps?: Post.Input.Stamp[] }, options?: CallOptions): Promise<Post.Letter>;
}

export declare namespace Post {
  export interface Letter {
    weight: bigint;
    stamps: Post.Stamp[];
  }

  export interface Stamp {
    picture: Uint8Array;
  }

  /** The types as callers write them. */
  export namespace Input {
    export interface Stamp {
      picture?: Uint8Array;
    }
  }
}
