// Schemas as descriptions, and the mistakes that are found without a node.

import assert from "node:assert/strict";
import { test } from "node:test";

import { afterCommit, client, context, contract, Entity, type Method, serve } from "@qmesh/node";
import { bytes } from "@qmesh/node/zod";
import { z } from "zod";

import { describe } from "../dist/description.js";
import { flags } from "../dist/settings.js";

const described = (methods: Record<string, Method>) => JSON.parse(describe(contract("test.Described", methods)));

test("parameters have their types, and defaults make them optional", () => {
  const input = z.object({ a: z.int(), b: z.int64(), c: z.uint64(), d: bytes(), e: z.string().default("x"), f: z.boolean().optional() });
  const [method] = described({ getHTTPUrl: { input } }).methods;
  assert.equal(method.name, "get_http_url");
  assert.deepEqual(method.parameters, [
    { name: "a", optional: false, schema: { type: "integer", minimum: -(2 ** 53 - 1), maximum: 2 ** 53 - 1 } },
    { name: "b", optional: false, schema: { type: "integer", format: "int64" } },
    { name: "c", optional: false, schema: { type: "integer", format: "uint64", minimum: 0 } },
    { name: "d", optional: false, schema: { type: "string", contentEncoding: "base64" } },
    { name: "e", optional: true, schema: { type: "string", default: "x" } },
    { name: "f", optional: true, schema: { type: "boolean" } },
  ]);
});

test("a named type is shared, unless its two sides differ", () => {
  const Same = z.object({ a: z.string() }).meta({ id: "Same" });
  const Inner = z.object({ a: z.string().default("") }).meta({ id: "Inner" });
  const Outer = z.object({ inner: Inner }).meta({ id: "Outer" });
  const both = z.object({ same: Same, outer: Outer });
  const { definitions } = described({ one: { input: both, output: both }, two: { input: both, output: both } });
  assert.deepEqual(Object.keys(definitions).sort(), ["Inner", "Inner2", "Outer", "Outer2", "Same"]);
  assert.equal(definitions.Outer2.properties.inner.$ref, "#/$defs/Inner2");
});

test("types that cannot be sent are named with their place", () => {
  assert.throws(() => described({ m: { input: z.object({ when: z.date() }) } }), /test.Described\/m: .*date at when.*z.iso.datetime/);
  assert.throws(() => described({ m: { output: z.string().transform(Number) } }), /transform/);
  assert.throws(() => described({ m: { input: z.record(z.string(), z.string()) } }), /input must be an object/);
  described({ m: { input: z.object({ when: z.iso.datetime().transform((text) => new Date(text)) }) } });
});

test("mistakes in contracts and classes are reported before a node starts", async () => {
  assert.throws(() => contract("a.B", { addItem: {}, add_item: {} }), /also spelled add_item/);
  assert.throws(() => contract("a.B", { m: { oneWay: true, output: z.string() } }), /one-way/);
  assert.throws(() => contract("a.B", { m: { ouput: z.string() } as Method }), /ouput is none of/);
  assert.throws(() => Entity(z.object({}), { migrations: { 1: () => ({}) } }), /not from a version before 1/);
  await assert.rejects(serve(contract("a.B", { m: {} }), {} as never), /lacks the method m/);
  await assert.rejects(serve(contract("a.B", {}), Entity(z.object({ a: z.string() }))), /no initial state.*a: /);
  class Streams extends Entity(z.object({})) {
    m = () => ["x"];
  }
  await assert.rejects(serve(contract("a.B", { m: { download: z.string() } }), Streams), /needs reads/);
  assert.throws(context, /only in a handler/);
  assert.throws(() => afterCommit(client("a.B").m), /only in a method of an entity/);
});

test("settings become flags", () => {
  assert.deepEqual(flags({ dataDir: "-d", seed: ["a", "b"], workersTcp: true, mdns: false, gateway: 80 }), [
    "--default-name=description.test", "--data-dir=-d", "--seed=a", "--seed=b", "--workers-tcp", "--gateway=80",
  ]);
});
