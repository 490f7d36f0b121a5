// Turns the protocol's writes into requests to the store, and the store's answers into the protocol's.
import { randomUUID } from 'node:crypto';
import * as timers from 'node:timers/promises';
import { sendClaim } from '../attempt/claiming.js';
import type { Answered } from '../attempt/driver.js';
import { type Action, CALL } from '../attempt/protocol.js';
import { failureReason, sendComplete } from '../attempt/requests.js';
import { claimError, replayedOutcome } from '../transport/answers.js';
import type { Report } from '../transport/reports.js';
import type { TraceContext } from '../transport/telemetry.js';
import type { Call } from '../transport/transport.js';
import { hasCode, messageOf, NoEffectError, OFF_PATH } from '../values/errors.js';
import { toNote } from '../values/limits.js';
import { isDeclined, isStored, NO_RESULT_STATUS, notStored, type Outcome, UNSTORABLE } from '../values/outcome.js';
import type { CallState, ClaimAnswer, ClaimCommand, WireOutcome } from '../values/wire.js';
import type { Host } from './host.js';
import { CallLabels } from './labels.js';
import type { Lane } from './lane.js';

/** Copied, so that an application's fake timers don't hold a replay forever. */
const { setImmediate: nextTurn } = timers;

type Body = Record<string, unknown>;

export class Writes {
  /** Why the attempt has failed, for the call's suspend. */
  reason = '';
  /** The answer to the call's suspend. */
  state: CallState = {};
  readonly labels = new CallLabels();

  constructor(
    private readonly host: Host,
    private readonly lanes: ReadonlyMap<string, Lane>,
    /** The outcomes that the grant has brought, by step. */
    private readonly results: ReadonlyMap<string, WireOutcome>,
    readonly trace: TraceContext | undefined,
  ) {}

  async send(write: Action): Promise<Answered> {
    const lane = this.#lane(write.step);
    if (write.what === 'replay') return this.#replay(lane);
    if (write.what === 'claim') return this.#claim(lane, write);
    // The caller need not wait out an outage, because a worker goes on after it.
    const { timeoutMs, reportTimeoutMs } = this.host.transport;
    const answer = await this.report(write).send({ owner: true, timeoutMs: Math.min(timeoutMs, reportTimeoutMs) });
    if (write.step !== CALL || write.what !== 'suspend') return ['ok'];
    this.state = answer as CallState;
    return [this.state.state === 'absent' ? 'freed' : 'ok'];
  }

  report(write: Action): Report {
    const lane = this.#lane(write.step);
    const method = write.what as Report['method'];
    const { record, grant, outcome } = lane;
    let bytes = 0;
    for (const id of write.reads ?? []) bytes += this.#lane(id).outcome?.body.length ?? 0;
    if (method !== 'complete') {
      const body = this.#carrying(this.#failure(lane, write), write);
      const send = (call: Call) => this.host.transport.call(method, body, { ...call, trace: this.trace });
      return { method, status: method, record, fence: grant.fence, bytes, send };
    }
    bytes += outcome?.body.length ?? 0;
    const send = (call: Call) => this.#complete(lane, write, { ...call, trace: this.trace });
    return { method, status: String(outcome?.status), record, fence: grant.fence, bytes, send };
  }

  async #complete(lane: Lane, write: Action, call: Call): Promise<unknown> {
    const { transport } = this.host;
    const outcome = lane.outcome as Outcome;
    const body = this.#carrying(resultOf(lane), write);
    if (write.ending === 'checked') body.checked = true;
    if (write.step === CALL) Object.assign(body, this.labels.unsent(true));
    try {
      return await sendComplete(transport, body, lane, call);
    } catch (error) {
      // If a write with two results is too large, the protocol sends each alone.
      if (write.after || !hasCode(error, ...UNSTORABLE) || !isStored(outcome)) throw error;
      transport.logger.warn(`semel: ${lane.record.operation} has finished without its result: ${messageOf(error)}`);
      lane.outcome = notStored(isDeclined(outcome) ? outcome.status : NO_RESULT_STATUS, outcome.headers);
      return this.#complete(lane, write, call);
    }
  }

  /** The body of a release or a suspend. */
  #failure(lane: Lane, { step, what, ending }: Action): Body {
    const body: Body = { record: lane.record, fence: lane.grant.fence };
    const error = lane.failure?.error;
    const unfailed = lane.claim.step_of?.each ? 'the step has paused between two items' : 'the step was never started';
    const why = lane.failure ? failureReason(this.host.transport, error) : unfailed;
    if (ending === 'checked') {
      Object.assign(body, { checked: true, evidence: "the step's check has found no effect" });
      lane.claim.attempt_id = randomUUID(); // It is claimed anew.
    } else if (ending === 'needs_person') {
      Object.assign(body, { needs_person: true, reason: toNote(messageOf(lane.needsPerson)) });
    } else if (what === 'release') {
      body.evidence = toNote(error instanceof NoEffectError ? error.evidence : why).trim() || why;
      body.fenced = lane.isFenced || undefined;
    } else {
      Object.assign(body, { reason: toNote(step === CALL ? this.reason : why), in_flight: true, ended: true });
    }
    if (step === CALL) Object.assign(body, { ending }, this.labels.unsent());
    else if (lane.later) body.later_ms = lane.later.retryAfterMs;
    else if (error instanceof NoEffectError) body.retry_after_ms = error.retryAfterMs;
    if (step === CALL && (ending ?? 'keep') === 'keep') body.retry_after_ms = this.#unreportedPauseMs();
    if (ending === 'wait') body.data = [...this.lanes.values()].find(({ later }) => later?.json)?.later?.json;
    return body;
  }

  /** Takes a turn, as a claim does. Otherwise the result would overtake code that ran before it in the first attempt. */
  async #replay(lane: Lane): Promise<Answered> {
    await nextTurn();
    return replayed(lane, { outcome: this.results.get(lane.id), not_stored: false });
  }

  async #claim(lane: Lane, write: Action): Promise<Answered> {
    const { transport } = this.host;
    const labels = this.labels.unsent();
    const body = this.#carrying(
      labels ? { ...lane.claim, step_of: { ...lane.claim.step_of, ...labels } } : { ...lane.claim },
      write,
    );
    lane.failure = lane.later && { error: lane.later };
    let answer: ClaimAnswer;
    do {
      answer = await sendClaim(transport, body as ClaimCommand, { trace: this.trace });
      lane.record = answer.record ?? lane.record;
    } while (
      answer.answer === 'indeterminate' &&
      !OFF_PATH.includes(answer.held ?? '') &&
      (await lane.settle?.(lane.record))
    );
    if (answer.answer === 'new') {
      lane.grant = answer;
      if (lane.needsPerson) lane.failure = { error: lane.needsPerson };
      if (labels) this.labels.noteSent(labels);
      return ['ok', answer.lease_ms];
    }
    if (answer.answer === 'completed') return replayed(lane, answer);
    lane.failure = { error: claimError(answer) };
    if (answer.answer === 'in_progress') return ['in_progress', answer.retry_after_ms];
    if (answer.answer !== 'indeterminate') throw lane.failure.error;
    lane.count('indeterminate');
    return [answer.held === 'diverged' || answer.held === 'stopped' ? 'refused' : 'held'];
  }

  #carrying(body: Body, { after, reads, reached }: Action): Body {
    if (after) body.after = resultOf(this.#lane(after));
    if (reached?.length) body.reached = reached.map((id) => this.#lane(id).record);
    if (!reads?.length) return body;
    body.reads = reads.map((id) => {
      const { record, claim, outcome, later } = this.#lane(id);
      return { record, fingerprints: claim.fingerprints, ...(later ? { later_ms: later.retryAfterMs } : { outcome }) };
    });
    return body;
  }

  /** The longest pause that a read has asked for. Without a claim, it has no report of its own. */
  #unreportedPauseMs(): number | undefined {
    const errors = [...this.lanes.values()].map(({ grant, failure }) => (grant ? undefined : failure?.error));
    return Math.max(...errors.map((error) => (error instanceof NoEffectError && error.retryAfterMs) || 0)) || undefined;
  }

  #lane(id: string): Lane {
    return this.lanes.get(id) as Lane;
  }
}

function replayed(lane: Lane, answer: Parameters<typeof replayedOutcome>[0]): Answered {
  lane.outcome = replayedOutcome(answer);
  lane.count('replayed');
  return [isDeclined(lane.outcome) ? 'refusal' : 'result'];
}

function resultOf({ record, grant, outcome, receiptFence }: Lane): Body {
  return { record, fence: grant.fence, outcome, receipt_fence: receiptFence };
}
