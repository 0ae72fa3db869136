// The constants of the worker protocol, which docs/protocol/workers.md specifies.

export const VERSION = 1;

export const HELLO = 1;
export const WELCOME = 2;
export const CALL = 3;
export const INVOKE = 4;
export const REPLY = 5;
export const ERROR = 6;
export const FAILURE = 7;
export const CANCEL = 8;
export const ITEM = 9;
export const END = 10;
export const CREDIT = 11;
export const PING = 12;
export const PONG = 13;
export const LOG = 14;

/** The service name of the host's own operations. */
export const HOST = "";
/** The items that a stream may send before its first `CREDIT`. */
export const INITIAL_CREDIT = 32;
/** Maximum open calls of a connection. */
export const OPEN_CALLS_MAX = 16_384;

/** A frame's kind, and its further elements. The host has checked their types. */
export type Frame = any[];
