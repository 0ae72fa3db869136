/**
 * Writes items one after the other.
 * @param {unknown[]} items
 * @param {Uint8Array} [last] An item that is encoded already.
 * @throws {TypeError} An item is no plain data.
 */
export declare function encode(items: unknown[], last?: Uint8Array): Uint8Array<ArrayBuffer>;
/**
 * Reads all items of a message.
 * @param {Uint8Array} bytes
 * @returns {{ items: any[], lastBytes: number }} The items, and the size of the last one.
 * @throws {Error} The bytes are malformed.
 */
export declare function decode(bytes: Uint8Array): {
    items: any[];
    lastBytes: number;
};
