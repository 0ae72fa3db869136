export declare const SUBPROTOCOL = "qmesh.v1";
export declare const VERSION = 1;
export declare const HELLO = 0;
export declare const WELCOME = 1;
export declare const REFUSED = 2;
export declare const PING = 3;
export declare const ACK = 4;
export declare const CALL = 5;
export declare const CANCEL = 6;
export declare const CREDIT = 7;
export declare const ITEM = 8;
export declare const END = 9;
export declare const OPEN = 10;
export declare const ANSWER = 11;
export declare const FAILED = 12;
/** The fixed overhead charged for each item or frame, in addition to its size. */
export declare const OVERHEAD_BYTES = 64;
export declare const METADATA_ENTRIES_MAX = 64;
