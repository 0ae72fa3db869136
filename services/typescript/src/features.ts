// What a node may lack, because it runs an older `qmesh` command than this package's.

import { Failure } from "./errors.js";

/** The names in `WELCOME`, with what a program writes to use them. */
const FEATURES = {
  workflows: "workflows",
  indexes: "indexes and find()",
  schedules: "schedules",
  warm_up: "warmUp",
  error_data: "errorData",
  commit_messages: "sendAfterCommit()",
};

export type Feature = keyof typeof FEATURES;

export function lackOf(feature: Feature): Failure {
  const remedy = "stop all processes of the program, so that it starts a new node, and update or unset QMESH_BINARY if you have set it";
  const message = `the node is older than @qmesh/node, and does not support ${FEATURES[feature]}: ${remedy}`;
  return new Failure("notSent", "incompatible", "UNIMPLEMENTED", message);
}
