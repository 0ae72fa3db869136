// The protocol constants. A frame is a sequence of CBOR items: its kind, then its fields.

export const SUBPROTOCOL = "qmesh.v1";
export const VERSION = 1;

export const HELLO = 0;
export const WELCOME = 1;
export const REFUSED = 2;
export const PING = 3;
export const ACK = 4;
// Both sides count frames of this and all following kinds.
export const CALL = 5;
export const CANCEL = 6;
export const CREDIT = 7;
export const ITEM = 8;
export const END = 9;
export const OPEN = 10;
export const ANSWER = 11;
export const FAILED = 12;

/** The fixed overhead charged for each item or frame, in addition to its size. */
export const OVERHEAD_BYTES = 64;
export const METADATA_ENTRIES_MAX = 64;
