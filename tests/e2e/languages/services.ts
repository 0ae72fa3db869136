// The Node.js services of the tests. src/values.rs and src/chain.rs document their contracts.

import { Buffer } from "node:buffer";
import { EventEmitter, on } from "node:events";
import process from "node:process";

import { context as contexts, trace } from "@opentelemetry/api";
import { AsyncLocalStorageContextManager } from "@opentelemetry/context-async-hooks";
import { OTLPTraceExporter } from "@opentelemetry/exporter-trace-otlp-grpc";
import { resourceFromAttributes } from "@opentelemetry/resources";
import { SimpleSpanProcessor, TracerProvider } from "@opentelemetry/sdk-trace";
import { client, type Code, configure, context, contract, serve, ServiceError, StatusError, subscribe } from "@qmesh/node";
import { bytes } from "@qmesh/node/zod";
import { z } from "zod";

import type { LanguagesMiddle, LanguagesRust } from "./generated.js";

const CODES: Code[] = [
  "CANCELLED", "UNKNOWN", "INVALID_ARGUMENT", "DEADLINE_EXCEEDED", "NOT_FOUND", "ALREADY_EXISTS", "PERMISSION_DENIED",
  "RESOURCE_EXHAUSTED", "FAILED_PRECONDITION", "ABORTED", "OUT_OF_RANGE", "UNIMPLEMENTED", "INTERNAL", "UNAVAILABLE",
  "DATA_LOSS", "UNAUTHENTICATED",
];

// z.number() rejects NaN and infinity, and z.record() drops the key `__proto__`.
const real = z.custom<number>((value) => typeof value === "number").meta({ type: "number" });
const byName = z
  .custom<Record<string, bigint>>((value) => Object.values(value as object).every((each) => typeof each === "bigint"))
  .meta({ type: "object", additionalProperties: { type: "integer", format: "int64" } });

const Tree = z.object({
  label: z.string(),
  get children() {
    return z.array(Tree);
  },
});

const Sample = z.object({
  int32: z.int32(),
  uint32: z.uint32(),
  int64: z.int64(),
  uint64: z.uint64(),
  real,
  flag: z.boolean(),
  text: z.string(),
  data: bytes(),
  maybe: z.int64().nullish(),
  reals: z.array(real.nullable()),
  by_name: byName,
  by_number: z.record(z.string().regex(/^-?\d+$/), z.string()),
  pair: z.tuple([z.int32(), z.string()]),
  color: z.enum(["red", "dark_green"]),
  shapes: z.array(
    z.discriminatedUnion("kind", [
      z.object({ kind: z.literal("circle"), radius: real }),
      z.object({ kind: z.literal("bitmap"), pixels: bytes(), serial: z.uint64() }),
      z.object({ kind: z.literal("empty") }),
    ]),
  ),
  tree: Tree,
  day: z.iso.date(),
  instant: z.iso.datetime({ offset: true }),
});
type Sample = z.infer<typeof Sample>;

const route = z.array(z.string());
const Values = contract("languages.Node", {
  echo: { input: z.object({ route, sample: Sample }), output: Sample },
  spell: { input: z.object({ route, sample: Sample }), output: z.array(z.string()) },
  repeat: { input: z.object({ route }), upload: Sample, download: Sample },
  repeatReals: { input: z.object({ route }), upload: real, download: real },
  note: { input: z.object({ route, sample: Sample }), oneWay: true },
  noted: { output: Sample },
  fail: { input: z.object({ route, code: z.uint32(), message: z.string() }) },
});

const Hop = z.object({ caller: z.string(), remaining_seconds: z.number().nullish(), trace_id: z.string().nullish() });
const Front = contract("languages.Front", { visit: { output: z.array(Hop) }, hold: {} });
const Inbox = contract("languages.NodeInbox", { take: { output: z.string() } });

class Queue<T> {
  #events = new EventEmitter();
  #items = on(this.#events, "item");

  put(item: T): void {
    this.#events.emit("item", item);
  }

  async take(): Promise<T> {
    return (await this.#items.next()).value![0];
  }
}

function spell(sample: Sample): string[] {
  const hex = (data: string | Uint8Array) => Buffer.from(data).toString("hex");
  const bits = Buffer.alloc(8);
  bits.writeDoubleBE(sample.real);
  return [
    `integers ${sample.int32} ${sample.uint32} ${sample.int64} ${sample.uint64}`,
    `real ${Number.isNaN(sample.real) ? "nan" : hex(bits)}`,
    `text ${hex(sample.text)}`,
    `data ${hex(sample.data)}`,
    ...Object.entries(sample.by_name).map(([key, value]) => `name ${hex(key)} ${value}`),
    ...Object.keys(sample.by_number).map((key) => `number ${key}`),
  ];
}

if (process.env.OTEL_EXPORTER_OTLP_ENDPOINT) {
  const resource = resourceFromAttributes({ "service.name": "node-sdk" });
  const spanProcessors = [new SimpleSpanProcessor({ exporter: new OTLPTraceExporter() })];
  contexts.setGlobalContextManager(new AsyncLocalStorageContextManager());
  trace.setGlobalTracerProvider(new TracerProvider({ resource, spanProcessors }));
}
configure({ name: "node" });

const notes = new Queue<Sample>();
const values = (service: string) => client<LanguagesRust>(service);
await serve(Values, {
  echo: ({ route: [next, ...route], sample }) => (next ? values(next).echo({ route, sample }) : sample),
  spell: ({ route: [next, ...route], sample }) => (next ? values(next).spell({ route, sample }) : spell(sample)),
  repeat: ({ route: [next, ...route] }, samples) => (next ? values(next).repeat({ route }, samples) : samples),
  repeatReals: ({ route: [next, ...route] }, reals) => (next ? values(next).repeatReals({ route }, reals) : reals),
  async note({ route: [next, ...route], sample }) {
    if (next) await values(next).note({ route, sample });
    else notes.put(sample);
  },
  noted: () => notes.take(),
  async fail({ route: [next, ...route], code, message }) {
    if (!next) throw new StatusError(CODES[code - 1], message);
    try {
      await values(next).fail({ route, code, message });
    } catch (error) {
      throw error instanceof ServiceError ? new StatusError(error.code, error.message) : error;
    }
  },
});

const middle = client<LanguagesMiddle>("languages.Middle");
await serve(Front, {
  async visit() {
    const { caller, deadline, traceparent } = context();
    const hop = { caller, remaining_seconds: deadline ? (deadline - Date.now()) / 1000 : null, trace_id: traceparent?.split("-")[1] ?? null };
    return [hop, ...(await middle.visit())];
  },
  hold: () => middle.hold(),
});

const news = new Queue<string>();
await serve(Inbox, { take: () => news.take() });
await subscribe("news.*", (message) => news.put(message.text()));
console.log("serving all");
