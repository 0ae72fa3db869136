// The public interface of the package.

export { binary } from "./binary.js";
export { client, type Generated, type Untyped } from "./client.js";
export { type Context, context, draining } from "./context.js";
export { type Arguments, type Client, type Contract, contract, type Implementation, type Method } from "./contract.js";
export { afterCommit, cancelReminder, deleteEntity, type OutboxOptions, remind, type Reminder } from "./effects.js";
export { Entity, type EntityClass, type EntityOptions } from "./entity.js";
export { CallError, type Code, Failure, type Outcome, type Reason, ServiceError, StatusError, StreamError } from "./errors.js";
export { type Change, type Entry, map, type ReplicatedMap } from "./maps.js";
export { consume, publish, send, subscribe } from "./messages.js";
export type { ConsumeOptions, MailboxMessage, Message, Payload, PublishOptions, SendOptions, TopicMessage } from "./messages.js";
export type { CallOptions } from "./options.js";
export type { Schema } from "./schema.js";
export { serve, type ServeOptions } from "./serve.js";
export type { Settings } from "./settings.js";
export { configure, leave, type Served, type WorkerOptions } from "./worker.js";
