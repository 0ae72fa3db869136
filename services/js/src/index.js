// The client of a qmesh gateway, for browsers and Node.js.

export { client } from "./client.js";
export { Connection, defaultConnection } from "./connection.js";
export { QmeshError } from "./error.js";

/** @typedef {import("./call.js").CallOptions} CallOptions */
/** @typedef {import("./connection.js").ConnectionOptions} ConnectionOptions */
/** @typedef {import("./error.js").Code} Code */
/** @typedef {import("./error.js").Outcome} Outcome */
