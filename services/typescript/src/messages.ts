// Mailboxes and topics.

import { Buffer } from "node:buffer";

import { Failure, messageOf } from "./errors.js";
import type { Handler } from "./invocation.js";
import { toJson } from "./json.js";
import { type CallOptions, milliseconds } from "./options.js";
import { HOST } from "./protocol.js";
import { kindOf } from "./values.js";
import { call, makeOffer, type Served } from "./worker.js";

const CONCURRENCY = 16;

/** Bytes are sent as they are, a string as UTF-8, and anything else as JSON. */
export type Payload = Uint8Array | string | object | number | boolean | null;

export interface Message {
  readonly payload: Uint8Array;
  readonly headers: Readonly<Record<string, string>>;
  text(): string;
  json(): unknown;
}

export interface MailboxMessage extends Message {
  readonly mailbox: string;
  readonly id: string;
  readonly sender: string;
  readonly key: string | undefined;
  readonly contentType: string | undefined;
  /** The deliveries so far, including this one. */
  readonly attempts: number;
  readonly sentAt: Date;
}

export interface TopicMessage extends Message {
  readonly topic: string;
  readonly publisher: string;
  /** The messages that were dropped before this one. */
  readonly missed: number;
  /** Whether a publisher's node was unreachable since the last message. */
  readonly interrupted: boolean;
}

export interface SendOptions extends Pick<CallOptions, "signal" | "timeout"> {
  /** A message with the id of an earlier one is a repeat, and is not stored again. */
  id?: string;
  /** Messages with one key are delivered in order. */
  key?: string;
  /** Milliseconds until the first delivery. */
  delay?: number;
  /** Milliseconds until the message expires. */
  ttl?: number;
  contentType?: string;
  headers?: Record<string, string>;
}

export interface ConsumeOptions {
  /** Maximum messages that this worker handles at once. The default is 16. */
  concurrency?: number;
  /** Milliseconds after the node's death until its messages are delivered again. The default is 30,000. */
  lease?: number;
}

export interface PublishOptions {
  headers?: Record<string, string>;
  /** Keeps the message for later subscribers. */
  retain?: boolean;
}

/** Resolves once the mailbox has stored the message. */
export async function send(mailbox: string, payload: Payload, options: SendOptions = {}): Promise<{ id: string; isRepeat: boolean }> {
  const { id, key, delay, ttl, contentType, headers, ...rest } = options;
  const args = wireMessage(mailbox, payload, { id, key, delay, ttl, contentType, headers });
  const sent: any = await call({ service: HOST, method: "send", download: false }, args, undefined, rest).answer;
  return { id: sent.id, isRepeat: sent.is_repeat };
}

/** Returns the arguments of the host's operation `send`. */
export function wireMessage(mailbox: string, payload: Payload, { id, key, delay, ttl, contentType, headers }: SendOptions): object {
  const isJson = typeof payload !== "string" && !isBytes(payload);
  return {
    mailbox,
    payload: toBytes(payload),
    id,
    key,
    delay_ms: milliseconds("delay", delay),
    ttl_ms: milliseconds("ttl", ttl),
    content_type: contentType ?? (isJson ? "application/json" : undefined),
    headers,
  };
}

/**
 * Handles a mailbox's messages. Returning acknowledges a message. A `StatusError` makes it a
 * dead letter, and after any other exception it is delivered again.
 */
export function consume(mailbox: string, handle: (message: MailboxMessage) => unknown, options: ConsumeOptions = {}): Promise<Served> {
  const handler: Handler = {
    name: "consume",
    run: (_, wire) =>
      handle({
        ...message(wire),
        mailbox: wire.mailbox,
        id: wire.id,
        sender: wire.sender,
        key: wire.key ?? undefined,
        contentType: wire.content_type ?? undefined,
        attempts: Number(wire.attempts),
        sentAt: new Date(Number(wire.unix_ms)),
      }),
  };
  const terms = { mailbox, concurrency: options.concurrency ?? CONCURRENCY, lease_ms: milliseconds("lease", options.lease) };
  return makeOffer({ name: mailbox, operation: "consume", terms, handler: () => handler });
}

/** Sends a message to the current subscribers of a topic. */
export async function publish(topic: string, payload: Payload, { headers, retain }: PublishOptions = {}): Promise<void> {
  await call({ service: HOST, method: "publish", download: false }, { topic, payload: toBytes(payload), headers, retain }).answer;
}

/** Handles the messages of the matching topics, one at a time. Each message goes to one subscriber of a `group`. */
export function subscribe(filter: string, handle: (message: TopicMessage) => unknown, options: { group?: string } = {}): Promise<Served> {
  const handler: Handler = {
    name: "subscribe",
    run: (_, wire) =>
      handle({ ...message(wire), topic: wire.topic, publisher: wire.publisher, missed: Number(wire.missed), interrupted: wire.interrupted }),
  };
  return makeOffer({ name: filter, operation: "subscribe", terms: { filter, group: options.group ?? null }, handler: () => handler });
}

function message({ payload, headers }: { payload: Buffer; headers: Record<string, string> | null }): Message {
  return { payload, headers: headers ?? {}, text: () => payload.toString(), json: () => JSON.parse(payload.toString()) };
}

function isBytes(payload: Payload): payload is Uint8Array {
  return kindOf(payload) === "Uint8Array";
}

function toBytes(payload: Payload): Uint8Array {
  if (isBytes(payload)) return payload;
  try {
    return Buffer.from(typeof payload === "string" ? payload : toJson(payload));
  } catch (cause) {
    throw new Failure("notSent", "badArguments", "INVALID_ARGUMENT", `the payload is invalid: ${messageOf(cause)}`, { cause });
  }
}
