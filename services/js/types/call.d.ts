import type { Code } from "./error.js";
import type { Session } from "./session.js";
export type CallOptions = {
    /**
     * Cancels the call and its streams.
     */
    signal?: AbortSignal;
    /**
     * Timeout in milliseconds for the whole call, including streams and time offline.
     */
    timeout?: number;
    /**
     * Entries for the handler's `Context::metadata`.
     */
    metadata?: Record<string, string>;
    /**
     * Routes all calls with the same key to the same instance.
     */
    key?: string;
    /**
     * The trace that the call belongs to.
     */
    traceparent?: string;
};
export type Request = {
    service: string;
    method: string;
    args: unknown;
    upload: Iterator<unknown> | AsyncIterator<unknown> | undefined;
    options: CallOptions;
};
export declare class Call {
    #private;
    /** The call's id in the session, or 0 if the call cannot have reached the gateway. */
    id: number;
    hasEnded: boolean;
    /** The response, or the service's stream once it is open. @type {Promise<unknown>} */
    answer: Promise<unknown>;
    /** @type {AsyncIterableIterator<unknown>} */
    stream: AsyncIterableIterator<unknown>;
    /** @param {Session} session @param {Request} request */
    constructor(session: Session, request: Request);
    /** Validates the request, and passes the call to the session. */
    start(): void;
    /**
     * Returns the call's first frame. If the call cannot start, fails it and returns nothing.
     * @param {number} id
     */
    firstFrame(id: number): Uint8Array<ArrayBuffer> | undefined;
    /**
     * Handles a frame from the gateway.
     * @param {number} kind @param {any} value @param {number} valueBytes
     */
    receive(kind: number, value: any, valueBytes: number): void;
    /**
     * Ends the call from this side.
     * @param {Code} code @param {string} message @param {unknown} [cause]
     */
    fail(code: Code, message: string, cause?: unknown): void;
}
