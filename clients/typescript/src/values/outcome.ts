import { types } from 'node:util';
import { shareClasses } from './copies.js';
import { DeclinedError, InvalidInputError, messageOf, NotStoredError, SemelError } from './errors.js';
import { isInvalidDate, lostFromResult } from './lossy.js';
import { OUTCOME_NOT_STORED as NOT_STORED_HEADER } from './rules.js';
import type { WireOutcome } from './wire.js';

/** Marks a handler's return value. The Python decorator returns a value only when it is set. */
export const VALUE_HEADER = 'semel-python-value';
const DECLINED_HEADER = 'semel-declined';
const DECLINED_DATA_BYTES_MAX = 16 << 10;
/** The status of a step that has finished, but whose result is not stored. */
export const NO_RESULT_STATUS = 204;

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

type FindLoss = (value: object) => string | undefined;

function toStored(holder: Record<string, unknown>, name: string, value: unknown, findLoss: FindLoss): unknown {
  if (typeof value === 'bigint') return String(value);
  if (typeof value === 'number' && !Number.isFinite(value)) throw new TypeError(`it holds ${value}`);
  if (typeof value !== 'object') return value;
  const original = holder[name];
  if (isInvalidDate(original)) throw new TypeError('it holds an invalid Date');
  if (value === null) return value;
  if (types.isUint8Array(original)) return Buffer.from(original).toString('base64');
  const lost = findLoss(value);
  if (lost) throw new TypeError(`it holds ${lost}`);
  if (types.isMap(value)) return Object.fromEntries(value);
  if (types.isSet(value)) return [...value];
  return value;
}

export function stringify(value: unknown, what: 'request' | 'result', findLoss: FindLoss = lostFromResult): string {
  function replacer(this: Record<string, unknown>, name: string, member: unknown): unknown {
    return toStored(this, name, member, findLoss);
  }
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

/** A refusal stands even if its data cannot be stored. */
function fromDeclined({ data }: DeclinedError): Outcome {
  const init = { status: 422, headers: { [DECLINED_HEADER]: 'true' } };
  try {
    const outcome = Outcome.json(data, init);
    return outcome.body.length > DECLINED_DATA_BYTES_MAX ? Outcome.json(null, init) : outcome;
  } catch {
    return Outcome.json(null, init);
  }
}

export function isDeclined(outcome: Outcome): boolean {
  return DECLINED_HEADER in outcome.headers;
}

export function fromValue(value: unknown): Outcome {
  if (value instanceof DeclinedError) return fromDeclined(value);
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
  if (wire.not_stored) return notStored(wire.status, wire.headers);
  return new Outcome(Buffer.from(wire.body ?? '', 'base64'), {
    status: wire.status,
    headers: wire.headers ?? {},
    contentType: wire.content_type ?? undefined,
  });
}

/** Completes a key whose real outcome cannot be stored, so that a finished effect is not left in doubt. */
export function notStored(status = 200, headers?: object | null): Outcome {
  const refusal = headers && DECLINED_HEADER in headers && { [DECLINED_HEADER]: 'true' };
  return new Outcome('', { status: status | 0, headers: { [NOT_STORED_HEADER]: 'true', ...refusal } });
}

/** The error codes with which the server rejects an outcome itself. */
export const UNSTORABLE = ['outcome_too_large', 'request_too_large', 'invalid_argument'];
