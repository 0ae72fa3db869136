// Publishes its argument as the first thing that it does, and ends.

import process from "node:process";

import { publish } from "@qmesh/node";

await publish("news.node", process.argv[2]);
