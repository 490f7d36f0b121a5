import * as rules from '../contract/rules.js';
import type { Steps } from '../steps/steps.js';
import { sendComplete } from '../transport/completion.js';
import { failureReason, failureReport, releaseReport } from '../transport/failures.js';
import { lostToCancel } from '../transport/key-status.js';
import type { CallOptions } from '../transport/options.js';
import { isTemporary, type Owner, type Report } from '../transport/reports.js';
import { type Call, type Transport, withTrace } from '../transport/transport.js';
import { shareClasses } from '../values/copies.js';
import {
  ConfigurationError,
  ExpiredError,
  hasCode,
  IndeterminateError,
  messageOf,
  provesNoEffect,
  UnrecordedError,
} from '../values/errors.js';
import { addLabel, BEHIND_PROXY } from '../values/labels.js';
import { OUTCOME_BYTES_MAX, toNote } from '../values/limits.js';
import { merge } from '../values/merge.js';
import { fromValue, NO_RESULT_STATUS, notStored, Outcome, UNSTORABLE } from '../values/outcome.js';
import { downstreamUuid } from '../values/recovery.js';
import type { Grant, OnFailure, RecordId, WireCheckpoint } from '../values/wire.js';
import type { Completions } from './completions.js';
import { type Instant, Lease, now } from './lease.js';
import type { RequestSteps } from './steps.js';

/** The time limit of the one try that a caller waits for, if its database already has the answer. */
const SINGLE_TRY_MS = 2000;

export interface Checkpoint {
  name: string;
  data: Buffer;
}

export function decodeCheckpoint(wire: WireCheckpoint | null): Checkpoint | undefined {
  return wire ? { name: wire.name, data: Buffer.from(wire.data, 'base64') } : undefined;
}

/** Ownership of a key. Its lease is renewed until `complete`, `release` or `suspend` is called. */
export class Claim {
  readonly record: RecordId;
  /** The fencing token, in decimal: greater than that of every earlier owner. */
  readonly fence: string;
  /** 1 for the first attempt. */
  readonly attempt: number;
  /** The recovery method that the call or the policy declared, if any. */
  readonly onFailure: OnFailure | undefined;
  /** Whether an earlier attempt may have taken effect. Known only if `onFailure` is set. */
  readonly recovering: boolean;
  /** An idempotency key for the services that you call. It is the same in every attempt. */
  readonly downstreamKey: string;
  /** The last checkpoint of an earlier attempt. */
  readonly lastCheckpoint: Checkpoint | undefined;
  /** @internal The name of a required step that is held because a restore may have lost an attempt at it. */
  heldStep: string | undefined;
  /** @internal Whether a refusal was recorded although one step has failed and another may have acted. */
  isPartial = false;
  readonly #transport: Transport;
  readonly #grant: Grant;
  readonly #lease: Lease;
  readonly #cancel: AbortSignal | undefined;
  readonly #trace: CallOptions['trace'];
  readonly #owner: Owner;
  #untrack: (() => void) | undefined;
  #signal: AbortSignal | undefined;
  #queue: Promise<unknown> | undefined;
  #labels: Map<string, string> | undefined;
  #decided = false;
  #cancelled = false;
  #hasReceipt = false;
  #receiptFence: string | undefined;
  #omittedResult: Outcome | undefined;
  #sentLabels: Record<string, string> | undefined;
  #steps: RequestSteps | undefined;
  /** Set for a step that need not wait for its own completion. */
  #completions: Completions | undefined;
  #gaveUp: 'released' | 'suspended' | undefined;
  #recorded: Outcome | undefined;

  /** @internal Takes a staged claim to the point where its effect may start. */
  static async begin(transport: Transport, record: RecordId, grant: Grant, options: CallOptions): Promise<Claim> {
    const { signal, timeoutMs, trace } = options;
    const sentAt = now();
    // Restart the lease: a claim that waited has used up an unknown part of it.
    const params = { record, fence: grant.fence, lease_ms: grant.lease_ms };
    const { lease_ms } = await transport.call<{ lease_ms: number }>('begin', params, {
      signal,
      timeoutMs,
      trace,
      owner: true,
    });
    return Claim.start(transport, record, merge(grant, { lease_ms }), sentAt, options);
  }

  /** @internal Takes over a claim that has begun. Its lease counts from `sentAt`. */
  static async start(
    transport: Transport,
    record: RecordId,
    grant: Grant,
    sentAt: Instant,
    { signal, trace }: CallOptions,
  ): Promise<Claim> {
    const claim = new Claim(transport, record, grant, sentAt, { signal, trace });
    if (!grant.nested) await claim.#lease.start();
    if (signal?.aborted) claim.#lease.stop();
    signal?.throwIfAborted();
    claim.#untrack = transport.reports.track(claim.#owner);
    return claim;
  }

  private constructor(
    transport: Transport,
    record: RecordId,
    grant: Grant,
    sentAt: Instant,
    { signal, trace }: CallOptions,
  ) {
    const { fence, checkpoint } = grant;
    this.record = record;
    this.fence = fence;
    this.attempt = grant.attempt;
    this.onFailure = grant.on_failure;
    this.recovering = grant.recovering === true;
    this.downstreamKey = grant.downstream_key;
    this.lastCheckpoint = decodeCheckpoint(checkpoint);
    this.#transport = transport;
    this.#grant = grant;
    this.#cancel = signal;
    this.#trace = trace;
    this.#owner = { record, fence };
    this.#lease = new Lease(sentAt, grant.nested ? Number.POSITIVE_INFINITY : grant.lease_ms, async (call) => {
      return (await transport.call<{ lease_ms: number }>('renew', { record, fence }, withTrace(call, trace))).lease_ms;
    });
  }

  /** Aborts when the lease is lost or the call is cancelled. Pass it to `fetch` and other clients. */
  get signal(): AbortSignal {
    this.#signal ??= this.#cancel ? AbortSignal.any([this.#cancel, this.#lease.signal]) : this.#lease.signal;
    return this.#signal;
  }

  /** The steps of a request that was claimed with `steps: true`. Throws for any other. */
  get steps(): Steps {
    if (this.#steps) return this.#steps;
    throw new ConfigurationError('This request has no steps. Set steps: true on its call or route.');
  }

  /** @internal */
  attach(steps: RequestSteps): void {
    this.#steps = steps;
  }

  /** @internal Holds a required step back until the earlier ones are recorded, and releases it if they are not. */
  async follow(completions: Completions): Promise<void> {
    try {
      await completions.recorded();
      this.#cancel?.throwIfAborted();
      this.check();
    } catch (error) {
      // If the release fails, it is repeated in the background.
      await this.release('the step was never started').catch(() => {});
      throw error;
    }
    if (this.onFailure === 'receipt' || this.onFailure === 'resend') this.#completions = completions;
  }

  /** @internal What `complete` has recorded in place of a result that it could not store. */
  get omittedResult(): Outcome | undefined {
    return this.#omittedResult;
  }

  /** @internal Whether a step may have taken effect. */
  get hasActed(): boolean {
    return this.#steps?.progress.hasActed === true;
  }

  /** @internal The labels for a step's claim or a `suspend`: those that the store does not have yet. */
  get earlyLabels(): Record<string, string> | undefined {
    if (!this.#labels) return undefined;
    const unsent = [...this.#labels].filter(([name, value]) => this.#sentLabels?.[name] !== value);
    return this.#grant.steps && unsent.length > 0 ? Object.fromEntries(unsent) : undefined;
  }

  /** @internal */
  noteSentLabels(labels: Record<string, string> | undefined): void {
    if (labels) this.#sentLabels = { ...this.#sentLabels, ...labels };
  }

  /** @internal Whether `complete` or `release` was called. */
  get decided(): boolean {
    return this.#decided;
  }

  /** @internal Whether the key is known to have been cancelled before the first step. */
  get cancelled(): boolean {
    return this.#cancelled;
  }

  /** @internal Throws `ExpiredError` if a cancellation is why the store has refused a call with `error`. */
  async throwIfCancelled(error?: unknown): Promise<void> {
    if (!this.#steps || this.#steps.progress.hasStarted) return;
    if (!this.#cancelled && !(await lostToCancel(this.#transport, this.record, error))) return;
    this.#cancelled = true;
    this.#untrack?.();
    const cancelled = new ExpiredError('cancelled');
    this.#lease.revoke(cancelled);
    throw cancelled;
  }

  /** @internal Whether a proxy in front owns the key. It renews the lease and reports the outcome. */
  get nested(): boolean {
    return this.#grant.nested === true;
  }

  /** @internal Which of `release` and `suspend` was called last. */
  get gaveUp(): 'released' | 'suspended' | undefined {
    return this.#gaveUp;
  }

  /** @internal What `complete` has recorded. */
  get recorded(): Outcome | undefined {
    return this.#recorded;
  }

  /** `downstreamKey` as a UUID. If the handler makes several calls, name a `step` for each. */
  downstreamUuid(step?: string): string {
    return downstreamUuid(this.downstreamKey, step);
  }

  /** @internal No caller awaits this claim any more, so `flush` has to. */
  detach(): void {
    this.#owner.unattended = true;
  }

  /**
   * @internal A retry could learn the result from a receipt. So `complete` and `release` try once, leave the rest to the
   * background, and throw only if the store refuses them. This never applies to a request with steps.
   */
  relyOnReceipt(): void {
    this.#hasReceipt = !this.#steps;
  }

  /** @internal Takes the fence of the attempt that committed this step's receipt, for `complete` to report. */
  noteReceiptFence(fence: string | undefined): void {
    if (!this.#grant.wants_receipt_fence) return;
    this.#receiptFence = fence;
    // An earlier attempt's receipt may prove that a restore has lost later steps, so their claims must wait for it.
    if (fence !== this.fence) this.#completions = undefined;
  }

  /** @internal Repeats the claim of a request that may have lost steps, to learn whether it has turned out to be new. */
  async refreshMethod(): Promise<void> {
    if (this.onFailure !== 'resend') return;
    await this.#steps?.completions.answered();
    // The claim would then start another attempt.
    if (this.#decided || this.#gaveUp || !this.#lease.isLive) return;
    const call = { signal: this.#cancel, trace: this.#trace, forClaim: true };
    const answer = await this.#transport.call<Grant>('claim', { ...this.#grant.claim }, call).catch(() => undefined);
    if (answer?.fence === this.fence) Object.assign(this, { onFailure: answer.on_failure });
  }

  /** @internal See `Lease.confirm`. */
  confirm(): Promise<void> {
    return this.#lease.confirm();
  }

  /** Throws `LeaseLostError` if it is too late to start an effect. In a long handler, call it before each one. */
  check(): void {
    this.#lease.check();
  }

  /**
   * Adds a label that is stored with the next step or the outcome, so that `semel find VALUE` finds the request. It never throws: the
   * value becomes text of at most 256 bytes, and an empty label or a 17th is logged and left out. So is any label
   * behind `semel proxy`, which records the outcome.
   */
  label(name: string, value: unknown): void {
    this.#labels ??= new Map();
    if (this.nested) {
      this.#warn('goes on without a label', BEHIND_PROXY);
    } else if (this.#decided || !addLabel(this.#labels, name, value)) {
      this.#warn('goes on without a label', 'it is empty, one too many, or comes after the outcome');
    }
  }

  /** Saves a recovery point for a resolver or a later attempt. */
  async checkpoint(name: string, data: string | Uint8Array = ''): Promise<void> {
    const params = { name, data: Buffer.from(data).toString('base64') };
    await this.#inOrder(() => this.#call('checkpoint', params, { owner: true, trace: this.#trace }));
  }

  /**
   * Durably records a JSON value or an `Outcome`, or throws `UnrecordedError`. A result that is too large or not
   * serializable still completes the key, and replays throw `NotStoredError`. If a required step is open or was skipped,
   * it records nothing and throws `IndeterminateError`.
   *
   * @returns The serialized result, if it could be serialized.
   */
  async complete(result: unknown): Promise<Outcome | undefined> {
    this.#decided = true;
    if (this.#steps) {
      const { progress, completions } = this.#steps;
      await progress.claimed();
      await completions.answered();
      await this.throwIfCancelled();
      if (completions.failure) return this.#leaveUnfinished(rules.STEP_OPEN);
      const obstacle = progress.obstacle(result instanceof Outcome ? result.status : 200);
      if (obstacle) return this.#leaveUnfinished(obstacle);
    }
    const failedStep = this.#steps?.progress.failedAfterEffect;
    if (failedStep) {
      this.#labels ??= new Map();
      addLabel(this.#labels, 'failed_step', failedStep);
    }
    let outcome: Outcome | undefined;
    let stored: Outcome;
    const omitResult = (error: unknown): Outcome => {
      this.#warn('completed, but its result cannot be replayed', error);
      const isStep = this.#grant.claim && 'step_of' in this.#grant.claim;
      this.#omittedResult = notStored(
        isStep && outcome?.status === 200 ? NO_RESULT_STATUS : outcome?.status,
        outcome?.headers,
      );
      return this.#omittedResult;
    };
    try {
      outcome = fromValue(result);
      stored = outcome.body.length > OUTCOME_BYTES_MAX ? omitResult('the result is too large') : outcome;
    } catch (error) {
      stored = omitResult(error);
    }
    const labels = this.#labels?.size ? Object.fromEntries(this.#labels) : undefined;
    const command = () => ({
      record: this.record,
      fence: this.fence,
      outcome: stored,
      labels,
      receipt_fence: this.#receiptFence,
    });
    const complete = (call: Call): Promise<unknown> => sendComplete(this.#transport, command(), this.#grant, call);
    const send = (call: Call): Promise<unknown> =>
      complete(call).catch((error) => {
        if (!hasCode(error, ...UNSTORABLE)) throw error;
        stored = omitResult(error);
        return complete(call);
      });
    const bytes =
      (outcome?.body.length ?? 0) +
      JSON.stringify(stored.headers).length +
      (labels ? JSON.stringify(labels).length : 0);
    const record = () => this.#record({ method: 'complete', status: String(stored.status), bytes, send }, outcome);
    // After a lapse, the store refuses the next claim until it has this result.
    await (this.#completions && this.#lease.isLive ? this.#completions.start(record) : record());
    this.isPartial = failedStep !== undefined;
    if (failedStep)
      this.#warn('was refused although a step may have taken effect', `its step "${failedStep}" has failed`);
    return outcome;
  }

  async #record(report: Omit<Report, 'record' | 'fence'>, outcome: Outcome | undefined): Promise<void> {
    try {
      await this.#report(report);
      this.#recorded = outcome;
    } catch (error) {
      if (this.#cancelled) throw error;
      if (this.#steps && hasCode(error, 'wrong_state')) return await this.#leaveUnfinished(rules.STEP_OPEN);
      throw new UnrecordedError(outcome ?? notStored(), error);
    } finally {
      this.#lease.stop();
    }
  }

  /**
   * Frees the key. `evidence` says how you know that nothing happened and that nothing still can. If the claim is
   * `recovering`, the key stays indeterminate, and only the same request can run again.
   */
  async release(evidence: string): Promise<void> {
    await this.#release(evidence);
  }

  /** @internal Frees a transaction step even if it is `recovering`: it has no receipt, and a fence row has committed. */
  releaseFenced(evidence: string): Promise<void> {
    return this.#release(evidence, true);
  }

  async #release(evidence: string, fenced?: true): Promise<void> {
    this.#decided = true;
    this.#gaveUp = 'released';
    this.#lease.stop();
    await this.#report({
      method: 'release',
      send: (call) => this.#call('release', { evidence: toNote(evidence), fenced }, call),
    });
  }

  /**
   * Makes the key indeterminate. Set `ended` if your own work has stopped, so that `onFailure: 'retry'` need not wait
   * for it. Never throws: if the store is down, the call is repeated in the background.
   */
  async suspend(reason: string, { ended = false }: { ended?: boolean } = {}): Promise<void> {
    this.#gaveUp = 'suspended';
    this.#lease.revoke();
    const params = { ...failureReport(reason, ended), labels: this.earlyLabels };
    const send = (call: Call) => this.#call('suspend', params, call);
    const timeoutMs = Math.min(this.#transport.timeoutMs, this.#transport.reportTimeoutMs);
    await this.#report({ method: 'suspend', send }, timeoutMs).catch(() => {
      // A refusal is logged, and the lease lapses.
    });
  }

  /** @internal Reports what a handler threw. */
  async fail(error: unknown, { ended }: { ended: boolean }): Promise<void> {
    if (this.#decided) return;
    if (!provesNoEffect(error)) return this.failBecause(failureReason(this.#transport, error), ended);
    this.#decided = true;
    this.#gaveUp = 'released';
    this.#lease.stop();
    await this.#report(releaseReport(this.#transport, this.record, this.#grant, error.evidence));
  }

  /** @internal A handler that was told to stop may have ended without waiting for its work. */
  failBecause(reason: string, ended: boolean): Promise<void> {
    return this.suspend(reason, { ended: ended && !this.signal.aborted });
  }

  /** Ends an attempt whose outcome would not cover all of the request's steps. */
  async #leaveUnfinished(reason: string): Promise<never> {
    await this.suspend(reason, { ended: true });
    await this.throwIfCancelled();
    throw new IndeterminateError(reason, { mayRunAgain: true, retryAfterMs: rules.DEFAULT_RETRY_AFTER_MS });
  }

  async #report(
    { method, status = method, bytes, send }: Omit<Report, 'record' | 'fence'>,
    timeoutMs = this.#transport.reportTimeoutMs,
  ): Promise<void> {
    const { reports } = this.#transport;
    const traced = (call: Call): Promise<unknown> => send(withTrace(call, this.#trace));
    const report = { record: this.record, fence: this.fence, method, status, bytes, send: traced, unattended: true };
    const untrack = reports.track(report);
    this.#untrack?.();
    const limit = this.#hasReceipt ? { onceMs: Math.min(SINGLE_TRY_MS, timeoutMs) } : { timeoutMs };
    try {
      if (this.#steps) await this.#steps.completions.answered();
      if (!this.nested && !this.#cancelled) await this.#inOrder(() => reports.submit(report, limit));
    } catch (error) {
      await this.throwIfCancelled(error);
      if (!this.#hasReceipt || !isTemporary(error)) throw error;
    } finally {
      untrack();
    }
  }

  #call(method: string, params: object, call: Call): Promise<unknown> {
    return this.#transport.call(method, { record: this.record, fence: this.fence, ...params }, call);
  }

  /** Sends commands one at a time, so that a retry never overtakes a later command. */
  #inOrder(send: () => Promise<unknown>): Promise<unknown> {
    this.#queue = this.#queue?.then(send, send) ?? send();
    return this.#queue;
  }

  #warn(what: string, error: unknown): void {
    this.#transport.logger.warn(`semel: ${this.record.operation} (fence ${this.fence}) ${what}: ${messageOf(error)}`);
  }
}

shareClasses({ Claim });
