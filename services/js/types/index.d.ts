export { client } from "./client.js";
export { Connection, defaultConnection } from "./connection.js";
export { QmeshError } from "./error.js";
export type CallOptions = import("./call.js").CallOptions;
export type ConnectionOptions = import("./connection.js").ConnectionOptions;
export type Code = import("./error.js").Code;
export type Outcome = import("./error.js").Outcome;
/** @typedef {import("./call.js").CallOptions} CallOptions */
/** @typedef {import("./connection.js").ConnectionOptions} ConnectionOptions */
/** @typedef {import("./error.js").Code} Code */
/** @typedef {import("./error.js").Outcome} Outcome */
