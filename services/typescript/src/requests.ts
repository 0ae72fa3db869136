// The HTTP requests that this process has yet to answer, whichever framework serves them.

import { subscribe, unsubscribe } from "node:diagnostics_channel";
import type { ServerResponse } from "node:http";
import type { Socket } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";

const CHANNEL = "http.server.request.start";
/** Node publishes no event for a response's headers. */
const POLL_MS = 20;

/** The latest response of each open connection. */
const responses = new Map<Socket, ServerResponse>();

export function watchRequests(): void {
  subscribe(CHANNEL, onRequest);
}

export function unwatchRequests(): void {
  unsubscribe(CHANNEL, onRequest);
}

/** Resolves once every response has begun, or after `timeout`. The end of a response may never come. */
export async function requestsAnswered(timeout: number): Promise<void> {
  const deadline = Date.now() + timeout;
  while ([...responses.values()].some((response) => !response.headersSent) && Date.now() < deadline) await sleep(POLL_MS);
}

function onRequest(message: unknown): void {
  const { socket, response } = message as { socket: Socket; response: ServerResponse };
  if (!responses.has(socket)) socket.once("close", () => responses.delete(socket));
  responses.set(socket, response);
}
