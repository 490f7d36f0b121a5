import type { CallOptions } from '../transport/options.js';
import { isTemporary, type Owner, type Report } from '../transport/reports.js';
import { type Call, type Transport, withTrace } from '../transport/transport.js';
import { shareClasses } from '../values/copies.js';
import { hasCode, messageOf, provesNoEffect, UnrecordedError } from '../values/errors.js';
import { addLabel, BEHIND_PROXY } from '../values/labels.js';
import { OUTCOME_BYTES_MAX, toNote } from '../values/limits.js';
import { merge } from '../values/merge.js';
import { fromValue, notStored, type Outcome, UNSTORABLE } from '../values/outcome.js';
import { downstreamUuid } from '../values/recovery.js';
import type { Grant, OnFailure, RecordId, WireCheckpoint } from '../values/wire.js';
import { sendComplete } from './completion.js';
import { failureReason, failureReport, releaseReport } from './failures.js';
import { type Instant, Lease, now } from './lease.js';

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
  #hasReceipt = false;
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

  /** @internal Whether `complete` or `release` was called. */
  get decided(): boolean {
    return this.#decided;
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
   * background, and throw only if the store refuses them.
   */
  relyOnReceipt(): void {
    this.#hasReceipt = true;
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
   * Adds a label that is stored with the outcome, so that `semel find VALUE` finds the request. It never throws: the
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
   * serializable still completes the key, and replays throw `NotStoredError`.
   *
   * @returns The serialized result, if it could be serialized.
   */
  async complete(result: unknown): Promise<Outcome | undefined> {
    this.#decided = true;
    let outcome: Outcome | undefined;
    let stored: Outcome;
    const omitResult = (error: unknown): Outcome => {
      this.#warn('completed, but its result cannot be replayed', error);
      return notStored(outcome?.status, outcome?.headers);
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
    await this.#record({ method: 'complete', status: String(stored.status), bytes, send }, outcome);
    return outcome;
  }

  async #record(report: Omit<Report, 'record' | 'fence'>, outcome: Outcome | undefined): Promise<void> {
    try {
      await this.#report(report);
      this.#recorded = outcome;
    } catch (error) {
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
    this.#decided = true;
    this.#gaveUp = 'released';
    this.#lease.stop();
    await this.#report({
      method: 'release',
      send: (call) => this.#call('release', { evidence: toNote(evidence) }, call),
    });
  }

  /**
   * Makes the key indeterminate. Set `ended` if your own work has stopped, so that `onFailure: 'retry'` need not wait
   * for it. Never throws: if the store is down, the call is repeated in the background.
   */
  async suspend(reason: string, { ended = false }: { ended?: boolean } = {}): Promise<void> {
    this.#gaveUp = 'suspended';
    this.#lease.revoke();
    const params = failureReport(reason, ended);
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
    await this.#report(releaseReport(this.#transport, this.record, this.fence, error.evidence));
  }

  /** @internal A handler that was told to stop may have ended without waiting for its work. */
  failBecause(reason: string, ended: boolean): Promise<void> {
    return this.suspend(reason, { ended: ended && !this.signal.aborted });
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
      if (!this.nested) await this.#inOrder(() => reports.submit(report, limit));
    } catch (error) {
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
