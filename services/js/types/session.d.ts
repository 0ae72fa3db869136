import type { Call } from "./call.js";
import type { Code } from "./error.js";
export declare class Session {
    #private;
    /** The gateway's name for the session. @type {Uint8Array | null} */
    id: Uint8Array | null;
    /** How many counted frames have come. */
    received: number;
    frameBytesMax: number;
    /** Sends a call as soon as there is a connection, and room in the session. @param {Call} call */
    add(call: Call): void;
    /** Drops a call that was not sent. @param {Call} call */
    forget(call: Call): void;
    /** Sends a counted frame, now or after the session is resumed. @param {Call} call @param {Uint8Array} frame */
    send(call: Call, frame: Uint8Array): void;
    /**
     * Goes on over a new connection.
     * @param {{ id: Uint8Array, received: number, callsMax: number, frameBytesMax: number }} welcome
     * @param {(frame: Uint8Array) => void} write
     */
    attach({ id, received, callsMax, frameBytesMax }: {
        id: Uint8Array;
        received: number;
        callsMax: number;
        frameBytesMax: number;
    }, write: (frame: Uint8Array) => void): void;
    /** Notes that the connection is lost. */
    detach(): void;
    /** Gives the session up. Calls that may have been sent fail, and the others go on. @param {string} why */
    abandon(why: string): void;
    /** Fails the calls that were not sent. @param {Code} code @param {string} message */
    refuse(code: Code, message: string): void;
    /**
     * Takes a frame of the gateway.
     * @param {{ items: any[], lastBytes: number }} frame
     * @throws {Error} The gateway has broken the protocol.
     */
    receive({ items: [kind, number, value], lastBytes }: {
        items: any[];
        lastBytes: number;
    }): void;
}
