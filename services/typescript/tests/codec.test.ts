// Frames and values, without a node.

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { readFileSync } from "node:fs";
import { test } from "node:test";

import { Reader } from "../dist/reader.js";
import { Writer } from "../dist/writer.js";
import { path } from "./support.js";

function write(...frames: unknown[][]): Buffer {
  const writer = new Writer();
  for (const frame of frames) writer.frame(frame, Infinity);
  return writer.take();
}

function read(bytes: Buffer, chunk = bytes.length): unknown[] {
  const frames: unknown[] = [];
  const reader = new Reader((frame) => frames.push(frame));
  reader.frameBytesMax = 2 ** 24;
  // A socket reuses its buffer.
  const buffer = Buffer.alloc(chunk);
  for (let start = 0; start < bytes.length; start += chunk) reader.read(buffer, bytes.copy(buffer, 0, start, start + chunk));
  return frames;
}

test("the protocol's vectors are read and written", () => {
  const revive = (_: string, value: any) => (value?.$bin === undefined ? value : Buffer.from(value.$bin, "hex"));
  const vectors: { name: string; hex: string; frame: unknown[] }[] = JSON.parse(readFileSync(path("../../../docs/protocol/workers.json"), "utf8"), revive);
  // JSON cannot tell a bigint from a number.
  const plain = (value: unknown) => JSON.parse(JSON.stringify(value, (_, item) => (typeof item === "bigint" ? Number(item) : item)));
  assert.ok(vectors.length > 10);
  for (const { name, hex, frame } of vectors) {
    const frames = read(Buffer.from(hex, "hex")) as unknown[][];
    assert.deepEqual(plain(frames), plain([frame]), name);
    assert.equal(write(...frames).toString("hex"), hex, name);
  }
});

test("edge cases survive, however the bytes are split", () => {
  const integers = [0, 7, 8, 15, 16, 31].flatMap((bits) => [2 ** bits - 1, 2 ** bits, -(2 ** bits), 1 - 2 ** bits]);
  const lengths = [0, 15, 16, 31, 32, 255, 256, 65_535, 65_536];
  const frames = [
    [-0, NaN, Infinity, -Infinity, 0.1, 2 ** 53, -33, -129, -32_769, ...integers, 0n, 2n ** 64n - 1n, -(2n ** 63n)],
    [JSON.parse('{"__proto__": {"a": [{"__proto__": 1}]}, "constructor": 1, "toJSON": 2}'), "\ufeffé😀\0", `\ufeff${"x".repeat(99)}`],
    ...lengths.map((length) => ["x".repeat(length), "é".repeat(length), Buffer.alloc(length, 1), Array(length).fill(true)]),
    [Object.fromEntries(Array.from({ length: 70_000 }, (_, index) => [`k${index}`, null]))],
  ];
  const bytes = write(...frames);
  for (const chunk of [bytes.length, 65_536, 1001]) assert.deepEqual(read(bytes, chunk), frames);
  for (const chunk of [1, 2, 3, 5]) assert.deepEqual(read(write(frames[0], frames[1]), chunk), frames.slice(0, 2));
});

test("values without a form of their own become plain ones", () => {
  const instance = new (class { a = 1; })();
  const frame = [{ a: undefined, b: [undefined] }, new Date(0), 2n ** 64n, 2 ** 40, "\ud800", instance];
  assert.deepEqual(read(write(frame)), [[{ b: [null] }, "1970-01-01T00:00:00.000Z", "18446744073709551616", 2n ** 40n, "\ufffd", { a: 1 }]]);
});

test("a frame that cannot be written leaves the others intact", () => {
  const cycle: unknown[] = [];
  cycle.push(cycle);
  const writer = new Writer();
  writer.frame([1], 100);
  for (const value of [new Set(), new Map(), /x/, new Error(), new Float32Array(1), Symbol(), () => {}, cycle, "x".repeat(200_000)]) {
    assert.throws(() => writer.frame([2, value], 100), TypeError);
  }
  writer.frame([3], 100);
  assert.deepEqual(read(writer.take()), [[1], [3]]);
});

test("malformed frames are rejected", () => {
  for (const hex of ["00000000", "0000000101", "000000029201", "000000039101c0", "ffffffff"]) {
    assert.throws(() => read(Buffer.from(`${hex}0000000190`, "hex")), hex);
  }
});
