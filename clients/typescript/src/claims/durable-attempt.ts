// One attempt at a call of a durable function, by its caller or by a worker.
import { setImmediate } from 'node:timers/promises';
import { types } from 'node:util';
import { failureReason } from '../transport/failures.js';
import { isTemporary } from '../transport/reports.js';
import { sleep } from '../transport/retry.js';
import type { Transport } from '../transport/transport.js';
import { outcomeOf } from '../values/durable-values.js';
import {
  ApiError,
  ConfigurationError,
  DeclinedError,
  IndeterminateError,
  messageOf,
  PendingError,
  UnrecordedError,
  UnusableResultError,
} from '../values/errors.js';
import { refuseHiddenFields } from '../values/hidden-fields.js';
import { fromValue, isDeclined, type Outcome } from '../values/outcome.js';
import type { NoGrant } from '../values/wire.js';
import { Claim, provesNoEffect } from './claim.js';
import { HeldCompletion } from './durable-held.js';
import { StepPromise } from './durable-promises.js';
import { CARRIED_BODY_BYTES_MAX, type Read, Reads } from './durable-reads.js';

const POLL_MS = 10;

/** Sends a command with the results of earlier steps as further members. */
type Write<T> = (members: { after?: object; reads?: readonly Read[] }) => Promise<T>;

export class Attempt {
  readonly reads = new Reads();
  #underWay = 0;
  #hasEnded = false;
  #failure: { error: unknown; step?: string } | undefined;
  #held: HeldCompletion | undefined;
  readonly #rejections: { step: string; error: unknown; promise: { isAwaited: boolean } }[] = [];
  /** What JSON has done to the results of this attempt's steps. */
  readonly #changes = new Set<string>();

  constructor(
    private readonly transport: Transport,
    private readonly request: Claim,
    private readonly mayHoldBack: boolean,
  ) {}

  /** Returns the recorded outcome. Throws `PendingError`, or the error itself if the key is free again. */
  async run(body: () => unknown): Promise<Outcome> {
    const { request } = this;
    request.detach();
    let outcome: Outcome | undefined;
    try {
      const { operation } = request.record;
      outcome = outcomeOf(await refuseHiddenFields(operation, await body(), 'function'), (why) =>
        this.transport.logger.warn(`semel: the result of ${operation} is not stored: ${JSON.stringify(why)}`),
      );
    } catch (error) {
      if (error instanceof DeclinedError) outcome = fromValue(error);
      else this.fail(error);
    }
    await this.#waitForSteps();
    if (outcome && !isDeclined(outcome)) this.#failIfErrorIsIgnored();
    if (!outcome || this.#failure) return this.#suspend();
    try {
      await request.complete(outcome);
      return request.omittedResult ?? outcome;
    } catch (error) {
      const cause = error instanceof UnrecordedError ? error.cause : error;
      if (isTemporary(cause)) throw new PendingError('its result is not recorded yet', { cause });
      this.fail(cause);
      return this.#suspend();
    }
  }

  /** Ends the attempt, even if the function catches the error. */
  fail(error: unknown, step?: string): void {
    this.#failure ??= { error, step };
  }

  /** Encodes a step's result, and notes what would explain an error in the code that uses it. */
  outcomeOf(step: string, value: unknown): Outcome {
    const note = (what: string) => this.#changes.add(`The result of "${step}" ${what}.`);
    return outcomeOf(
      value,
      (why) => note(`is not stored (${why})`),
      (object) => {
        if (types.isMap(object)) note('has a Map, which JSON turns into a plain object');
        if (types.isSet(object)) note('has a Set, which JSON turns into an array');
      },
    );
  }

  step<T>(step: string, work: () => Promise<T>): Promise<T> {
    return new StepPromise(this.#step(step, work), (error, promise) => {
      if (promise.isAwaited) return;
      if (!this.#hasEnded) this.#rejections.push({ step, error, promise });
      else this.transport.logger.warn(`semel: nothing awaits the step "${step}": ${JSON.stringify(messageOf(error))}`);
    });
  }

  #failIfErrorIsIgnored(): void {
    const ignored = this.#rejections.find(({ promise }) => !promise.isAwaited);
    if (!ignored) return;
    const message = `The function has ignored a refusal or an error of the step "${ignored.step}". Await that step.`;
    this.fail(new ConfigurationError(message, { cause: ignored.error }));
  }

  async #step<T>(name: string, work: () => Promise<T>): Promise<T> {
    if (this.#failure) throw this.#failure.error;
    if (this.#hasEnded)
      throw new ConfigurationError(`The step "${name}" comes after its function has ended. Await it.`);
    this.#underWay++;
    try {
      return await work();
    } catch (error) {
      if (!(error instanceof DeclinedError)) this.fail(error, name);
      throw error;
    } finally {
      this.#underWay--;
    }
  }

  /** Repeats a step's claim while it waits for the steps beside it. */
  async claim(send: Write<Claim | NoGrant>): Promise<Claim | NoGrant> {
    const deadline = performance.now() + this.transport.timeoutMs;
    for (;;) {
      const reads = this.reads.waiting;
      const found = await this.write(send, reads);
      if (found instanceof Claim) {
        found.stepOf = this;
        this.reads.noteRecorded(reads);
        return found;
      }
      if (found.answer !== 'in_progress' || performance.now() > deadline) return found;
      await sleep(Math.max(POLL_MS, Math.min(found.retry_after_ms, deadline - performance.now())));
      if (this.#failure) throw this.#failure.error;
    }
  }

  write<T>(send: Write<T>, reads = this.reads.waiting): Promise<T> {
    return this.#held ? this.#held.sendWith((after) => send({ after, reads })) : send({ after: undefined, reads });
  }

  /** Whether the attempt takes over a step's completion. */
  holdBack(after: { outcome: Outcome }, report: () => Promise<void>): boolean {
    if (!this.mayHoldBack || this.#underWay > 1 || after.outcome.body.length > CARRIED_BODY_BYTES_MAX) return false;
    this.#held = new HeldCompletion(after, report);
    return true;
  }

  /** Also waits for the steps that follow at once, as in the other branches of a `Promise.all` that has failed. */
  async #waitForSteps(): Promise<void> {
    await setImmediate();
    for (let wasBusy = false; wasBusy || this.#underWay > 0; await sleep(POLL_MS)) wasBusy = this.#underWay > 0;
    this.#hasEnded = true;
  }

  async #suspend(): Promise<never> {
    const { error, step } = this.#failure ?? {};
    const reason = this.#reason(error, step);
    provesNoEffect(error); // It is used up here, so that it cannot free an outer key.
    await this.#held?.flush();
    if ((await this.request.reportFailure(reason, true)) === 'absent') throw error;
    await this.request.throwIfCancelled();
    const changes = error instanceof TypeError || error instanceof UnusableResultError ? [...this.#changes] : [];
    const detail = JSON.stringify([messageOf(error), ...changes].join('; '));
    // An adapter answers the error, so the framework will not log its cause.
    this.transport.logger.warn(`semel: a call of ${this.request.record.operation} is pending (${reason}): ${detail}`);
    throw new PendingError([reason, ...changes].join('; '), {
      cause: error,
      held: error instanceof IndeterminateError ? error.held : undefined,
    });
  }

  #reason(error: unknown, step: string | undefined): string {
    if (error instanceof IndeterminateError) return error.reason;
    if (error instanceof ApiError) return error.message.replace(`${error.code}: `, '');
    const why = error instanceof ConfigurationError ? error.message : failureReason(this.transport, error);
    return `${step ? `the step \`${step}\`` : 'the function'} failed: ${why}`;
  }
}
