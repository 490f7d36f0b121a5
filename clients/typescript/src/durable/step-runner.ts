// What each kind of step does in a durable function.
import { randomUUID } from 'node:crypto';
import { types } from 'node:util';
import { type Ending, mayTryAgain, STEPS_MAX } from '../attempt/protocol.js';
import { type StepId, stepKey } from '../stored/step-keys.js';
import {
  ConfigurationError,
  DeclinedError,
  explain,
  LaterError,
  NotStoredError,
  PendingError,
} from '../values/errors.js';
import { mayHideFields, objectsIn, refuseHiddenFields } from '../values/hidden-fields.js';
import { idLabel } from '../values/labels.js';
import { isName, NAME_BYTES_MAX } from '../values/limits.js';
import { fromValue, isDeclined, isStored, NO_RESULT_STATUS, notStored, type Outcome } from '../values/outcome.js';
import { bodyOf, isHalfDone, throwIfDeclined, unusable } from '../values/step-results.js';
import type { OnFailure, RecordId, StepOf } from '../values/wire.js';
import { ambient, refuseInTransaction, runAsStep } from './ambient.js';
import type { Attempt } from './attempt.js';
import type { Batch } from './batch.js';
import { Check } from './checks.js';
import { type Each, Pass } from './each.js';
import { INNER_WAIT_MS, Lane, stepId } from './lane.js';
import { StepPromise } from './promises.js';
import type { Request, StepOptions, Transactions } from './steps.js';
import { noteTable } from './tables.js';
import { outcomeOf } from './values.js';

/** The feature level whose items run side by side. */
const EACH_LEVEL = 10;

/** Checks the name here, because the store sees that of a read only in a later step's write. */
function stepRecord({ call }: Attempt, operation: string, id: StepId | undefined): RecordId {
  if (!isName(operation, NAME_BYTES_MAX)) {
    throw new ConfigurationError(`A step's name must be 1 to ${NAME_BYTES_MAX} printable ASCII characters.`);
  }
  return { tenant: call.record.tenant, operation, key: stepKey(call.grant.downstream_key, id) };
}

export function newStep(
  attempt: Attempt,
  operation: string,
  id: StepId | undefined,
  onFailure: OnFailure,
  { optional = false, link, each }: Partial<StepOf>,
): Lane {
  const { call, host } = attempt;
  const record = stepRecord(attempt, operation, id);
  return new Lane(stepId(record), {
    record,
    fingerprints: call.claim.fingerprints,
    attempt_id: randomUUID(),
    service: host.service,
    on_failure: onFailure,
    step_of: { record: call.record, fence: call.grant.fence, optional, link, each },
  });
}

export function endingOf(outcome: Outcome): Ending {
  return isDeclined(outcome) ? 'refusal' : 'result';
}

/** Makes a step wait if its error says that a call inside it does. */
export function waitsForCall(lane: Lane): boolean {
  const error = lane.failure?.error;
  if (error instanceof PendingError && error.waitsUntil)
    lane.later = new LaterError({ retryAfterMs: INNER_WAIT_MS, data: error.data });
  return lane.later !== undefined;
}

export class StepRunner {
  readonly #attempt: Attempt;

  constructor(attempt: Attempt) {
    this.#attempt = attempt;
  }

  label(name: string, value: unknown): void {
    const { call, writes, protocol } = this.#attempt;
    if (call.grant.nested) return;
    const warning = protocol.isClosed
      ? 'goes on without a label: it comes after the outcome'
      : writes.labels.add(name, value);
    if (warning) this.#warn(warning);
  }

  added(name: string, options: StepOptions): boolean {
    try {
      // An id in place of the options would be ignored, and the answer would be about another step.
      if (typeof options !== 'object' || Array.isArray(options)) {
        throw new ConfigurationError(`Pass the id as for the step itself: steps.added("${name}", { id }).`);
      }
      return this.#attempt.added(stepRecord(this.#attempt, name, options.id), this.#batches().length > 0);
    } catch (error) {
      this.#attempt.fail(error, name);
      throw error;
    }
  }

  /** Returns the promise that the application gets. Any error of a step but a refusal ends the attempt. */
  watch<T>(name: string, work: () => Promise<T>, isStep: boolean): Promise<T> {
    const attempt = this.#attempt;
    return new StepPromise<T>(
      (resolve, reject) =>
        started(work).then(resolve, (error) => {
          if (isStep && !(error instanceof DeclinedError)) attempt.fail(error, name);
          reject(error);
        }),
      (error, promise) => {
        if (!attempt.protocol.isClosed) attempt.unawaited.push({ step: name, error, promise });
        else this.#warn(`has ended, and nothing awaits the step "${name}": ${JSON.stringify(explain(error))}`);
      },
    );
  }

  async effect(request: Request, effect: (key: string) => unknown): Promise<unknown> {
    const { name, id, onFailure, optional, withinSeconds, check } = request;
    const attempt = this.#attempt;
    if (onFailure !== 'retry') refuseInTransaction(`the step "${name}"`);
    const lane = this.#newStep(request);
    lane.claim.resend_for_s = withinSeconds;
    if (onFailure !== 'retry' && id !== undefined) lane.claim.labels = idLabel(id);
    if (check) {
      const asker = new Check(name, check);
      lane.check = () => asker.ask(lane, (result) => this.#encode(name, result), attempt.host.transport.logger);
      lane.claim.settles_after_ms = asker.settlesAfterMs;
    }
    lane.work = async () => {
      try {
        lane.outcome = await this.#encode(name, await runAsStep(name, () => effect(lane.grant?.downstream_key)));
      } catch (error) {
        if (error instanceof LaterError || error instanceof PendingError) return this.#postpone(lane, request, error);
        if (!(error instanceof DeclinedError)) throw error;
        lane.outcome = fromValue(error);
      }
      return endingOf(lane.outcome);
    };
    const outcome = await attempt.step(
      lane,
      onFailure === 'hold' ? 'once' : (onFailure as 'retry' | 'resend'),
      optional,
    );
    if (outcome) return this.#valueOf(name, outcome);
    if (!lane.failure) return undefined;
    return this.#warn(`goes on without its optional step "${name}": ${JSON.stringify(explain(lane.failure.error))}`);
  }

  async transaction<Tx>(request: Request, receipts: Transactions<Tx>, work: (tx: Tx) => unknown) {
    const { name } = request;
    const attempt = this.#attempt;
    const { records, service } = attempt.host;
    refuseInTransaction(`the step "${name}"`);
    noteTable(attempt.call.record.operation, receipts);
    const lane = this.#newStep(request);
    const write = async (tx: Tx): Promise<Outcome> => {
      const value = await work(tx);
      if (mayHideFields(value)) await refuseHiddenFields(name, value);
      if (!objectsIn(value).some((object) => receipts.isEntity(object))) return this.#outcomeOf(name, value);
      throw new ConfigurationError(`The step "${name}" is rolled back, because it returns an entity. Return its id.`);
    };
    let settleTries = 0;
    lane.settle = async (record) => mayTryAgain(settleTries++) && receipts.settleStep(records, record, service);
    lane.work = async () => {
      const { downstream_key: downstreamKey, fence, recovering = false, wants_receipt_fence } = lane.grant;
      const owner = { downstreamKey, fence, recovering, confirm: () => attempt.confirm(lane.id) };
      const ended = await receipts.commit({ owner, fingerprints: lane.claim.fingerprints, isStep: true }, write);
      if (ended.verdict !== 'committed') {
        const advice = `The transaction "${name}" threw LaterError. Wait in a retry step.`;
        lane.failure = { error: ended.error instanceof LaterError ? new ConfigurationError(advice) : ended.error };
        lane.isFenced = recovering && ended.verdict === 'fenced';
        return ended.verdict === 'unknown' ? 'error' : 'no_effect';
      }
      lane.outcome = ended.outcome;
      if (wants_receipt_fence) lane.receiptFence = ended.fence;
      if (ended.hookError) {
        lane.failure = ended.hookError;
        attempt.fail(ended.hookError.error, name);
      }
      return endingOf(ended.outcome);
    };
    const outcome = (await attempt.step(lane, 'transaction')) as Outcome;
    if (!isHalfDone(outcome)) return this.#valueOf(name, outcome);
    const message = `The step "${name}" has ended its transaction early, so it may be half done. Check its rows, and remove that commit or rollback.`;
    throw Object.assign(new NotStoredError(), { message });
  }

  async each<Item>(request: Request, each: Each<Item>): Promise<unknown> {
    const { name } = request;
    const attempt = this.#attempt;
    refuseInTransaction(`the step "${name}"`);
    const lane = this.#newStep(request, true);
    lane.claim.needs_level = EACH_LEVEL;
    lane.work = () => new Pass(attempt, lane, each).run();
    const outcome = (await attempt.step(lane, 'each')) as Outcome;
    throwIfDeclined(outcome);
    const { done, declined } = Object(bodyOf(outcome));
    if (Number.isInteger(done) && Number.isInteger(declined)) return { done, declined };
    return unusable(
      name,
      (error) => attempt.fail(error),
      'was resolved without its counts, such as {"done": 1, "declined": 0}.',
    );
  }

  /** Ends the attempt if a `map` has more items than the call has steps left. */
  checkRoom(count: number): void {
    if (this.#attempt.protocol.hasRoom(count)) return;
    const error = new ConfigurationError(
      `steps.map has ${count} items, but a call has ${STEPS_MAX} steps at most. Use steps.each, and finish by hand any call that has already run some of these items.`,
    );
    this.#attempt.fail(error);
    throw error;
  }

  #newStep({ name, id, onFailure, optional }: Request, each?: true): Lane {
    const lane = newStep(this.#attempt, name, id, onFailure, { optional, each });
    lane.emit = this.#attempt.host.transport.telemetry.start('run', 'run', name);
    return lane;
  }

  #postpone(lane: Lane, { name, onFailure, optional, withinSeconds = 0 }: Request, error: Error): Ending {
    lane.failure = { error };
    lane.later = error instanceof LaterError ? error : undefined;
    if (lane.hasLinks) waitsForCall(lane);
    if (!lane.later) return 'error';
    if (onFailure !== 'retry' && !lane.check && (lane.later.retryAfterMs ?? 0) >= withinSeconds * 1000) {
      lane.later = undefined;
      throw new ConfigurationError(
        `The step "${name}" threw LaterError, but can't be sent again by then. Give it a check, or return an id and wait in a retry step.`,
      );
    }
    if (onFailure !== 'retry' || optional) return 'later';
    for (const batch of this.#batches()) {
      if (batch.refusal) {
        lane.outcome = fromValue(batch.refusal);
        lane.failure = lane.later = undefined;
        return 'refusal';
      }
      batch.onRefusal.push((refusal) => this.#attempt.abandon(lane, fromValue(refusal)));
    }
    return 'later';
  }

  /** This call's `map`s around the running code, from the innermost. */
  #batches(): Batch[] {
    const batches: Batch[] = [];
    for (let batch = ambient().batch as Batch | undefined; batch; batch = batch.outer) {
      if (batch.runner === this) batches.push(batch);
    }
    return batches;
  }

  /** Never throws, because an effect may have happened. */
  #encode(name: string, value: unknown): Outcome | Promise<Outcome> {
    if (!mayHideFields(value)) return this.#outcomeOf(name, value);
    return refuseHiddenFields(name, value).then(
      () => this.#outcomeOf(name, value),
      () => notStored(NO_RESULT_STATUS),
    );
  }

  #outcomeOf(name: string, value: unknown): Outcome {
    const note = (what: string) => this.#attempt.changes.add(`The result of "${name}" ${what}.`);
    return outcomeOf(
      value,
      (why) => note(`is not stored (${why})`),
      (object) => {
        if (types.isMap(object)) note('has a Map, which JSON turns into a plain object');
        if (types.isSet(object)) note('has a Set, which JSON turns into an array');
      },
    );
  }

  /** What every attempt gets, the first one too. */
  #valueOf(name: string, outcome: Outcome): unknown {
    throwIfDeclined(outcome);
    return isStored(outcome) ? bodyOf(outcome) : unusable(name, (error) => this.#attempt.fail(error));
  }

  #warn(what: string): void {
    this.#attempt.host.transport.logger.warn(`semel: ${this.#attempt.call.record.operation} ${what}`);
  }
}

/** Unlike an `async` function, it adds no turn to the promise of `work`. */
function started<T>(work: () => Promise<T>): Promise<T> {
  try {
    return work();
  } catch (error) {
    return Promise.reject(error);
  }
}
