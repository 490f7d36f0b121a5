// A durable function, and what its caller gets.
import { randomUUID } from 'node:crypto';
import { sendClaim } from '../attempt/claiming.js';
import { Clock } from '../attempt/driver.js';
import { identifyCall } from '../stored/call-names.js';
import { claimError, pendingError, replayedOutcome } from '../transport/answers.js';
import { sleep } from '../transport/retry.js';
import { errorCode, handlerResult } from '../transport/telemetry.js';
import {
  ConfigurationError,
  DeclinedError,
  hasCode,
  NotStoredError,
  PendingError,
  SemelError,
} from '../values/errors.js';
import { mayHideFields, refuseHiddenFields } from '../values/hidden-fields.js';
import { checkRange } from '../values/limits.js';
import type { MessageId } from '../values/message-key.js';
import { fromValue, isStored, type Jsonified, Outcome } from '../values/outcome.js';
import { bodyOf, throwIfDeclined } from '../values/step-results.js';
import type { CallState, ClaimAnswer, ClaimCommand, NoGrant, StoredRecord } from '../values/wire.js';
import { refuseInTransaction } from './ambient.js';
import { callErrors, resultErrors } from './answers.js';
import { Attempt, type Granted, type WorkerHooks } from './attempt.js';
import type { Host } from './host.js';
import { callAsStep } from './links.js';
import { StepRunner } from './step-runner.js';
import { Steps } from './steps.js';
import { keepInput, outcomeOf, type Plain } from './values.js';

/** How long a second click waits for the first one's result. */
const WAIT_MS = 5000;
/** The least time between two questions for a result, if the node does not wait. */
const RESULT_PAUSE_MS = 200;

export interface DurableCall {
  /** The Idempotency-Key header, or a message's id. A call without exactly one is refused. */
  key: MessageId | string[] | null | undefined;
  /** The caller's id, or `'anonymous'` if there are no users. A call without one is refused. */
  principal: string | number | bigint | null | undefined;
  /** Ends the wait. The function goes on. */
  signal?: AbortSignal;
}

export type Durable<Input, Result> = (input: Plain<Input>, call: DurableCall) => Promise<Jsonified<Result>>;

export interface DurableFunction<Input, Result> extends Durable<Input, Result> {
  /** Records the call for a worker, and returns without running it. */
  start(input: Plain<Input>, call: DurableCall): Promise<void>;
  /**
   * Returns or throws what the call would, without running it. It waits up to `waitMs` for a call that is open. A key
   * that this user has not used is an `ApiError` with the code `not_found`.
   */
  result(call: DurableCall & { waitMs?: number }): Promise<Jsonified<Result>>;
}

export class Definition {
  constructor(
    private readonly host: Host,
    /** The function's name, and then its former ones. */
    readonly names: readonly [string, ...string[]],
    private readonly body: (steps: Steps, input: never) => unknown,
  ) {}

  forCallers<Input, Result>(): DurableFunction<Input, Result> {
    const call = (input: unknown, caller?: DurableCall) =>
      answerable(caller, async () => this.#valueOf(await this.#call(input, caller)));
    const start = (input: unknown, caller?: DurableCall) =>
      answerable(caller, async () => void (await this.#call(input, caller, true)));
    const result = (caller?: DurableCall) => answerable(caller, async () => this.#valueOf(await this.#result(caller)));
    return Object.assign(call, { start, result }) as DurableFunction<Input, Result>;
  }

  /** Claims a due call for a worker. Returns a function that runs it, and throws unless that finishes the call. */
  async resume({ record, fingerprints, kept_request }: StoredRecord, hooks: WorkerHooks) {
    const claim = this.#newClaim({ record, fingerprints, resumes: true });
    const clock = new Clock();
    const grant = await this.#claim(claim);
    if (grant.answer !== 'new') return undefined;
    grant.kept_request ??= kept_request;
    const { telemetry } = this.host.transport;
    const run = () => this.#run({ claim, grant, clock, ...hooks }, telemetry.start('run', 'run', record.operation));
    return () => telemetry.aroundWorker(record.operation, grant.traceparent, run);
  }

  #call(input: unknown, caller: Partial<DurableCall> = {}, start?: true): Promise<Outcome> {
    const { host, names } = this;
    const emit = host.transport.telemetry.start('run', 'run', names[0]);
    let claim: ClaimCommand;
    try {
      const { record, formerly } = identifyCall(names[0], names.slice(1), caller);
      const { kept, fingerprint } = keepInput(input);
      refuseInTransaction('a durable function');
      claim = this.#newClaim({ record: host.records.identify(record), fingerprints: [fingerprint], formerly, start });
      claim.hashed_principal = true;
      claim.kept_request = kept;
      claim.context = host.capture();
    } catch (error) {
      emit(errorCode(error));
      throw error;
    }
    const outer = Attempt.current();
    // A call inside a step is part of that step, which a worker finishes before it hands over.
    const stop = outer?.enclosing ? undefined : outer?.handOverOn;
    const call = () => this.#claimAndRun(claim, { stop, stepAside: outer?.stepAside }, emit);
    return outer ? callAsStep(outer, { host, names, claim }, call) : call();
  }

  async #result({ waitMs = 0, ...caller }: Partial<DurableCall> & { waitMs?: number } = {}): Promise<Outcome> {
    const { transport, records } = this.host;
    const [name, ...formerly] = this.names;
    checkRange({ waitMs }, 0);
    const query = { record: records.identify(identifyCall(name, formerly, caller).record), formerly };
    for (const until = performance.now() + waitMs; ;) {
      const askedAt = performance.now();
      const call = { signal: caller.signal, waitMs: Math.min(Math.max(0, Math.round(until - askedAt)), WAIT_MS) };
      const answer = await transport.call<NoGrant>('result', query, call).catch((error) => {
        if (hasCode(error, 'not_found')) resultErrors.add(error);
        throw error;
      });
      if (answer.answer !== 'in_progress' || answer.held || !call.waitMs) return outcomeIn(answer);
      await sleep(Math.max(0, askedAt + Math.min(call.waitMs, RESULT_PAUSE_MS) - performance.now()), caller.signal);
    }
  }

  #valueOf(outcome: Outcome): unknown {
    throwIfDeclined(outcome);
    if (isStored(outcome)) return bodyOf(outcome);
    const error = new NotStoredError();
    error.message += ` Make "${this.names[0]}" return an id or plain data.`;
    this.host.transport.logger.warn(`semel: ${error.message}`);
    throw error;
  }

  #newClaim(members: Pick<ClaimCommand, 'record' | 'fingerprints'> & Partial<ClaimCommand>): ClaimCommand {
    const own = { service: this.host.service, attempt_id: randomUUID(), steps: true, durable: true } as const;
    return Object.assign(members, own);
  }

  /** With `keep`, no failure of the running attempt frees the key. */
  async #claim(claim: ClaimCommand, waitMs?: number, keep?: true): Promise<ClaimAnswer> {
    const { transport } = this.host;
    const untrack = transport.reports.track({ record: claim.record });
    try {
      // A caller's claim stays, so that a worker takes over when its lease ends.
      const command = Object.assign({ supports: this.host.supports, keep }, claim);
      return await sendClaim(transport, command, { waitMs }, !claim.resumes);
    } finally {
      untrack();
    }
  }

  async #claimAndRun(claim: ClaimCommand, hooks: WorkerHooks, emit: (result: string) => void) {
    let answer: ClaimAnswer | undefined;
    let clock!: Clock;
    try {
      // The last claim asks the store to keep the call, because this caller is about to get `PendingError`.
      for (const [waitMs, keep] of [[0], [WAIT_MS], [0, true]] as const) {
        clock = new Clock();
        answer = await this.#claim(claim, waitMs, keep);
        if (answer.answer !== 'in_progress' || claim.start || isResting(answer)) break;
      }
    } catch (cause) {
      const isFree = !answer && cause instanceof SemelError && cause.effect === 'none';
      emit(isFree ? errorCode(cause) : 'pending');
      throw isFree ? cause : new PendingError('the store has not answered, and may not have the call', { cause });
    }
    const found = answer as ClaimAnswer;
    if (found.answer === 'new') return this.#run({ claim, grant: found, clock, ...hooks }, emit);
    const isOpen = found.answer === 'in_progress' || found.answer === 'indeterminate';
    emit(found.answer === 'completed' ? 'replayed' : isOpen ? 'pending' : found.answer);
    if (!claim.start || !(found.answer === 'completed' || (isOpen && found.feature_level))) return outcomeIn(found);
    return Outcome.json(null);
  }

  async #run(granted: Granted, emit: (result: string) => void): Promise<Outcome> {
    const { claim, grant } = granted;
    const { context: hook, transport } = this.host;
    const attempt = new Attempt(this.host, granted);
    const { operation } = attempt.call.record;
    const body = async (): Promise<Outcome> => {
      try {
        // The first caller's input and context count. Its retry may list the same members in another order.
        const input = JSON.parse((grant.kept_request ?? claim.kept_request) as string) as never;
        const context = grant.context ?? (claim.context as string | undefined);
        const steps = new Steps(new StepRunner(attempt));
        const value = await (hook && context
          ? restored(hook, JSON.parse(context), () => this.body.call(undefined, steps, input))
          : this.body.call(undefined, steps, input));
        if (mayHideFields(value)) await refuseHiddenFields(operation, value, 'function');
        return outcomeOf(value, (why) =>
          transport.logger.warn(`semel: the result of ${operation} is not stored: ${JSON.stringify(why)}`),
        );
      } catch (error) {
        if (error instanceof DeclinedError) return fromValue(error);
        throw error;
      }
    };
    try {
      const outcome = await attempt.run(body);
      emit('ran');
      return outcome;
    } catch (error) {
      emit(error instanceof PendingError && error.waitsUntil ? 'waiting' : handlerResult(error));
      throw error;
    }
  }
}

/** The function's own result counts, whatever the hook returns. */
async function restored(hook: NonNullable<Host['context']>, value: unknown, body: () => unknown): Promise<unknown> {
  let result: Promise<unknown> | undefined;
  await hook.restore(value, () => {
    result ??= (async () => body())();
    result.catch(() => {}); // The hook may take its time before this is awaited.
    return result;
  });
  return result ?? Promise.reject(new ConfigurationError('context.restore(value, run) must call run.'));
}

/** Marks the errors that adapters answer. A signal ends only the wait. */
function answerable(caller: DurableCall | undefined, work: () => Promise<unknown>): Promise<unknown> {
  return new Promise((resolve, reject) => {
    const signal = caller?.signal;
    signal?.throwIfAborted();
    const leave = (): void => reject(signal?.reason);
    signal?.addEventListener('abort', leave);
    const done = work().then(resolve, (error) => {
      if (error instanceof SemelError) callErrors.add(error);
      reject(error);
    });
    if (signal) void done.then(() => signal.removeEventListener('abort', leave));
  });
}

/** Whether the store keeps a call whose next attempt is too far off to wait for. */
function isResting({ waiting, accepted, activity, retry_after_ms = 0 }: CallState): boolean {
  return Boolean(waiting || (accepted && activity === 'queued' && retry_after_ms > WAIT_MS));
}

/** Throws `PendingError` for a call that is open. */
function outcomeIn(answer: NoGrant): Outcome {
  if (answer.answer === 'completed') return replayedOutcome(answer);
  if (answer.answer === 'in_progress') throw pendingError(undefined, answer, answer.feature_level !== undefined);
  const cause = claimError(answer);
  if (answer.answer !== 'indeterminate') throw cause;
  throw pendingError(answer.reason, answer, false, { cause });
}
