import { QmeshError } from "./error.js";
import type { Connection } from "./connection.js";
export type Entry<T> = {
    value: T;
    revision: bigint;
    expiresMs?: number;
};
export type Member<T> = {
    /**
     * The key that its holder chose. Several members can have the same.
     */
    key: string;
    /**
     * The authenticated holder, such as `client/ada`.
     */
    caller: string;
    value: T;
};
export type WriteOptions = {
    /**
     * Fails with `ABORTED` unless the key has this revision. `0n` means absent.
     */
    ifRevision?: bigint;
    /**
     * Makes the entry expire.
     */
    ttlMs?: number;
    /**
     * Makes a repetition of the write take effect only once.
     */
    idempotencyKey?: string;
    /**
     * In milliseconds, including time offline. The default is 20 s.
     */
    timeout?: number;
};
export type Listen = (type: "change", listener: (event: CustomEvent<string | null>) => void, options?: Parameters<EventTarget["addEventListener"]>[2]) => void;
export type Changing = {
    addEventListener: Listen;
    removeEventListener: Listen;
} & EventTarget;
/** @typedef {(type: "change", listener: (event: CustomEvent<string | null>) => void, options?: Parameters<EventTarget["addEventListener"]>[2]) => void} Listen */
/** @typedef {{ addEventListener: Listen, removeEventListener: Listen } & EventTarget} Changing */
declare const ChangeTarget: new () => Changing;
/**
 * A local copy. It fires `change` when its entries or `stale` have changed. The event's `detail` is the key, if
 * only one entry has changed.
 * @template T
 */
declare class Replica<T> extends ChangeTarget {
    #private;
    name: string;
    /** @protected @type {Map<string, Entry<T>>} */
    protected records: Map<string, Entry<T>>;
    /** The revision of the last change. */
    revision: bigint;
    /** Why the last watch has ended. @type {QmeshError | undefined} */
    error: QmeshError | undefined;
    /** Resolves with the first snapshot. Rejects if the caller may not read. @type {Promise<void>} */
    ready: Promise<void>;
    /** @protected */
    protected closing: AbortController;
    /** @protected */
    protected connection: Connection;
    /** @param {string} service @param {string} name @param {Connection} connection */
    constructor(service: string, name: string, connection: Connection);
    /** Whether changes may be missing. Reads then return the last known entries that have not expired. */
    get stale(): boolean;
    /** Stops the watch. In a presence, this copy's members leave. */
    close(): void;
}
/**
 * A replicated map. Reads are local. A write resolves when it is stored and visible here.
 * @template [T=unknown]
 * @extends {Replica<T>}
 */
export declare class SharedMap<T = unknown> extends Replica<T> {
    #private;
    /** @param {string} name @param {Connection} [connection] The default is the connection to the page's own origin. */
    constructor(name: string, connection?: Connection);
    /** @param {string} key */
    get(key: string): T | undefined;
    /** Returns the value with its revision, for a compare-and-set. @param {string} key */
    entry(key: string): Entry<T> | undefined;
    entries(): [string, Entry<T>][];
    /**
     * Sets a value, and returns its revision.
     * @param {string} key @param {T} value @param {WriteOptions} [options] @returns {Promise<bigint>}
     */
    set(key: string, value: T, options?: WriteOptions): Promise<bigint>;
    /**
     * Adds to an integer atomically, and returns the sum. An absent key counts as 0, and only then `ttlMs` applies.
     * @param {string} key @param {number | bigint} amount @param {Omit<WriteOptions, "ifRevision">} [options] @returns {Promise<bigint>}
     */
    add(key: string, amount?: number | bigint, options?: Omit<WriteOptions, "ifRevision">): Promise<bigint>;
    /**
     * Deletes a key, and returns whether it existed.
     * @param {string} key @param {Omit<WriteOptions, "ttlMs">} [options]
     */
    delete(key: string, options?: Omit<WriteOptions, "ttlMs">): Promise<boolean>;
}
/**
 * Who is online. A member lasts as long as its page, and returns by itself after a disconnect.
 * @template [T=unknown]
 * @extends {Replica<Member<T>>}
 */
export declare class Presence<T = unknown> extends Replica<Member<T>> {
    /** @param {string} name @param {Connection} [connection] The default is the connection to the page's own origin. */
    constructor(name: string, connection?: Connection);
    members(): Member<T>[];
    /**
     * Adds a member. `joined` resolves when others can see it, and rejects if it is refused. `update` throws
     * if its value is invalid or too large. A later refusal sets `error` and fires `change`, and the next `update` joins again.
     * @param {string} key @param {T} value
     * @returns {{ joined: Promise<void>, update(value: T): void, leave(): void }}
     */
    join(key: string, value: T): {
        joined: Promise<void>;
        update(value: T): void;
        leave(): void;
    };
}
export {};
