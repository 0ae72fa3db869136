// Middleware for Express, and for other frameworks with its signature.

import type { IncomingMessage, ServerResponse } from "node:http";

import { Scope, scopes } from "./scope.js";

const TRACEPARENT = /^00-(?!0{32})[\da-f]{32}-(?!0{16})[\da-f]{16}-[\da-f]{2}$/;
/** The length that W3C Trace Context requires to be passed on. */
const TRACESTATE_LENGTH_MAX = 512;

/** The calls of a request join its trace. Those that are open are cancelled if its client disconnects before the response. */
export function middleware(): (request: IncomingMessage, response: ServerResponse, next: () => void) => void {
  return (request, response, next) => {
    const { traceparent, tracestate } = request.headers;
    const isTraced = typeof traceparent === "string" && TRACEPARENT.test(traceparent);
    // A trace that only the nodes retain has no `traceparent`.
    const hasState = typeof tracestate === "string" && tracestate.length <= TRACESTATE_LENGTH_MAX;
    const scope = new Scope(isTraced ? traceparent : undefined, hasState ? tracestate : undefined);
    response.once("close", () => {
      // Later calls must work: they may clean up, or belong to a timer that this request happened to create.
      scope.hasEnded = true;
      if (!response.writableEnded) scope.cancel();
    });
    scopes.run(scope, next);
  };
}
