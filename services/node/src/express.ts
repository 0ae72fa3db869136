// Middleware for Express, and for other frameworks with its signature.

import type { IncomingMessage, ServerResponse } from "node:http";

import { Scope, scopes } from "./scope.js";

const TRACEPARENT = /^00-(?!0{32})[\da-f]{32}-(?!0{16})[\da-f]{16}-[\da-f]{2}$/;
/** The length that W3C Trace Context requires to be passed on. */
const TRACESTATE_LENGTH_MAX = 512;

/** The calls of a request join its trace, and are cancelled if its client disconnects before the response. */
export function middleware(): (request: IncomingMessage, response: ServerResponse, next: () => void) => void {
  return (request, response, next) => {
    const { traceparent, tracestate } = request.headers;
    const isTraced = typeof traceparent === "string" && TRACEPARENT.test(traceparent);
    const hasState = isTraced && typeof tracestate === "string" && tracestate.length <= TRACESTATE_LENGTH_MAX;
    const scope = new Scope(isTraced ? traceparent : undefined, hasState ? tracestate : undefined);
    const close = () => {
      if (response.writableEnded) scope.hasEnded = true;
      else scope.cancel();
    };
    if (response.closed) close();
    else response.once("close", close);
    scopes.run(scope, next);
  };
}
