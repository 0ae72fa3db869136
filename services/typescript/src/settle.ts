// Like `then`, for work that is usually synchronous, such as validation.

/** Passes on the value or the error of `work`, at once unless that returns a promise. */
export function settle<T, U>(work: () => T | Promise<T>, onValue: (value: T) => U, onError: (error: unknown) => U): U | Promise<U> {
  let value: T | Promise<T>;
  try {
    value = work();
  } catch (error) {
    return onError(error);
  }
  return value instanceof Promise ? value.then(onValue, onError) : onValue(value);
}
