// The public interface of the package.

export { binary } from "./binary.js";
export { client, type Generated, type Untyped } from "./client.js";
export { type Context, context, draining } from "./context.js";
export { type Arguments, type Client, type Contract, contract, type Implementation, type Method } from "./contract.js";
export { afterCommit, cancelReminder, deleteEntity, type OutboxOptions, remind, type Reminder, sendAfterCommit } from "./effects.js";
export { Entity, type EntityClass, type EntityOptions, type Schedule } from "./entity.js";
export { type ErrorData, hasErrorData } from "./error-data.js";
export { CallError, type Code, Failure, type Outcome, type Reason, ServiceError, StatusError, StreamError } from "./errors.js";
export { find, type FindOptions, type Keys } from "./find.js";
export { type Change, type Entry, map, type ReplicatedMap } from "./maps.js";
export { consume, publish, send, subscribe } from "./messages.js";
export type { ConsumeOptions, MailboxMessage, Message, Payload, PublishOptions, SendOptions, TopicMessage } from "./messages.js";
export { migration } from "./migration.js";
export type { CallOptions } from "./options.js";
export type { Schema } from "./schema.js";
export { serve, type ServeOptions } from "./serve.js";
export type { Settings } from "./settings.js";
export { configure, leave, type Served, type WorkerOptions } from "./worker.js";
export type { Attempt } from "./workflow/attempt.js";
export { OperationError, PermanentError, RunError } from "./workflow/errors.js";
export type { Flow, WorkflowFunction } from "./workflow/flow.js";
export type { WorkflowOptions, WorkflowSchedule } from "./workflow/offer.js";
export type { Operation } from "./workflow/operation.js";
export type { FlowCallOptions, Limit, StepOptions } from "./workflow/policy.js";
export type { Run, RunInfo, RunStatus } from "./workflow/run.js";
export type { WorkflowTypes } from "./workflow/types.js";
export { type FlowOf, type FunctionOf, type Workflow, workflow } from "./workflow/workflow.js";
