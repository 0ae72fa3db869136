// The client of one service: an object that makes a call for each method that is asked of it.

import { defaultConnection, startCall } from "./connection.js";

/** @import { Connection } from "./connection.js" */

/**
 * The client of a service. `qmesh contract show SERVICE --as ts` writes the type `T`.
 *
 * A method takes its arguments as one object, then the stream to the service if it has one, and then options.
 * Await the result, or iterate over it if the method answers with a stream.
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
      // The language asks for these when it awaits or prints an object.
      if (typeof method === "symbol" || method === "then" || method === "toJSON") return Reflect.get(plain, method);
      /** @param {unknown} args @param {any[]} more */
      return (args = {}, ...more) => {
        const upload = more[0]?.[Symbol.asyncIterator]?.() ?? more[0]?.[Symbol.iterator]?.();
        const call = startCall(connection, { service, method, args, upload, options: { ...more[upload ? 1 : 0] } });
        // Only the gateway knows whether the method has an answer or a stream, so the result is both.
        return Object.assign(call.answer, { [Symbol.asyncIterator]: () => call.stream });
      };
    },
  });
}
