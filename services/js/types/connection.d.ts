import { Call } from "./call.js";
import { QmeshError } from "./error.js";
import type { Request } from "./call.js";
export type ConnectionOptions = {
    /**
     * The gateway, such as `https://api.example.com`. The default is the page's origin.
     */
    address?: string | URL;
    /**
     * A bearer token, or a function
     * that is called to get one for each connection attempt.
     */
    token?: string | (() => string | undefined | Promise<string | undefined>);
    /**
     * Replaces the global `WebSocket`.
     */
    WebSocket?: new (url: string, protocol: string) => unknown;
};
/** Returns the connection to the page's own origin, which clients use by default. */
export declare function defaultConnection(): Connection;
/** Starts a call on a connection. @type {(connection: Connection, request: Request) => Call} */
export declare let startCall: (connection: Connection, request: Request) => Call;
/**
 * A connection to a gateway. It connects immediately, and reconnects after every disconnect until it is closed. It
 * fires a `statechange` event when `state` or `error` changes.
 */
export declare class Connection extends EventTarget {
    #private;
    /**
     * @param {ConnectionOptions} [options]
     * @throws {TypeError} If the address is invalid, or WebSocket is unavailable.
     */
    constructor({ address, token, WebSocket }?: ConnectionOptions);
    /** The state is `connecting` until the first attempt finishes. Calls are queued unless it is `online`. */
    get state(): "closed" | "connecting" | "offline" | "online";
    /** The reason why the connection is offline. */
    get error(): QmeshError<any> | undefined;
    /** Ends all calls, and closes the connection permanently. */
    close(): void;
}
