// The public methods of steps, and the checks of their arguments.

import { takesNoArgument } from '../introspection/runtime/function-source.js';
import type { StepId } from '../stored/step-keys.js';
import type { Records } from '../transport/records.js';
import { ConfigurationError, type Counts } from '../values/errors.js';
import { isPlainFunction } from '../values/functions.js';
import { checkRange } from '../values/limits.js';
import type { Jsonified, Outcome } from '../values/outcome.js';
import { RESEND_SECONDS_MAX } from '../values/recovery.js';
import type { OnFailure, RecordId, WireFingerprint } from '../values/wire.js';
import { Batch } from './batch.js';
import { LIMIT_MAX } from './each.js';
import type { StepRunner } from './step-runner.js';

export interface StepOptions {
  /** In a loop: tells the items apart. It must be the same in every attempt. */
  id?: StepId;
}

export interface OnceOptions<Optional extends boolean = boolean> extends StepOptions {
  /**
   * The step returns undefined, and the call goes on if it fails. Put it last: a worker retries it after the call's result,
   * but only if just optional steps began after it and nothing was declined. Otherwise it waits for a person.
   */
  optional?: Optional;
}

export interface ResendOptions<Optional extends boolean = boolean> extends OnceOptions<Optional> {
  /** How long the provider remembers a key. For 24 hours, use 23: 82_800. */
  withinSeconds: number;
}

export interface EachOptions<Item> {
  /** An item's own identifier, which is the same in every attempt. Its position is none. */
  id: (item: Item) => StepId;
  /** How long the provider remembers a key. An item with an unknown outcome is then sent again, and not held. */
  withinSeconds?: number;
  /**
   * How many items run at once, up to 128. A deploy may change it. With the default of 1, an item ends before the next is
   * read. A higher one refuses items that a later read changes, such as a reused object.
   */
  limit?: number;
}

/** What a check has learned. `result` is what the step would have returned. */
export type CheckVerdict<T> = { verdict: 'found'; result: T } | { verdict: 'not_found' };

/** Set both or neither. */
export interface CheckOptions<T> {
  /**
   * Asks the provider about an attempt that may have acted, in place of a person. It gets the step's key, and may also
   * throw `DeclinedError`, `LaterError` or `NeedsPersonError`. Any other result or error settles nothing.
   */
  check?: (key: string) => CheckVerdict<T> | PromiseLike<CheckVerdict<T>>;
  /**
   * The time after which the provider's look-up is sure to show a request, plus the longest pause of this process.
   * Only then does `not_found` or a refusal count. If it is too short, the effect can happen twice.
   */
  settlesAfterSeconds?: number;
}

/** The attempt that runs a transaction. */
export interface Owner {
  downstreamKey: string;
  fence: string;
  recovering: boolean;
  /** Throws if the attempt has been taken over. */
  confirm(): Promise<void>;
}

/** An attempt that writes a receipt. */
export interface Writer {
  owner: Owner;
  fingerprints: WireFingerprint[];
  /** A step commits a refusal as its receipt. */
  isStep?: boolean;
  /** The fingerprints of its record, where they may differ from its own, once `readRecord` has asked for them. */
  recorded?(): WireFingerprint[] | undefined;
  readRecord?(): Promise<void>;
}

/**
 * `hookError` is what a hook of the application's has thrown after the commit. `fenced`: there is no receipt,
 * and none can commit. `rolled_back` says nothing about earlier attempts, and `unread` has not even locked the row.
 */
export type Ended =
  | { verdict: 'committed'; outcome: Outcome; fence: string; hookError?: { error: unknown } }
  | { verdict: 'fenced' | 'rolled_back' | 'unread' | 'unknown'; error: unknown };

/** `Receipts` for any database library. `Tx` is that library's transaction. */
export interface Transactions<Tx> {
  run(params: never, handler: (tx: Tx, claim: unknown) => unknown): Promise<unknown>;
  createTable(): Promise<void>;
  /** @internal */
  isEntity(value: object): boolean;
  /** @internal */
  commit(writer: Writer, work: (tx: Tx) => unknown): Promise<Ended>;
  /** @internal */
  settleStep(records: Records, record: RecordId, service: string | undefined): Promise<boolean>;
  /** @internal */
  deleteExpired(): Promise<void>;
}

/** A step whose arguments have been checked. */
export interface Request {
  name: string;
  id: StepId | undefined;
  onFailure: OnFailure;
  optional: boolean;
  withinSeconds?: number;
  check: CheckOptions<unknown> | undefined;
}

/** A response, a blob, a stream or a function. */
type Unstorable =
  { arrayBuffer(): unknown } | { getReader(): unknown } | { pipe(to: never): unknown } | (() => unknown);

/** Plain data with a name and a message also fits the type `Error`, but has no stack. */
type Errors<T> = T extends Error ? ('stack' extends keyof T ? T : never) : never;

/** Makes a function with such a result a type error. */
type Storable<T> = unknown extends T
  ? unknown
  : [Extract<T, Unstorable> | Errors<T>] extends [never]
    ? unknown
    : 'This result cannot be stored. Return an id or plain data.';

export type Effect<Args extends unknown[], T> = ((...args: Args) => T | PromiseLike<T>) & Storable<T>;
type Result<T, Optional extends boolean> = Jsonified<T> | (Optional extends true ? undefined : never);

/**
 * Put each effect of a durable function in a step. Code outside steps may run again.
 *
 * A step that has finished does not run again: a retry gets its stored result. For a definite refusal, such as a
 * declined card, throw `DeclinedError`. To run steps side by side, use `map`.
 *
 * Return plain data. A `Response`, `Error`, `Blob` or stream does not compile, and an instance of a class with
 * `@Exclude()` is refused, because a replay would lose that.
 */
export class Steps {
  readonly #runner: StepRunner;

  /** @internal */
  constructor(runner: StepRunner) {
    this.#runner = runner;
  }

  /** Calls `work` in a transaction of its own that also stores its result, and commits it. */
  transaction<Tx, T>(
    name: string,
    receipts: Transactions<Tx>,
    work: Effect<[tx: Tx], T>,
    options: StepOptions & { optional?: never } = {},
  ): Promise<Jsonified<T>> {
    return this.#step(name, () => {
      if (typeof receipts?.createTable !== 'function') {
        throw new ConfigurationError(
          `The step "${name}" commits by itself. Pass Receipts as its second argument, without transacting().`,
        );
      }
      if (options.optional)
        throw new ConfigurationError(`The step "${name}" is a transaction, so it cannot be optional.`);
      return this.#runner.transaction(requestOf(name, work, 'receipt', options), receipts, work);
    });
  }

  /**
   * Calls `send`, which must give `key` to a provider as its idempotency key. After a failure it gets the same key. If the
   * provider takes only UUIDs, give it `downstreamUuid(key)`. A function without a parameter is refused.
   */
  resend<T, Optional extends boolean = false>(
    name: string,
    send: Effect<[key: string], T>,
    options: ResendOptions<Optional> & CheckOptions<T>,
  ): Promise<Result<T, Optional>> {
    return this.#step(name, () => {
      const seconds = checkWindow(name, options?.withinSeconds);
      const request = requestOf(name, send, 'resend', options, seconds);
      if (takesNoArgument(send)) {
        throw new ConfigurationError(
          `The step "${name}" would repeat its effect, because its function takes no key. Write (key) => … and send the key to the provider, or use a once step.`,
        );
      }
      return this.#runner.effect(request, send);
    });
  }

  /** Calls `effect` at most once. After a failure the step is held until its `check` or a person settles it. */
  once<T, Optional extends boolean = false>(
    name: string,
    effect: Effect<[], T>,
    options: OnceOptions<Optional> & CheckOptions<T> = {},
  ): Promise<Result<T, Optional>> {
    return this.#step(name, () => this.#runner.effect(requestOf(name, effect, 'hold', options), () => effect()));
  }

  /** For reads, ids, times and calls that are harmless to repeat. The first result that is stored counts. */
  retry<T, Optional extends boolean = false>(
    name: string,
    read: Effect<[], T>,
    options: OnceOptions<Optional> = {},
  ): Promise<Result<T, Optional>> {
    return this.#step(name, () => this.#runner.effect(requestOf(name, read, 'retry', options), () => read()));
  }

  /**
   * Calls `work` for each item, up to `limit` at a time, by default 8. It is no step itself: `work` runs steps. It waits
   * for all items. Then it returns their results, or throws the first `DeclinedError`, in the order of the items.
   * It refuses more items than the call has left of its 256 steps. Use `each` for those.
   */
  map<Item, T>(
    items: Iterable<Item>,
    work: (item: Item, index: number) => T | PromiseLike<T>,
    { limit = 8 }: { limit?: number } = {},
  ): Promise<T[]> {
    return this.#runner.watch('map', () => new Batch(this.#runner).map(items, work, limit) as Promise<T[]>, false);
  }

  /**
   * One step that calls `work` for any number of items, up to `limit` at a time, and counts them. Each attempt reads
   * `items` anew, and skips those whose `id` has an outcome. The step ends when every item has one. If `items` throws
   * `LaterError`, the step pauses.
   *
   * An item is like a `once` step, but the others go on if it fails. With `withinSeconds` it is like a `resend` step, so
   * give `key` to the provider. Equal items with one id run once, and different ones hold the call after the others.
   */
  each<Item>(
    name: string,
    items: Iterable<Item> | AsyncIterable<Item>,
    work: (item: Item, key: string) => unknown,
    options: EachOptions<Item>,
  ): Promise<Counts> {
    return this.#step(name, () => {
      const { id, withinSeconds, limit = 1 } = options ?? {};
      if (typeof id !== 'function' || !(Symbol.iterator in Object(items) || Symbol.asyncIterator in Object(items))) {
        throw new ConfigurationError(
          `Pass the items, a function and an id, as in steps.each("${name}", users, send, { id: (user) => user.id }).`,
        );
      }
      checkRange({ limit }, 1, LIMIT_MAX);
      const request = requestOf(name, work, 'retry', { ...options, id: undefined });
      if (request.optional) throw new ConfigurationError(`The step "${name}" has items, so it cannot be optional.`);
      if (withinSeconds !== undefined && checkWindow(name, withinSeconds) && takesNoArgument(work, 1)) {
        throw new ConfigurationError(
          `The step "${name}" would repeat its effects, because its function takes no key. Write (item, key) => … and send the key to the provider, or remove withinSeconds.`,
        );
      }
      return this.#runner.each(request, { items, work, id, withinSeconds, limit });
    });
  }

  /**
   * Whether this call takes a step that a deploy has added. It is false if the call is already past that place.
   *
   * Ask once for each step, while no other runs. If it is true, that step must come next. It stores nothing, so delete
   * the `if` once the older calls have ended.
   */
  added(name: string, options: StepOptions = {}): boolean {
    return this.#runner.added(name, options);
  }

  /** Labels the call, as `Claim.label` does. Call it after a step and not inside, so that a retry calls it too. */
  label(name: string, value: unknown): void {
    this.#runner.label(name, value);
  }

  /** Its callers must not be `async`, because an attempt has to see whether this very promise is awaited. */
  #step<T>(name: string, work: () => Promise<unknown>): Promise<T> {
    return this.#runner.watch(name, work, true) as Promise<T>;
  }
}

function checkWindow(name: string, seconds: number): number {
  if (Number.isInteger(seconds) && seconds >= 1 && seconds <= RESEND_SECONDS_MAX) return seconds;
  throw new ConfigurationError(
    `The step "${name}" needs withinSeconds, a whole number. If the provider remembers keys for 24 hours, use 82_800.`,
  );
}

function requestOf(
  name: string,
  effect: unknown,
  onFailure: OnFailure,
  options: OnceOptions & CheckOptions<unknown>,
  withinSeconds?: number,
): Request {
  if (!isPlainFunction(effect)) {
    throw new ConfigurationError(`The step "${name}" needs a plain or async function, not a promise or a generator.`);
  }
  const check = (options.check ?? options.settlesAfterSeconds) === undefined ? undefined : options;
  if (check && onFailure !== 'hold' && onFailure !== 'resend') {
    throw new ConfigurationError(`The step "${name}" never has an unknown outcome, so it takes no check.`);
  }
  return { name, id: options.id, onFailure, optional: Boolean(options.optional), withinSeconds, check };
}
