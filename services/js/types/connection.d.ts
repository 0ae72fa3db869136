import { Call } from "./call.js";
import { QmeshError } from "./error.js";
import type { Request } from "./call.js";
export type ConnectionOptions = {
    /**
     * The gateway, such as `https://api.example.com`. The default is the page's origin.
     */
    address?: string | URL;
    /**
     * A bearer token, or a
     * function that is asked for one at each attempt to connect.
     */
    token?: string | (() => string | undefined | Promise<string | undefined>);
    /**
     * For Node.js 20, which has none by default.
     */
    WebSocket?: new (url: string, protocol: string) => unknown;
};
/** The connection to the page's own origin, which clients use by default. */
export declare function defaultConnection(): Connection;
/** Starts a call on a connection. @type {(connection: Connection, request: Request) => Call} */
export declare let startCall: (connection: Connection, request: Request) => Call;
/**
 * A connection to a gateway. It connects at once, and again after each cut, until it is closed. It fires the event
 * `statechange` when `state` or `error` has changed.
 */
export declare class Connection extends EventTarget {
    #private;
    /**
     * @param {ConnectionOptions} [options]
     * @throws {TypeError} The address is wrong, or there is no WebSocket.
     */
    constructor({ address, token, WebSocket }?: ConnectionOptions);
    /** `connecting` lasts until the first attempt has ended. Calls wait while the state is not `online`. */
    get state(): "closed" | "connecting" | "offline" | "online";
    /** Why the connection is offline. */
    get error(): QmeshError<any> | undefined;
    /** Ends all calls, and the connection for good. */
    close(): void;
}
