// Drives the protocol through one attempt at a call, by its caller or by a worker.
import * as timers from 'node:timers';
import { type Answered, type Clock, Driver, type Event } from '../attempt/driver.js';
import {
  type Action,
  type Answer,
  CALL,
  type Cause,
  type End,
  type Ending,
  type Kind,
  NEVER,
  Protocol,
} from '../attempt/protocol.js';
import { failureReason, sendRenewal } from '../attempt/requests.js';
import { pendingError } from '../transport/answers.js';
import { lostToCancel } from '../transport/key-status.js';
import type { Owner, Report } from '../transport/reports.js';
import { errorCode, handlerResult, type TraceContext } from '../transport/telemetry.js';
import type { Call } from '../transport/transport.js';
import {
  ApiError,
  ConfigurationError,
  DeclinedError,
  ExpiredError,
  explain,
  hasCode,
  IndeterminateError,
  isInvalid,
  LaterError,
  LeaseLostError,
  NeedsPersonError,
  PendingError,
  provesNoEffect,
  SemelError,
  UnrecordedError,
  UnusableResultError,
} from '../values/errors.js';
import { isDeclined, type Outcome } from '../values/outcome.js';
import type { ClaimCommand, Grant, RecordId } from '../values/wire.js';
import { ambient, runWith } from './ambient.js';
import { INVALID_CALLS, isAboutKey } from './answers.js';
import type { Host } from './host.js';
import { Lane, LINK, stepId } from './lane.js';
import { Writes } from './writes.js';

/** The largest result that travels with a later write. */
const CARRIED_BYTES_MAX = 16 << 10;
/** Copied, so that an application's fake timers don't hold an attempt forever. */
const { setImmediate } = timers;

const INTERRUPTED: Partial<Record<Cause, string>> = {
  hand_over: 'this process is shutting down',
  order: "a step's result arrived from an earlier attempt",
  stalled: 'a refusal has waited too long for a step beside it',
};

const RESULTS: Partial<Record<Ending, string>> = { later: 'waiting', paused: 'no_effect' };

/** What an attempt gets from the worker that runs it, or that runs the call around it. */
export interface WorkerHooks {
  /** Makes it hand over. */
  stop?: AbortSignal;
  /** Tells the worker that a step with items has begun. */
  stepAside?: () => void;
}

export interface Granted extends WorkerHooks {
  claim: ClaimCommand;
  grant: Grant & { record?: RecordId };
  /** From before the claim was sent. */
  clock: Clock;
}

export class Attempt extends Driver {
  readonly call: Lane;
  readonly earlierLinks: readonly string[];
  readonly writes: Writes;
  readonly handOverOn: AbortSignal | undefined;
  /** Set if a worker runs this call, or one around it. */
  readonly stepAside: WorkerHooks['stepAside'];
  /** What JSON has done to the results of its steps, which may explain an error in the code that uses them. */
  readonly changes = new Set<string>();
  /** The errors of steps whose promises nothing had awaited when they were rejected. */
  readonly unawaited: { step: string; error: unknown; promise: { isAwaited: boolean } }[] = [];
  readonly #lanes = new Map<string, Lane>();
  readonly #owner: Owner;
  #function!: () => Promise<Outcome>;
  #hasReturned = false;
  /** The first error, and the step that had it. */
  #failure: { error: unknown; step?: string } | undefined;

  constructor(
    readonly host: Host,
    { claim, grant, clock, stop, stepAside }: Granted,
  ) {
    const order = grant.order ?? [];
    const links = [...order, ...(grant.earlier_steps ?? [])].filter(({ operation }) => operation === LINK).map(stepId);
    const results = new Map(grant.results?.map(({ record, outcome }) => [stepId(record), outcome]));
    const protocol = new Protocol({
      order: order.map(stepId),
      links,
      earlier: grant.begun_steps?.map(stepId),
      mayLackSteps: grant.may_lack_steps,
      takesReads: grant.takes_reads,
      takesReached: grant.takes_reached,
      results: results.keys(),
      openReads: grant.open_reads?.map(stepId),
      hasResult: grant.nested,
      settles: true,
      patienceMs: host.transport.timeoutMs,
    });
    super(host.transport, protocol, clock);
    this.earlierLinks = links;
    this.call = new Lane(CALL, claim);
    this.call.grant = grant;
    this.call.record = grant.record ?? claim.record;
    this.#lanes.set(CALL, this.call);
    this.#owner = { record: this.call.record, fence: grant.fence, unattended: true };
    this.handOverOn = stop;
    this.stepAside = stepAside;
    const trace: TraceContext | undefined = claim.resumes ? { traceparent: grant.traceparent } : undefined;
    this.writes = new Writes(host, this.#lanes, results, trace);
  }

  /** The attempt that has started the running code, unless that has outlived it or its step. No replay reaches such code. */
  static current(): Attempt | undefined {
    const { attempt, lane } = (ambient().call ?? {}) as { attempt?: Attempt; lane?: Lane };
    return attempt?.protocol.isClosed || lane?.isRunning === false ? undefined : attempt;
  }

  /** The step in whose function the running code is. */
  get enclosing(): Lane | undefined {
    const { attempt, lane } = ambient().call ?? {};
    return attempt === this && (lane as Lane | undefined)?.isRunning ? (lane as Lane) : undefined;
  }

  /** Returns the recorded outcome. Throws `PendingError`, or the error itself if the key is free again. */
  async run(body: () => Promise<Outcome>): Promise<Outcome> {
    const { host, call } = this;
    const untrack = host.transport.reports.track(this.#owner);
    host.attempts.add(this);
    this.#function = body;
    try {
      const ending = await new Promise<string>((resolve) => {
        call.give = resolve;
        if (host.isHandingOver) this.handOver();
        this.tell((protocol) => protocol.start(this.clock.startedAt, call.grant.lease_ms));
      });
      if (ending === 'result') return call.outcome as Outcome;
      throw await this.#errorForCaller(ending);
    } finally {
      this.stop();
      host.attempts.delete(this);
      untrack();
    }
  }

  /** Replays or runs a step. An optional one has no outcome. */
  step(lane: Lane, kind: Kind, isOptional = false): Promise<Outcome | undefined> {
    return new Promise((resolve, reject) => {
      const { enclosing } = this;
      if (!this.protocol.begun.has(lane.id)) this.#lanes.set(lane.id, lane);
      lane.give = (given) => {
        if (lane.later && given !== 'error') lane.later = lane.failure = undefined;
        if (given === 'nothing') resolve(undefined);
        else if (given === 'error' || lane.failure) reject((lane.failure ?? this.#firstFailure()).error);
        else resolve(lane.outcome);
      };
      this.#ask(lane.record, (protocol) => protocol.begin(lane.id, kind, isOptional, false, Boolean(enclosing)));
    });
  }

  /** Whether this call takes a step that a deploy has added. */
  added(step: RecordId, isInMap: boolean): boolean {
    return this.#ask(step, (protocol) => protocol.added(stepId(step), isInMap))?.what === 'yes';
  }

  /** Reports an event about a step, and returns the protocol's answer. Throws if the protocol rejects the step. */
  #ask({ operation }: RecordId, event: Event): Action | undefined {
    const { enclosing } = this;
    const action = this.tell(event).find((one) => one.do === 'answer' || one.do === 'reject');
    if (action?.do !== 'reject') return action;
    const error = misuse(action.what as string, operation, enclosing?.record.operation);
    if (action.what !== 'closed') this.#failure ??= { error, step: operation };
    throw error;
  }

  /** Ends the attempt, even if the function catches the error. */
  fail(error: unknown, step?: string): void {
    if (this.protocol.isClosed) return;
    this.#failure ??= { error, step };
    this.tell((protocol) => protocol.failed());
  }

  /** Gives a read that is waiting the refusal of a step beside it. */
  abandon(lane: Lane, refusal: Outcome): void {
    if (!lane.later || this.protocol.steps.get(lane.id)?.ending !== 'later') return;
    lane.outcome = refusal;
    this.tell((protocol) => protocol.abandoned(lane.id));
  }

  /** Whether an `each` step may start its next item. */
  takesItem({ id }: Lane): boolean {
    if (this.handOverOn?.aborted) this.handOver();
    return this.isLive(id) && this.protocol.takesItem(performance.now(), id);
  }

  /** No further step starts, and the call is due at once. */
  handOver(): void {
    this.protocol.handOver();
  }

  // Events and actions

  protected override handle(event: Event): Action[] {
    const { protocol } = this;
    if (this.handOverOn?.aborted) protocol.handOver();
    const actions = super.handle(event);
    if (protocol.failure && protocol.failure.cause !== 'misuse') this.#firstFailure();
    return actions;
  }

  protected override perform(action: Action): void {
    const lane = this.#lanes.get(action.step) as Lane;
    if (action.do === 'answer' || action.do === 'reject') return; // `#ask` reads these.
    if (action.do === 'give') lane.give(action.what as string);
    else if (action.do === 'settle') setImmediate(() => this.resume((protocol) => protocol.settled()));
    else if (action.do !== 'run') lane.runInAsyncScope(super.perform, this, action);
    else if (lane === this.call) void lane.runInAsyncScope(this.#runFunction, this);
    else void lane.runInAsyncScope(lane.grant?.check ? this.#runCheck : this.#runStep, this, lane);
  }

  /** Reports an event after which the call may be completed. A success must not hide an error that nothing awaits. */
  protected override resume(event: Event): void {
    const { outcome } = this.call;
    const isEnding = this.#hasReturned && !this.#failure && this.protocol.steps.size === 0 && !this.protocol.isClosed;
    const ignored = isEnding && outcome && !isDeclined(outcome) && this.unawaited.find((one) => !one.promise.isAwaited);
    if (ignored) {
      const message = `The function has ignored a refusal or an error of the step "${ignored.step}". Await that step.`;
      this.#failure = { error: new ConfigurationError(message, { cause: ignored.error }) };
      this.tell((protocol) => protocol.returned('code'));
    }
    this.tell(event);
  }

  async #runFunction(): Promise<void> {
    const { call } = this;
    try {
      call.outcome = await runWith('call', { attempt: this }, this.#function);
    } catch (error) {
      const isMisplaced = (error instanceof LaterError || error instanceof NeedsPersonError) && !this.#failure;
      const advice = 'LaterError or NeedsPersonError was thrown outside a step. Throw it inside a retry step.';
      call.failure = { error: isMisplaced ? new ConfigurationError(advice) : error };
    }
    const first = this.#failure ?? call.failure;
    const isCode = isInCode(first?.error) || isRefusalGroup(first?.error);
    const end: End = first ? (isCode ? 'code' : 'error') : 'result';
    this.#hasReturned = true;
    this.tell((protocol) => protocol.returned(end));
  }

  async #runStep(lane: Lane): Promise<void> {
    let ending: Ending;
    lane.failure = lane.later = undefined;
    lane.isRunning = true;
    try {
      ending = await runWith('call', { attempt: this, lane }, lane.work);
    } catch (error) {
      lane.failure = { error };
      ending = provesNoEffect(error) ? 'no_effect' : 'error';
    }
    lane.isRunning = false;
    const hasFailed = ending === 'error' || ending === 'no_effect';
    lane.count(hasFailed ? handlerResult(lane.failure?.error) : (RESULTS[ending] ?? 'ran'));
    if (hasFailed && lane.failure?.error instanceof NeedsPersonError) {
      lane.needsPerson = lane.failure.error;
      ending = 'needs_person';
    }
    const isSmall = (lane.outcome?.body.length ?? NEVER) <= CARRIED_BYTES_MAX;
    const isOwn = lane.receiptFence === undefined || lane.receiptFence === lane.grant.fence;
    // The test kit crashes an attempt at a step's own completion.
    const isTested = this.call.grant.test_kit === true && lane.grant !== undefined;
    this.tell((protocol) => protocol.ended(lane.id, ending, isSmall && isOwn && !isTested));
  }

  async #runCheck(lane: Lane): Promise<void> {
    const { settles_in_ms, may_send } = lane.grant.check ?? {};
    const missing = 'The step has an unknown outcome, and this code has no check for it. Restore that.';
    lane.failure = lane.check ? undefined : { error: new ConfigurationError(missing) };
    lane.isRunning = true;
    const finding = lane.check ? await runWith('call', { attempt: this, lane }, lane.check) : 'undecided';
    lane.isRunning = false;
    lane.grant.check = undefined;
    lane.later = lane.failure?.error instanceof LaterError ? lane.failure.error : undefined;
    this.tell((protocol) => protocol.checked(lane.id, finding, !Number(settles_in_ms), may_send === true));
  }

  protected write(action: Action): Promise<Answered> {
    if (action.step === CALL && action.what === 'suspend') this.writes.reason = this.#reason();
    if (action.step === CALL && action.what === 'complete') this.#owner.status = String(this.call.outcome?.status);
    return this.writes.send(action);
  }

  protected override writeFailed({ step, what, after }: Action, answer: Answer, error: unknown): void {
    const lane = this.#lanes.get(step) as Lane;
    // A write with two results is repeated in parts.
    if ((after && answer === 'refused') || what === 'release' || what === 'suspend') return;
    const isResult = what === 'complete' && step !== CALL;
    // An invalid step is the fault of this code, and not of the function's caller.
    const own = isInvalid(error) ? new ConfigurationError(error.message, { cause: error }) : error;
    lane.failure = { error: isResult ? new UnrecordedError(lane.outcome as Outcome, error) : own };
    if (what === 'claim') lane.count(errorCode(error));
  }

  protected sendRenewal(id: string, call: Call): Promise<number> {
    return sendRenewal(this.transport, this.#lanes.get(id) as Lane, { ...call, trace: this.writes.trace });
  }

  protected reportOf(action: Action): Report {
    return this.writes.report(action);
  }

  // What the caller is told

  #firstFailure(): { error: unknown; step?: string } {
    if (this.#failure) return this.#failure;
    const { cause = 'error', step: id = CALL } = this.protocol.failure ?? {};
    const step = id === CALL ? undefined : id.slice(0, id.lastIndexOf(' '));
    const failure = cause === 'skipped' ? { error: misuse(cause, step) } : this.#lanes.get(id)?.failure;
    const detail = INTERRUPTED[cause];
    const interrupted = detail && new ApiError({ code: 'unavailable', detail, retryable: true, effect: 'none' });
    const error = interrupted || (failure ? failure.error : new LeaseLostError());
    this.#failure = { error, step };
    return this.#failure;
  }

  #reason(): string {
    const { error, step } = this.#firstFailure();
    if (error instanceof LaterError || (error instanceof PendingError && error.waitsUntil))
      return `the step \`${step}\` waits for its outcome`;
    if (error instanceof NeedsPersonError) return `the step \`${step}\` is held: ${error.message}`;
    if (error instanceof IndeterminateError) return error.reason;
    if (error instanceof ApiError) return error.message.replace(`${error.code}: `, '');
    if (!step && isRefusalGroup(error))
      return 'the function threw DeclinedError inside an AggregateError; throw it alone, or use steps.map';
    const why = isInCode(error) ? error.message : failureReason(this.host.transport, error);
    return `${step ? `the step \`${step}\`` : 'the function'} failed: ${why}`;
  }

  async #errorForCaller(ending: string): Promise<unknown> {
    const { call, writes, transport } = this;
    const { error } = this.#firstFailure();
    provesNoEffect(error); // It is used up here, so that it cannot free an outer key.
    if (await lostToCancel(transport, call.record, this.disowned)) return new ExpiredError('cancelled');
    if (ending === 'freed') return isAboutKey(error) ? otherKey(error as SemelError) : error;
    const isUnrecorded = ending === 'unknown' && call.outcome && !writes.reason;
    const reason = isUnrecorded ? 'its result is not recorded yet' : this.#reason();
    const changes = error instanceof TypeError || error instanceof UnusableResultError ? [...this.changes] : [];
    if (!writes.state.waiting) {
      // An adapter answers the error, so the framework will not log its cause.
      const detail = JSON.stringify([explain(error), ...changes].join('; '));
      transport.logger.warn(`semel: a call of ${call.record.operation} has not finished (${reason}): ${detail}`);
    }
    const state = { held: error instanceof IndeterminateError ? error.held : undefined, ...writes.state };
    return pendingError([reason, ...changes].join('; '), state, ending === 'pending', { cause: error });
  }
}

function misuse(why: string, step: string | undefined, enclosing?: string): Error {
  const added = `steps.added("${step}")`;
  const messages: Record<string, string> = {
    closed: `The step "${step}" comes after its function has ended. Await it.`,
    inside: `The step "${step}" is inside the step "${enclosing}". Call one after the other.`,
    repeated: `The request has two steps "${step}". In a loop, give each item its own id.`,
    beside: `${added} is asked inside or beside a step, or in steps.map. Ask before those start.`,
    asked: `${added} is asked twice, or after its step. Ask once, and keep the answer in a variable.`,
    unexpected: `"${step}" comes before the step for which steps.added was true. Begin that one next.`,
    skipped: `${added} was true, but the function has ended without that step. Ask only if it comes next.`,
    restored: `${added} has no answer, because a restore may have lost steps of this call. Check which it has run, and then continue the call.`,
  };
  return new ConfigurationError(messages[why] as string);
}

/** Wraps an answer about another key, such as an inner call's, which a caller would take for that of its own. */
function otherKey(cause: SemelError): SemelError {
  const { retryable, retryAfterMs } = cause;
  const message = `This call has had no effect, because another key that it uses has answered ${cause.code}: ${cause.message}`;
  return new SemelError('other_key', message, { cause, effect: 'none', retryable, retryAfterMs });
}

/** Whether every attempt of this code will have the error. Its message has nothing of the request. */
function isInCode(error: unknown): error is Error {
  if (hasCode(error, 'other_key')) return isInCode((error as Error).cause);
  return error instanceof ConfigurationError || hasCode(error, 'conflict', 'expired', 'not_stored', ...INVALID_CALLS);
}

/** A wrapped refusal, as from `Promise.any`, is no outcome, and every replay throws it again. */
function isRefusalGroup(error: unknown): boolean {
  const members: unknown[] = error instanceof AggregateError ? error.errors : [];
  return members.length > 0 && members.every((one) => one instanceof DeclinedError || isRefusalGroup(one));
}
