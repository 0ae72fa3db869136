/**
 * Encodes a sequence of items.
 * @param {unknown[]} items
 * @param {Uint8Array} [last] An item that is already encoded.
 * @throws {TypeError} If an item is not plain data.
 */
export declare function encode(items: unknown[], last?: Uint8Array): Uint8Array<ArrayBuffer>;
/**
 * Decodes all items of a message.
 * @param {Uint8Array} bytes
 * @returns {{ items: any[], lastBytes: number }} The items, and the size of the last one.
 * @throws {Error} If the bytes are malformed.
 */
export declare function decode(bytes: Uint8Array): {
    items: any[];
    lastBytes: number;
};
