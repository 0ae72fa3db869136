// The typed data of a service's errors, as its callers get it.

import type { Contract } from "./contract.js";
import { type CallError, codeName, Failure, messageOf, ServiceError } from "./errors.js";
import { type Output, type Schema } from "./schema.js";
import { settle } from "./settle.js";
import { validateAnswer } from "./stability.js";
import { partOf } from "./values.js";

/** The data of a method's errors: `ErrorData<typeof Stock, "reserve">`. */
export type ErrorData<C extends Contract, K extends keyof C["methods"]> = C["methods"][K] extends { errorData: infer S extends Schema }
  ? Output<S>
  : never;

/** The schema that has validated each error's data. */
const schemas = new WeakMap<ServiceError, Schema>();

/** Whether a call has thrown an error whose `data` has the type that this method declares. */
export function hasErrorData<C extends Contract, K extends keyof C["methods"] & string>(
  error: unknown,
  contract: C,
  method: K,
): error is ServiceError & { readonly data: ErrorData<C, K> } {
  const declared = contract.methods[method]?.errorData;
  if (!declared) throw new TypeError(`${contract.name}/${method} has no errorData in its contract`);
  return error instanceof ServiceError && schemas.get(error) === declared;
}

/** Returns the error for a service's answer, or a `Failure` if its data is invalid. Only an asynchronous schema causes a promise. */
export function serviceError(code: number, message: string, value: unknown, schema: Schema | undefined): CallError | Promise<CallError> {
  const error = new ServiceError(codeName(code), message, value ?? undefined);
  const data = partOf(value, "data");
  if (data === undefined || data === null) return error;
  if (!schema) return Object.assign(error, { data });
  return settle<unknown, CallError>(
    () => validateAnswer(schema, data, (issues) => new TypeError(issues)),
    (valid) => {
      schemas.set(error, schema);
      return Object.assign(error, { data: valid });
    },
    (cause) => new Failure("unknown", "badReply", "INTERNAL", `the data of the error "${message}" is invalid: ${messageOf(cause)}`, { cause }),
  );
}
