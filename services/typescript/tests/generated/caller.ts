// Calls through generated types. interop.test.ts writes them beside this file, and then compiles and runs it.

import assert from "node:assert/strict";

import { client } from "@qmesh/node";

import type { EchoEcho } from "./echo.js";
import type { ShopShelf } from "./shelf.js";

export async function check(): Promise<void> {
  const echo = client<EchoEcho>("echo.Echo");
  const text: string = await echo.say({ text: "hello" }, { failFast: true });
  const count: bigint = await echo.count({}, ["a", "b"]);
  const texts: string[] = [];
  for await (const item of echo.repeat({}, ["a", "b"])) texts.push(item);
  assert.deepEqual([text, count, texts], ["hello", 2n, ["a", "b"]]);
  assert.match((await echo.whoAmI()).caller, /test/);
  await assert.rejects(echo.fail({ reason: "why" }), (error: any) => error.name === "ServiceError" && /why/.test(JSON.stringify(error.error)));
  // @ts-expect-error A wrong type.
  await assert.rejects(echo.say({ text: 1 }), { reason: "badArguments" });

  const item = await client<ShopShelf>("shop.Shelf").findItem({ name: "pear" });
  const fields: [number, bigint, Uint8Array] = [item.count, item.serial, Uint8Array.from(item.label)];
  assert.deepEqual(fields, [1, 2n ** 60n, Uint8Array.of(1, 2, 3)]);
}
