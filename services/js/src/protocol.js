// The numbers of the protocol. A frame is its kind and its fields, as CBOR items one after the other.

export const SUBPROTOCOL = "qmesh.v1";
export const VERSION = 1;

export const HELLO = 0;
export const WELCOME = 1;
export const REFUSED = 2;
export const PING = 3;
export const ACK = 4;
// Both sides count the frames from here on.
export const CALL = 5;
export const CANCEL = 6;
export const CREDIT = 7;
export const ITEM = 8;
export const END = 9;
export const OPEN = 10;
export const ANSWER = 11;
export const FAILED = 12;

/** What an item or a frame costs beside its bytes. */
export const OVERHEAD_BYTES = 64;
export const METADATA_ENTRIES_MAX = 64;
