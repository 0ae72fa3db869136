import type { Call } from "./call.js";
import type { Code } from "./error.js";
export declare class Session {
    #private;
    /** The session id that the gateway assigned. @type {Uint8Array | null} */
    id: Uint8Array | null;
    /** The number of counted frames received. */
    received: number;
    frameBytesMax: number;
    /** Sends a call as soon as the session is connected and has capacity. @param {Call} call */
    add(call: Call): void;
    /** Drops a call that was not sent. @param {Call} call */
    forget(call: Call): void;
    /** Sends a counted frame, now or after the session is resumed. @param {Call} call @param {Uint8Array} frame */
    send(call: Call, frame: Uint8Array): void;
    /**
     * Resumes the session on a new connection.
     * @param {{ id: Uint8Array, received: number, callsMax: number, frameBytesMax: number }} welcome
     * @param {(frame: Uint8Array) => void} write
     */
    attach({ id, received, callsMax, frameBytesMax }: {
        id: Uint8Array;
        received: number;
        callsMax: number;
        frameBytesMax: number;
    }, write: (frame: Uint8Array) => void): void;
    /** Records that the connection is lost. */
    detach(): void;
    /** Abandons the session. Calls that may have been sent fail; the rest stay queued. @param {string} why */
    abandon(why: string): void;
    /** Fails the calls that were not sent. @param {Code} code @param {string} message */
    refuse(code: Code, message: string): void;
    /**
     * Handles a frame from the gateway.
     * @param {{ items: any[], lastBytes: number }} frame
     * @throws {Error} If the gateway violated the protocol.
     */
    receive({ items: [kind, number, value], lastBytes }: {
        items: any[];
        lastBytes: number;
    }): void;
}
