import type { Connection } from "./connection.js";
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
export declare function client<T extends object = Record<string, (...parameters: any[]) => Promise<any> & AsyncIterable<any>>>(service: string, connection?: Connection): T;
