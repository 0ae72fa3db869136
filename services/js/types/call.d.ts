import type { Code } from "./error.js";
import type { Session } from "./session.js";
export type CallOptions = {
    /**
     * Cancels the call and its streams.
     */
    signal?: AbortSignal;
    /**
     * Milliseconds for the whole call, with its streams and the time offline.
     */
    timeout?: number;
    /**
     * Texts for the handler's `Context::metadata`.
     */
    metadata?: Record<string, string>;
    /**
     * All calls for one key run at the same instance.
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
    /** The id in the session, or 0 while the gateway cannot have the call. */
    id: number;
    hasEnded: boolean;
    /** The answer, or the service's stream once it is open. @type {Promise<unknown>} */
    answer: Promise<unknown>;
    /** @type {AsyncIterableIterator<unknown>} */
    stream: AsyncIterableIterator<unknown>;
    /** @param {Session} session @param {Request} request */
    constructor(session: Session, request: Request);
    /** Checks the request, and hands the call to the session. */
    start(): void;
    /**
     * The frame that begins the call. Fails the call, and returns nothing, if the call cannot begin.
     * @param {number} id
     */
    firstFrame(id: number): Uint8Array<ArrayBuffer> | undefined;
    /**
     * Takes a frame of the gateway.
     * @param {number} kind @param {any} value @param {number} valueBytes
     */
    receive(kind: number, value: any, valueBytes: number): void;
    /**
     * Ends the call from this side.
     * @param {Code} code @param {string} message @param {unknown} [cause]
     */
    fail(code: Code, message: string, cause?: unknown): void;
}
