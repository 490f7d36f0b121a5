import { types } from 'node:util';
import { OUTCOME_NOT_STORED as NOT_STORED_HEADER } from '../contract/rules.js';
import { shareClasses } from './copies.js';
import { InvalidInputError, messageOf, NotStoredError, SemelError } from './errors.js';
import { isInvalidDate, lostFromResult } from './lossy.js';
import type { WireOutcome } from './wire.js';

/** Marks a handler's return value. The Python decorator returns a value only when it is set. */
const VALUE_HEADER = 'semel-python-value';

/** The type of a value after it was stored as JSON and read back. */
export type Jsonified<T> = unknown extends T
  ? T
  : T extends Outcome
    ? unknown
    : T extends string | number | boolean | null
      ? T
      : T extends bigint | Uint8Array
        ? string
        : T extends { toJSON(): infer J }
          ? Jsonified<J>
          : T extends ReadonlyMap<unknown, infer V>
            ? Record<string, Jsonified<V>>
            : T extends ReadonlySet<infer V> | readonly (infer V)[]
              ? Jsonified<V>[]
              : T extends object
                ? {
                    [K in keyof T as T[K] extends (...args: never) => unknown
                      ? unknown extends T[K]
                        ? K
                        : never
                      : K]: JsonifiedMember<T[K]>;
                  }
                : null;

type JsonifiedMember<T> = T extends undefined ? undefined : Jsonified<T>;

export interface OutcomeInit {
  /** A status in your own protocol. Defaults to 200. */
  status?: number;
  headers?: Record<string, string>;
  contentType?: string;
}

function replacer(this: Record<string, unknown>, name: string, value: unknown): unknown {
  if (typeof value === 'bigint') return String(value);
  if (typeof value === 'number' && !Number.isFinite(value)) throw new TypeError(`it holds ${value}`);
  if (typeof value !== 'object') return value;
  const original = this[name];
  if (isInvalidDate(original)) throw new TypeError('it holds an invalid Date');
  if (value === null) return value;
  if (types.isUint8Array(original)) return Buffer.from(original).toString('base64');
  const lost = lostFromResult(value);
  if (lost) throw new TypeError(`it holds ${lost}`);
  if (types.isMap(value)) return Object.fromEntries(value);
  if (types.isSet(value)) return [...value];
  return value;
}

export function stringify(value: unknown, what: 'request' | 'result'): string {
  try {
    return JSON.stringify(value, replacer) ?? 'null';
  } catch (error) {
    throw new InvalidInputError(`The ${what} is not JSON-serializable: ${messageOf(error)}`);
  }
}

/** A recorded result, replayed byte for byte. Return one from a handler to store something other than a JSON value. */
export class Outcome {
  readonly status: number;
  readonly headers: Readonly<Record<string, string>>;
  readonly contentType: string | undefined;
  readonly body: Buffer;

  constructor(body: string | Uint8Array = '', init: OutcomeInit = {}) {
    this.status = init.status ?? 200;
    this.headers = init.headers ?? {};
    this.contentType = init.contentType;
    this.body = Buffer.from(body);
  }

  static json(value: unknown, init: OutcomeInit = {}): Outcome {
    return new Outcome(stringify(value, 'result'), { contentType: 'application/json', ...init });
  }

  text(): string {
    return this.body.toString();
  }

  /** Parses the body. An empty body is `null`. */
  json(): unknown {
    try {
      return JSON.parse(this.text().trim() || 'null');
    } catch (cause) {
      throw new SemelError('not_json', 'The operation completed, but its result is not JSON. Read outcome.body.', {
        cause,
      });
    }
  }

  toJSON(): WireOutcome {
    return {
      status: this.status,
      headers: this.headers,
      content_type: this.contentType,
      body: this.body.toString('base64'),
    };
  }
}

shareClasses({ Outcome });

export function fromValue(value: unknown): Outcome {
  return value instanceof Outcome ? value : Outcome.json(value, { headers: { [VALUE_HEADER]: '1' } });
}

export function fromWire(wire: WireOutcome): Outcome {
  return checkStored(decodeOutcome(wire));
}

export function isStored(outcome: Outcome): boolean {
  return !outcome.headers[NOT_STORED_HEADER];
}

export function checkStored(outcome: Outcome): Outcome {
  if (!isStored(outcome)) throw new NotStoredError();
  return outcome;
}

export function decodeOutcome(wire: WireOutcome): Outcome {
  if (wire.not_stored) return notStored(wire.status);
  return new Outcome(Buffer.from(wire.body ?? '', 'base64'), {
    status: wire.status,
    headers: wire.headers ?? {},
    contentType: wire.content_type ?? undefined,
  });
}

/** Completes a key whose real outcome cannot be stored, so that a finished effect is not left in doubt. */
export function notStored(status = 200): Outcome {
  return new Outcome('', { status: status | 0, headers: { [NOT_STORED_HEADER]: 'true' } });
}

/** The error codes with which the server rejects an outcome itself. */
export const UNSTORABLE = ['outcome_too_large', 'request_too_large', 'invalid_argument'];
