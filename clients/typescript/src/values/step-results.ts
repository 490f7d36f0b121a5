// Reads the stored outcome of a step, or of a call.
import { DeclinedError, UnusableResultError } from './errors.js';
import { isDeclined, isStored, NO_RESULT_STATUS, type Outcome } from './outcome.js';

const NOT_STORED =
  'is too large or not JSON-serializable (such as NaN, a Response or a class with @Exclude()), so it was not stored. Return an id or plain data.';

/** A person who resolves a record may give it any body, or none. */
export function bodyOf(outcome: Outcome): unknown {
  try {
    return outcome.json();
  } catch {
    return outcome.text();
  }
}

export function throwIfDeclined(outcome: Outcome): void {
  if (isDeclined(outcome)) throw new DeclinedError(bodyOf(outcome));
}

/** Whether a transaction's outcome is its provisional receipt, so that only a part of its work may have committed. */
export function isHalfDone(outcome: Outcome): boolean {
  return !isStored(outcome) && !isDeclined(outcome) && outcome.status !== NO_RESULT_STATUS;
}

/** A placeholder for a result that was not stored, so that only code that uses the result fails. */
export function unusable(step: string, onUse: (error: Error) => void, why = NOT_STORED): object {
  function fail(): never {
    const error = new UnusableResultError(`The result of the step "${step}" ${why}`);
    onUse(error);
    throw error;
  }
  // `await` reads `then`, and `instanceof` looks for the symbols of this package's classes.
  const get = (_: object, name: string | symbol) => (name === 'then' ? undefined : fail());
  const has = (_: object, name: string | symbol) => typeof name === 'string' && fail();
  return new Proxy({}, { get, has, set: fail, ownKeys: fail, getPrototypeOf: fail, getOwnPropertyDescriptor: fail });
}
