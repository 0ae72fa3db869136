// The client of one service: a proxy object that turns each method invocation into a call.

import { defaultConnection, startCall } from "./connection.js";

/** @import { Connection } from "./connection.js" */

/**
 * Creates a client for a service. `qmesh contract show SERVICE --as ts` generates the type `T`.
 *
 * A method takes its arguments as one object, then its request stream if it has one, and then options. Await the
 * result, or iterate over it if the method returns a stream.
 *
 * @template {object} [T=Record<string, (...parameters: any[]) => Promise<any> & AsyncIterable<any>>]
 * @param {string} service A name such as `shop.Cart`.
 * @param {Connection} [connection] The default is the connection to the page's own origin.
 * @returns {T}
 */
export function client(service, connection = defaultConnection()) {
  if (typeof service !== "string") throw new TypeError('name the service, as in client("shop.Cart")');
  if (!(connection instanceof EventTarget)) throw new TypeError("pass a connection: new Connection({ address })");
  return new Proxy(/** @type {T} */ ({}), {
    get(plain, method) {
      // JavaScript looks these up when it awaits or prints an object.
      if (typeof method === "symbol" || method === "then" || method === "toJSON") return Reflect.get(plain, method);
      /** @param {unknown} args @param {any[]} more */
      return (args = {}, ...more) => {
        const upload = more[0]?.[Symbol.asyncIterator]?.() ?? more[0]?.[Symbol.iterator]?.();
        const call = startCall(connection, { service, method, args, upload, options: { ...more[upload ? 1 : 0] } });
        // Only the gateway knows whether the method returns a value or a stream, so the result is both.
        return Object.assign(call.answer, { [Symbol.asyncIterator]: () => call.stream });
      };
    },
  });
}
