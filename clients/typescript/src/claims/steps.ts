// Runs each effect of a request as a record of its own. The store decides what may run; see conformance/steps.md.
import { stepErrors } from '../contract/durable-answers.js';
import type { CallOptions } from '../transport/options.js';
import { handlerResult } from '../transport/telemetry.js';
import {
  ConfigurationError,
  DeclinedError,
  hasCode,
  IndeterminateError,
  isHeld,
  messageOf,
  NoEffectError,
  NotStoredError,
} from '../values/errors.js';
import { objectsIn, refuseHiddenFields } from '../values/hidden-fields.js';
import { isName, NAME_BYTES_MAX } from '../values/limits.js';
import { merge } from '../values/merge.js';
import {
  fromValue,
  isDeclined,
  isStored,
  type Jsonified,
  NO_RESULT_STATUS,
  notStored,
  type Outcome,
} from '../values/outcome.js';
import { RESEND_SECONDS_MAX, type RecoveryOptions } from '../values/recovery.js';
import { type StepId, stepKey } from '../values/step-names.js';
import { bodyOf, throwIfDeclined, unusable } from '../values/step-results.js';
import type { ClaimCommand, Grant } from '../values/wire.js';
import { refuseInTransaction, runAsStep } from './ambient.js';
import { type Claim, provesNoEffect } from './claim.js';
import type { RunParams, RunResult, Semel } from './client.js';
import { Completions } from './completions.js';
import { Attempt } from './durable-attempt.js';
import type { ReceiptTable } from './durable-worker.js';
import { Progress } from './progress.js';

export interface StepOptions {
  /** In a loop: tells the items apart. It must be the same in every attempt. */
  id?: StepId;
}

export interface OnceOptions<Optional extends boolean = boolean> extends StepOptions {
  /**
   * If the step fails, it returns undefined and waits in the queue, and the request goes on. In a durable function it
   * always returns undefined.
   */
  optional?: Optional;
}

export interface ResendOptions<Optional extends boolean = boolean> extends OnceOptions<Optional> {
  /** How long the provider remembers a key. For 24 hours, use 23: 82_800. */
  withinSeconds: number;
}

/** `Receipts` for any database library. `Tx` is that library's transaction. */
interface Transactions<Tx> extends ReceiptTable {
  run(params: never, handler: (tx: Tx, claim: Claim) => unknown): Promise<unknown>;
  createTable(): Promise<void>;
  /** @internal */
  isEntity?(value: object): boolean;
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
/** `value` is read only where a result could not be stored. */
type StepResult = { outcome: Outcome; replayed: boolean; value?: unknown };
type Result<T, Optional extends boolean> = Jsonified<T> | (Optional extends true ? undefined : never);

/**
 * Put each effect of a request in a step. Code outside steps may run again.
 *
 * A step that has finished does not run again: a retry gets its stored result. For a definite refusal, such as a
 * declined card, throw `DeclinedError`. Steps may run side by side, as in `Promise.all`.
 *
 * Return plain data. A `Response`, `Error`, `Blob` or stream does not compile, and an instance of a class with
 * `@Exclude()` is refused, because a replay would lose that.
 */
export class Steps {
  /** @internal */
  readonly progress: Progress;
  /** @internal */
  readonly completions: Completions;
  /** @internal Set in a durable function. */
  readonly attempt: Attempt | undefined;
  readonly #semel: Semel;
  readonly #request: Claim;
  readonly #command: ClaimCommand;
  readonly #options: CallOptions;
  readonly #isTesting: boolean;

  /** @internal */
  constructor(semel: Semel, request: Claim, command: ClaimCommand, grant: Grant, call: CallOptions) {
    this.progress = new Progress(
      (step) => semel.transport.reports.has(step),
      command.durable ? [] : grant.earlier_steps,
    );
    this.progress.mayHaveCommitted = request.recovering;
    if (command.durable) this.attempt = new Attempt(semel.transport, request, !grant.nested && !grant.test_kit);
    this.completions = new Completions(semel.transport);
    this.#semel = semel;
    this.#request = request;
    this.#command = command;
    this.#options = call;
    this.#isTesting = grant.test_kit === true && !this.attempt;
  }

  /** Calls `work` in a transaction of its own that also stores its result, and commits it. */
  transaction<Tx, T>(
    name: string,
    receipts: Transactions<Tx>,
    work: Effect<[tx: Tx], T>,
    options: StepOptions & { optional?: never } = {},
  ): Promise<Jsonified<T>> {
    return this.#inAttempt(name, () => this.#transaction(name, receipts, work, options));
  }

  async #transaction<Tx>(
    name: string,
    receipts: Transactions<Tx>,
    work: (tx: Tx) => unknown,
    { id, optional }: OnceOptions,
  ): Promise<unknown> {
    if (typeof receipts?.createTable !== 'function') {
      throw new ConfigurationError(
        `The step "${name}" commits by itself. Pass Receipts as its second argument, without transacting().`,
      );
    }
    if (optional) throw new ConfigurationError(`The step "${name}" is a transaction, so it cannot be optional.`);
    const params = merge(this.#params(name, work, { id }), { strict: true });
    if (this.attempt) this.#semel.worker.noteTable(receipts);
    return this.#step(params, async (granted) => {
      refuseInTransaction(`the step "${name}"`);
      if (!this.completions.isIdle) await this.completions.beforeClaim(false);
      let hasStarted = false;
      try {
        const result = (await receipts.run(params as never, async (tx, claim) => {
          hasStarted = true;
          granted(claim);
          const value = this.#beforeCommit(name, receipts, await refuseHiddenFields(name, await work(tx)));
          // Even a commit that fails may have taken effect.
          this.progress.mayHaveCommitted = true;
          return value;
        })) as RunResult<unknown>;
        const { outcome } = result;
        // This is a provisional receipt, so only a part of the work may have committed.
        if (!isStored(outcome) && !isDeclined(outcome) && outcome.status !== NO_RESULT_STATUS)
          throw new NotStoredError();
        this.progress.mayHaveCommitted = true;
        return result;
      } catch (error) {
        // No later step may start until the store knows of the receipt that this one has found.
        if (!hasStarted && hasCode(error, 'unrecorded')) this.completions.failure ??= error;
        throw error;
      } finally {
        await this.#request.refreshMethod();
      }
    });
  }

  #beforeCommit<Tx>(name: string, receipts: Transactions<Tx>, value: unknown): unknown {
    if (!this.attempt) return value;
    if (!objectsIn(value).some((object) => receipts.isEntity?.(object))) return this.attempt.outcomeOf(name, value);
    throw new ConfigurationError(`The step "${name}" is rolled back, because it returns an entity. Return its id.`);
  }

  /**
   * Calls `send`, which must give `key` to a provider as its idempotency key. After a failure it gets the same key. If the
   * provider takes only UUIDs, give it `downstreamUuid(key)`.
   */
  resend<T, Optional extends boolean = false>(
    name: string,
    send: Effect<[key: string], T>,
    options: ResendOptions<Optional>,
  ): Promise<Result<T, Optional>> {
    return this.#inAttempt(name, () => {
      const seconds = options?.withinSeconds;
      if (!Number.isInteger(seconds) || seconds < 1 || seconds > RESEND_SECONDS_MAX) {
        throw new ConfigurationError(
          `The step "${name}" needs withinSeconds, a whole number. If the provider remembers keys for 24 hours, use 82_800.`,
        );
      }
      const params = this.#params(name, send, options, { onFailure: 'resend', resendForSeconds: seconds });
      return this.#run(params, (claim) => send(claim.downstreamKey));
    });
  }

  /** Calls `effect` at most once. After a failure the step is held until it is resolved. */
  once<T, Optional extends boolean = false>(
    name: string,
    effect: Effect<[], T>,
    options: OnceOptions<Optional> = {},
  ): Promise<Result<T, Optional>> {
    return this.#inAttempt(name, () =>
      this.#run(this.#params(name, effect, options, { onFailure: 'hold' }), () => effect()),
    );
  }

  /** For reads, ids, times and calls that are harmless to repeat. The first result that is stored counts. */
  retry<T, Optional extends boolean = false>(
    name: string,
    read: Effect<[], T>,
    options: OnceOptions<Optional> = {},
  ): Promise<Result<T, Optional>> {
    return this.#inAttempt(name, () => {
      const params = this.#params(name, read, options, { onFailure: 'retry' });
      const needsNoClaim = !options.optional && this.attempt?.reads.hasRoom && this.#request.takesReads;
      return needsNoClaim ? this.#read(params, read) : this.#run(params, () => read());
    });
  }

  /** Labels the request, as `Claim.label` does. Call it after a step and not inside, so that a retry calls it too. */
  label(name: string, value: unknown): void {
    this.#request.label(name, value);
  }

  /** Its callers must not be `async`, because the attempt has to see whether this very promise is awaited. */
  #inAttempt<T>(name: string, work: () => Promise<unknown>): Promise<T> {
    return (this.attempt ? this.attempt.step(name, work) : (async () => work())()) as Promise<T>;
  }

  /** Returns the step's value. `work` calls `granted` before the step's function, with its claim if it has one. */
  async #step(
    { operation: name, key, stepOf }: RunParams,
    work: (granted: (claim?: Claim) => void) => Promise<StepResult | undefined>,
  ): Promise<unknown> {
    let own: Claim | undefined;
    const run = (granted: () => void) =>
      work((claim) => {
        granted();
        if (!claim) return;
        own = claim;
        this.progress.hasStarted ||= claim.onFailure !== 'retry';
        this.#request.noteSentLabels(stepOf?.labels);
      }).catch(async (error) => {
        await this.#request.throwIfCancelled(error);
        throw error;
      });
    const result = await this.progress.step(name, key, run).catch((error) => {
      if (!this.attempt && error instanceof Error) stepErrors.add(error);
      if (own || !isHeld(error, 'passed')) throw error;
      const passed = new NoEffectError(`The step "${name}" has failed before, and the handler went on without it.`);
      provesNoEffect(passed); // It is used up here, so that it cannot free the request's key.
      stepErrors.add(passed);
      throw passed;
    });
    if (!result) return undefined;
    // In a durable function, the first attempt gets what a retry would.
    const outcome = (this.attempt && own?.omittedResult) || result.outcome;
    const isLost = !isStored(outcome) && (result.replayed || this.attempt);
    if (stepOf?.optional && (this.attempt || isLost || isDeclined(outcome))) return undefined;
    throwIfDeclined(outcome);
    if (!isLost) return isStored(outcome) ? bodyOf(outcome) : result.value;
    return unusable(name, (error) => {
      this.attempt?.fail(error);
      this.completions.failure ??= error;
    });
  }

  /** Checks a step before it has any effect, and returns the parameters of its claim. */
  #params(
    name: string,
    effect: unknown,
    { id, optional }: OnceOptions,
    { onFailure, resendForSeconds }: RecoveryOptions = {},
  ): RunParams {
    const { record, fence, downstreamKey, decided, gaveUp } = this.#request;
    if (!isName(name, NAME_BYTES_MAX)) {
      throw new ConfigurationError(`A step's name must be 1 to ${NAME_BYTES_MAX} printable ASCII characters.`);
    }
    if (typeof effect !== 'function' || /Generator/.test(Reflect.get(effect, Symbol.toStringTag))) {
      throw new ConfigurationError(`The step "${name}" needs a plain or async function, not a promise or a generator.`);
    }
    if (decided || gaveUp) {
      throw new ConfigurationError(
        `The step "${name}" comes after its request has ended. Await it before you respond.`,
      );
    }
    const stepOf = { record, fence, optional: Boolean(optional), labels: this.#request.earlyLabels };
    // The test kit has to know at once whether the store has taken a result.
    const completions = optional || this.#isTesting || this.attempt ? undefined : this.completions;
    const { signal, timeoutMs, trace } = this.#options;
    const { fingerprints, service } = this.#command;
    return {
      tenant: record.tenant ?? '',
      operation: name,
      key: stepKey(downstreamKey, id),
      request: null,
      fingerprints,
      service,
      onFailure,
      resendForSeconds,
      stepOf,
      completions,
      durableAttempt: this.attempt,
      signal,
      timeoutMs,
      trace,
    };
  }

  #run(params: RunParams, effect: (claim: Claim) => unknown): Promise<unknown> {
    const { operation: name, stepOf } = params;
    return this.#step(params, async (granted) => {
      if (params.onFailure !== 'retry') refuseInTransaction(`the step "${name}"`);
      if (!this.completions.isIdle) await this.completions.beforeClaim(Boolean(stepOf?.optional));
      let own: Claim | undefined;
      let result: RunResult<unknown>;
      try {
        result = await this.#semel.run(params, (claim) => {
          own = claim;
          granted(claim);
          return this.#call(name, () => effect(claim), claim);
        });
      } catch (error) {
        const isRestored = !own && error instanceof IndeterminateError && error.reason === 'restored';
        if (isRestored && !stepOf?.optional) this.#request.heldStep = name;
        // Otherwise the step may not be in the queue, and would be lost.
        const isQueued = own !== undefined || hasCode(error, 'indeterminate', 'in_progress');
        if (!own && isHeld(error, 'diverged', 'stopped')) throw error;
        if (this.attempt && hasCode(error, own ? 'unrecorded' : 'in_progress')) throw error;
        if (!stepOf?.optional || !isQueued) throw error;
        this.#semel.transport.logger.warn(
          `semel: ${stepOf.record.operation} goes on without its optional step "${name}": ${JSON.stringify(messageOf(error))}`,
        );
        return undefined;
      }
      if (this.#isTesting && own?.omittedResult) {
        throw new ConfigurationError(`The result of the step "${name}" cannot be stored. Return an id or plain data.`);
      }
      return result;
    });
  }

  /** Runs a `retry` step without a claim. Its result travels with the next write. */
  #read(params: RunParams, read: () => unknown): Promise<unknown> {
    const { transport, records } = this.#semel;
    return this.#step(params, async (granted) => {
      const emit = transport.telemetry.start('run', 'run', params.operation);
      granted();
      const outcome = await this.#call(params.operation, read).then(fromValue, (error) => {
        emit(handlerResult(error));
        throw error;
      });
      const { fingerprints } = this.#command;
      if (this.attempt?.reads.add({ record: records.identify(params), fingerprints, outcome })) {
        emit('ran');
        return { outcome, replayed: false };
      }
      return this.#semel.run(params, (claim) => {
        granted(claim);
        return outcome;
      });
    });
  }

  #onOuterWrite(name: string): void {
    const message = `The step "${name}" writes in a transaction around it, so a rollback would lose the write for good. Use steps.transaction.`;
    throw new ConfigurationError(message);
  }

  /** Calls the function of a step outside the database, and returns what to record. */
  async #call(name: string, effect: () => unknown, claim?: Claim): Promise<unknown> {
    const isHarmless = !claim || claim.onFailure === 'retry';
    if (!isHarmless) this.progress.effects.push(claim);
    try {
      const step = { onOuterWrite: () => this.#onOuterWrite(name) };
      const checked = refuseHiddenFields(name, await runAsStep(step, effect));
      const { attempt } = this;
      if (!attempt) return await checked;
      return await checked.then(
        (value) => attempt.outcomeOf(name, value),
        () => notStored(NO_RESULT_STATUS),
      );
    } catch (error) {
      if (error instanceof DeclinedError) return fromValue(error);
      if (isHarmless) {
        provesNoEffect(error);
        // If the release fails, it is repeated in the background.
        await claim?.release('the step is harmless to repeat').catch(() => {});
      }
      throw error;
    }
  }
}

/** The steps of a request in Express or Fastify, or of a context in Hono. Throws if its route has none. */
export function stepsOf(request: { semel?: Claim } | { var: { semel?: Claim } }): Steps {
  const claim = 'var' in request ? request.var.semel : request.semel;
  if (claim) return claim.steps;
  throw new ConfigurationError(
    'This request has no steps. Set steps on its route, and list its method in methods unless it is POST or PATCH.',
  );
}
