// The input and the results of a durable function, as they are stored. See FORMAT.md.

import { ConfigurationError, invalidCall, messageOf } from '../values/errors.js';
import { Fingerprint } from '../values/fingerprint.js';
import { OUTCOME_BYTES_DEFAULT } from '../values/limits.js';
import { lostFromResult } from '../values/lossy.js';
import { NO_RESULT_STATUS, notStored, Outcome, stringify } from '../values/outcome.js';
import { LIMIT_KEPT_REQUEST_BYTES } from '../values/rules.js';
import type { WireFingerprint } from '../values/wire.js';

const SCHEME = 6;

/** Makes an input that JSON would change, such as a `Date`, a type error. */
export type Plain<T> = T extends string | number | boolean
  ? T
  : T extends bigint | symbol | ((...args: never) => unknown)
    ? never
    : T extends object
      ? { [K in keyof T]: Plain<T[K]> }
      : T;

/** Without `Object.prototype`, which is another object in each realm. */
function prototypesOf(value: object): object[] {
  const parent = Object.getPrototypeOf(value);
  return parent && Object.getPrototypeOf(parent) ? [parent, ...prototypesOf(parent)] : [];
}

function onlyJson(this: Record<string, unknown>, name: string, value: unknown): unknown {
  const isJson =
    typeof value === 'object'
      ? value === null || Array.isArray(value) || (prototypesOf(value).length === 0 && !JSON.isRawJSON(value))
      : typeof value === 'string' || typeof value === 'boolean' || Number.isFinite(value);
  if (value === this[name] && (isJson || (value === undefined && !Array.isArray(this)))) return value;
  throw new TypeError(`${name ? `its member ${JSON.stringify(name)}` : 'it'} is not a JSON value`);
}

export function keepInput(input: unknown): { kept: string; fingerprint: WireFingerprint } {
  let kept: string;
  try {
    kept = JSON.stringify(input ?? null, onlyJson);
  } catch (error) {
    throw new ConfigurationError(
      `The input cannot be stored: ${messageOf(error)}. Pass a date as text, an entity's id, and a DTO as { ...dto }.`,
    );
  }
  const size = Buffer.byteLength(kept);
  if (size > LIMIT_KEPT_REQUEST_BYTES) {
    const limit = `The input takes ${size} bytes as JSON, and the limit is ${LIMIT_KEPT_REQUEST_BYTES}.`;
    throw invalidCall('arguments_too_large', `${limit} Store large data first, and pass its id.`);
  }
  return { kept, fingerprint: { scheme: SCHEME, digest: Fingerprint.json(JSON.parse(kept)).digest } };
}

/** Assumes that any class has private fields, and that a getter shows one. So a minifier changes nothing. */
function assumedPrivacy(value: object): 'none' | 'private' | 'exposed' {
  const members = prototypesOf(value).flatMap((one) => Object.values(Object.getOwnPropertyDescriptors(one)));
  return members.some(({ get }) => get) ? 'exposed' : members.length > 0 ? 'private' : 'none';
}

/** Never throws, because an effect may have happened. `onLoss` learns why nothing is stored, and `visit` sees each object. */
export function outcomeOf(value: unknown, onLoss: (why: string) => void, visit?: (object: object) => void): Outcome {
  try {
    const text = stringify(value, 'result', (object) => {
      visit?.(object);
      return lostFromResult(object, assumedPrivacy);
    });
    const fits = Buffer.byteLength(text) <= OUTCOME_BYTES_DEFAULT;
    if (fits) return new Outcome(text, { contentType: 'application/json' });
    onLoss(`It takes more than ${OUTCOME_BYTES_DEFAULT} bytes`);
  } catch (error) {
    onLoss(messageOf(error));
  }
  return notStored(NO_RESULT_STATUS);
}
