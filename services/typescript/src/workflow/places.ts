// Describes an exception in one line, with its place in the program.

import { dirname } from "node:path";

import { describeException } from "../exceptions.js";
import { origin } from "../origin.js";

/** Returns a text such as `TypeError: no cents, at charge (/srv/order.js:12:5)`. */
export function withPlace(thrown: unknown): string {
  const [type, message, stack] = describeException(thrown);
  const [ownStack] = stack.split("\nCaused by: ");
  const frames = ownStack.split("\n").filter((line) => /^ +at /.test(line));
  const place = frames.find((frame) => /:\d+:\d+/.test(frame) && !frame.includes("node:") && !isInPackage(frame));
  return `${type}: ${message}${place ? `, ${place.trim()}` : ""}`;
}

/** In a bundle, the package has no directory of its own, and its frames cannot be told from the program's. */
function isInPackage(frame: string): boolean {
  return /origin\.js$/.test(origin) && frame.includes(dirname(origin));
}
