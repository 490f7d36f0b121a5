import { lostToCancel } from '../transport/key-status.js';
import type { CallOptions } from '../transport/options.js';
import { isTemporary, type Owner, type Report } from '../transport/reports.js';
import type { Call, Transport } from '../transport/transport.js';
import { shareClasses } from '../values/copies.js';
import { ExpiredError, hasCode, LeaseLostError, messageOf, provesNoEffect, UnrecordedError } from '../values/errors.js';
import { addLabel, BEHIND_PROXY } from '../values/labels.js';
import { OUTCOME_BYTES_MAX, toNote } from '../values/limits.js';
import { fromValue, notStored, type Outcome, UNSTORABLE } from '../values/outcome.js';
import { downstreamUuid } from '../values/recovery.js';
import type { OnFailure, RecordId, WireCheckpoint } from '../values/wire.js';
import { NOT_STARTED } from './claiming.js';
import type { Clock } from './driver.js';
import { type Delivery, PlainAttempt } from './plain.js';
import { CALL, type PlainEnding } from './protocol.js';
import { failureReason, failureReport, type Held, sendComplete, sendRenewal } from './requests.js';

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
  readonly #held: Held;
  readonly #attempt: PlainAttempt;
  readonly #cancel: AbortSignal | undefined;
  readonly #trace: CallOptions['trace'];
  readonly #owner: Owner;
  #untrack: (() => void) | undefined;
  #signal: AbortSignal | undefined;
  #labels: Map<string, string> | undefined;
  #decided = false;
  #hasReceipt = false;
  #gaveUp: 'released' | 'suspended' | undefined;
  #recorded: Outcome | undefined;

  /** @internal Takes a grant to the point where its effect may start. If that fails, it is released in the background. */
  static async enter(transport: Transport, held: Held, clock: Clock, options: CallOptions): Promise<Claim> {
    const claim = new Claim(transport, held, clock, options);
    try {
      await claim.#attempt.enter(options.signal);
    } catch (error) {
      if (await lostToCancel(transport, held.record, error)) {
        claim.#attempt.stop();
        throw new ExpiredError('cancelled');
      }
      await claim.#attempt.report('unstarted', { report: claim.#givingUp(NOT_STARTED), limit: undefined });
      throw error;
    }
    claim.#untrack = transport.reports.track(claim.#owner);
    return claim;
  }

  private constructor(transport: Transport, held: Held, clock: Clock, { signal, timeoutMs, trace }: CallOptions) {
    const { record, grant } = held;
    const { fence, checkpoint, lease_ms } = grant;
    this.record = record;
    this.fence = fence;
    this.attempt = grant.attempt;
    this.onFailure = grant.on_failure;
    this.recovering = grant.recovering === true;
    this.downstreamKey = grant.downstream_key;
    this.lastCheckpoint = decodeCheckpoint(checkpoint);
    this.#transport = transport;
    this.#held = held;
    this.#cancel = signal;
    this.#trace = trace;
    this.#owner = { record, fence };
    const call = { signal, timeoutMs, trace, owner: true };
    const begin = async () => (await transport.call<typeof grant>('begin', { record, fence, lease_ms }, call)).lease_ms;
    const requests = {
      begin: held.claim.staged || grant.phase === 'staged' ? begin : undefined,
      renew: (renewal: Call) => sendRenewal(transport, held, { ...renewal, trace }),
    };
    this.#attempt = new PlainAttempt(transport, clock, lease_ms, requests, grant.nested);
  }

  /** Aborts when the lease is lost or the call is cancelled. Pass it to `fetch` and other clients. */
  get signal(): AbortSignal {
    this.#signal ??= this.#cancel ? AbortSignal.any([this.#cancel, this.#attempt.signal]) : this.#attempt.signal;
    return this.#signal;
  }

  /** @internal Whether `complete` or `release` was called. */
  get decided(): boolean {
    return this.#decided;
  }

  /** @internal Whether a proxy in front owns the key. It renews the lease and reports the outcome. */
  get nested(): boolean {
    return this.#held.grant.nested === true;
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

  /** @internal See `Driver.confirm`. */
  async confirm(): Promise<void> {
    if (this.#attempt.isOver) throw new LeaseLostError();
    await this.#attempt.confirm(CALL);
  }

  /** Throws `LeaseLostError` if it is too late to start an effect. In a long handler, call it before each one. */
  check(): void {
    if (this.#attempt.isOver || !this.#attempt.isLive(CALL)) throw new LeaseLostError();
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
    await this.#attempt.inOrder(() => this.#call('checkpoint', params, { owner: true, trace: this.#trace }));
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
    const { record, fence } = this;
    const complete = (call: Call): Promise<unknown> =>
      sendComplete(this.#transport, { record, fence, outcome: stored, labels }, this.#held, {
        ...call,
        trace: this.#trace,
      });
    const send = (call: Call): Promise<unknown> =>
      complete(call).catch((error) => {
        if (!hasCode(error, ...UNSTORABLE)) throw error;
        stored = omitResult(error);
        return complete(call);
      });
    const bytes = (outcome?.body.length ?? 0) + JSON.stringify([stored.headers, labels]).length;
    const status = String(stored.status);
    try {
      await this.#report('result', status, (method) => ({ method, status, record, fence, bytes, send }));
    } catch (error) {
      throw new UnrecordedError(outcome ?? notStored(), error);
    }
    this.#recorded = outcome;
    return outcome;
  }

  /**
   * Frees the key. `evidence` says how you know that nothing happened and that nothing still can. If the claim is
   * `recovering`, the key stays indeterminate, and only the same request can run again.
   */
  async release(evidence: string): Promise<void> {
    this.#decided = true;
    this.#gaveUp = 'released';
    await this.#report('no_effect', 'release', this.#givingUp(evidence));
  }

  /**
   * Makes the key indeterminate. Set `ended` if your own work has stopped, so that `onFailure: 'retry'` need not wait
   * for it. Never throws: if the store is down, the call is repeated in the background.
   */
  suspend(reason: string, { ended = false }: { ended?: boolean } = {}): Promise<void> {
    return this.#suspend('unknown', reason, ended);
  }

  /** @internal Reports what a handler threw. */
  async fail(error: unknown, { ended }: { ended: boolean }): Promise<void> {
    if (this.#decided) return;
    if (provesNoEffect(error)) return this.release(error.evidence);
    return this.#suspend('error', failureReason(this.#transport, error), ended && !this.signal.aborted);
  }

  /** @internal A handler that was told to stop may have ended without waiting for its work. */
  failBecause(reason: string, ended: boolean): Promise<void> {
    return this.#suspend('unknown', reason, ended && !this.signal.aborted);
  }

  async #suspend(ending: PlainEnding, reason: string, ended: boolean): Promise<void> {
    this.#gaveUp = 'suspended';
    this.#attempt.revoke();
    const timeoutMs = Math.min(this.#transport.timeoutMs, this.#transport.reportTimeoutMs);
    await this.#report(ending, 'suspend', this.#givingUp(reason, ended), timeoutMs).catch(() => {
      // A refusal is logged, and the lease lapses.
    });
  }

  /** The report of an attempt without a result. The protocol chooses between a release and a suspend. */
  #givingUp(note: string, ended = false): (method: Report['method']) => Report {
    return (method) => {
      const params = method === 'release' ? { evidence: toNote(note) } : failureReport(note, ended);
      const send = (call: Call) => this.#call(method, params, { ...call, trace: this.#trace });
      return { method, status: method, record: this.record, fence: this.fence, send };
    };
  }

  async #report(
    ending: PlainEnding,
    status: string,
    report: Delivery['report'],
    timeoutMs = this.#transport.reportTimeoutMs,
  ): Promise<void> {
    const untrack = this.#transport.reports.track({ record: this.record, fence: this.fence, status, unattended: true });
    this.#untrack?.();
    const limit = this.#hasReceipt ? { onceMs: Math.min(SINGLE_TRY_MS, timeoutMs) } : { timeoutMs };
    try {
      await this.#attempt.report(ending, { report, limit });
    } catch (error) {
      if (!this.#hasReceipt || !isTemporary(error)) throw error;
    } finally {
      untrack();
    }
  }

  #call(method: string, params: object, call: Call): Promise<unknown> {
    return this.#transport.call(method, { record: this.record, fence: this.fence, ...params }, call);
  }

  #warn(what: string, error: unknown): void {
    this.#transport.logger.warn(`semel: ${this.record.operation} (fence ${this.fence}) ${what}: ${messageOf(error)}`);
  }
}

shareClasses({ Claim });
