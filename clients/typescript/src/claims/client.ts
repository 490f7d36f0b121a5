import { randomUUID } from 'node:crypto';
import { checkNames } from '../contract/durable-names.js';
import { toCreatedAt } from '../contract/first-sent.js';
import { withClaim } from '../transport/completion.js';
import {
  askKey,
  type CancelParams,
  cancelCommand,
  type KeyStatus,
  keyCommand,
  lostToCancel,
  type StatusParams,
} from '../transport/key-status.js';
import { type CallOptions, env, type SemelOptions } from '../transport/options.js';
import { Records } from '../transport/records.js';
import type { Entered } from '../transport/telemetry.js';
import { type Call, Transport } from '../transport/transport.js';
import { withdraw } from '../transport/withdrawal.js';
import {
  ConfigurationError,
  DeclinedError,
  ExpiredError,
  needsServerUpgrade,
  PendingError,
  SemelError,
  unsupported,
} from '../values/errors.js';
import { Fingerprint } from '../values/fingerprint.js';
import { keptJson } from '../values/kept-request.js';
import { checkRange } from '../values/limits.js';
import { merge } from '../values/merge.js';
import { checkStored, fromValue, isDeclined, type Jsonified, notStored, type Outcome } from '../values/outcome.js';
import { checkRecovery, checkService, type RecoveryOptions } from '../values/recovery.js';
import { formerIdentities, forOlderServer, type RenameOptions } from '../values/rename.js';
import { throwIfDeclined } from '../values/step-results.js';
import type {
  ClaimAnswer,
  ClaimCommand,
  NoGrant,
  OnFailure,
  RecordId,
  StepOf,
  WireFingerprint,
} from '../values/wire.js';
import { claimError, replayedOutcome } from './answers.js';
import { Claim } from './claim.js';
import type { Completions } from './completions.js';
import type { Attempt } from './durable-attempt.js';
import { type Durable, DurableFunction } from './durable-function.js';
import { Worker } from './durable-worker.js';
import { type Finisher, type FinishOptions, finish } from './finishing.js';
import { now } from './lease.js';
import { type Effect, Steps } from './steps.js';

const PROXY_IN_FRONT = 'A route with steps must not be handled by the proxy as well. Exempt it there.';

/** Settings that default to the operation's policy on the server. */
export interface Windows {
  /** How long the key stays owned after this process dies. */
  leaseMs?: number;
  /** How long the result is replayed. */
  replaySeconds?: number;
  /** How long the key cannot run again. */
  evidenceSeconds?: number;
}

export interface RunParams extends RecordId, Windows, RecoveryOptions, RenameOptions, CallOptions {
  /**
   * The data that tells a retry from a different request, or `null` if the key alone counts. Without `keepRequest`, only
   * its digest is sent. Data that JSON would lose, such as private fields, is refused unless `toJSON()` covers it.
   *
   * A class may gain a field whose declared default is `null`, `false`, `0`, `''`, `[]` or `{}`, and retries still match
   * across a rolling deploy. In a plain object, every member counts unless it is `undefined`.
   */
  request?: unknown;
  /** JSON pointers to parts of `request` that may differ between retries. */
  ignore?: readonly string[];
  /** Use instead of `request`. With `keepRequest`, pass both: `request` is then only kept. */
  fingerprint?: Fingerprint;
  /** How long to wait for a concurrent attempt before throwing `InProgressError`. */
  waitMs?: number;
  /** Prefer `onFailure`. `retake` lets a retry run after a crash, so the effect must be safe to repeat. */
  onLapse?: 'hold' | 'retake';
  /** Shown to operators and resolvers. `semel find` searches their values. */
  labels?: Record<string, string>;
  /** When the request was first sent. One that is older than the evidence window is rejected as expired. */
  firstSentAt?: Date;
  /**
   * When the sender created the request or message: a date, Unix milliseconds or RFC 3339. After a restore it proves that the
   * key is new, so it must be the same in every retry. Never pass the time of arrival or a broker's timestamp.
   */
  createdAt?: Date | number | string;
  /** Promises that each effect of the handler is in one of `claim.steps`, so that a retry goes on after any failure. */
  steps?: boolean;
  /** @internal Makes the claim a step. */
  stepOf?: StepOf;
  /** @internal Those of a required step's request. */
  completions?: Completions;
  /** @internal Set for a step of a durable function. */
  durableAttempt?: Attempt;
  /** @internal Those of another claim or a record. They replace that of `request`. */
  fingerprints?: WireFingerprint[];
}

export interface ClaimParams extends Omit<RunParams, 'onFailure'> {
  /** As in `RunParams`. `receipt` promises that every attempt reads and writes a receipt, as `Receipts` does. */
  onFailure?: OnFailure;
}

export interface RunResult<T> {
  /**
   * The handler's result, read back from JSON so that the first call and every replay are alike. A `Date` or `bigint`
   * becomes a string, a `Buffer` base64, a `Map` an object and a `Set` an array. A result that is too large or that JSON
   * would lose, such as a `Blob` or `NaN`, is returned as it is, and retries get `NotStoredError`.
   */
  readonly value: Jsonified<T>;
  readonly outcome: Outcome;
  /** Whether the result is that of an earlier run. */
  readonly replayed: boolean;
}

export interface Replay {
  claim?: undefined;
  outcome: Outcome;
  completedAt: Date;
  /** Whether the outcome's `valid_until` has passed. */
  stale: boolean;
}

type Claimed = { claim: Claim; outcome?: undefined } | Replay;

export function fingerprintsOf(params: ClaimParams): WireFingerprint[] {
  const { request, ignore, fingerprint, fingerprints, keepRequest } = params;
  if (fingerprints) return fingerprints;
  if (fingerprint ? (request !== undefined && !keepRequest) || ignore : request === undefined) {
    throw new ConfigurationError(
      'Pass either request (with ignore) or fingerprint. Use request: null if the key alone counts.',
    );
  }
  return fingerprint ? [fingerprint] : Fingerprint.ofRequest(request, ignore);
}

export function claimCommand(record: RecordId, params: ClaimParams, defaultService: string | undefined): ClaimCommand {
  const { leaseMs, replaySeconds, evidenceSeconds, waitMs, timeoutMs } = params;
  checkRange({ leaseMs, replaySeconds, evidenceSeconds, waitMs, timeoutMs }, 0);
  const fingerprints = fingerprintsOf(params);
  return {
    record,
    fingerprints,
    formerly: params.stepOf ? undefined : formerIdentities(record, fingerprints, params),
    attempt_id: randomUUID(),
    staged: true,
    lease_ms: leaseMs,
    on_lapse: params.onLapse,
    on_failure: params.onFailure,
    resend_for_s: params.resendForSeconds,
    service: params.service ?? defaultService,
    kept_request: params.keepRequest ? keptJson(params.request) : undefined,
    labels: params.labels,
    first_sent_at: params.firstSentAt,
    created_at: toCreatedAt(params.createdAt),
    replay_s: replaySeconds,
    evidence_s: evidenceSeconds,
  };
}

/** Every record that may answer a claim. */
export function recordsOf({ record, formerly = [] }: ClaimCommand): RecordId[] {
  return [record, ...formerly.map((name) => ({ ...name, tenant: record.tenant }))];
}

export function runResult<T>(outcome: Outcome, replayed: boolean): RunResult<T> {
  try {
    return { value: outcome.json() as Jsonified<T>, outcome, replayed };
  } catch (error) {
    // A body that is not JSON is an error only for a caller who asks for its value.
    const get = (): never => {
      throw error;
    };
    return Object.defineProperty({ outcome, replayed }, 'value', { get }) as RunResult<T>;
  }
}

/** A client of a Semel cluster. Create one and share it. */
export class Semel {
  readonly records: Records;
  /** @internal */
  readonly transport: Transport;
  /** @internal */
  readonly defaultService: string | undefined;
  /** @internal */
  readonly worker: Worker = new Worker(this);

  constructor(options: SemelOptions | string = {}) {
    const settings = typeof options === 'string' ? { endpoint: options } : options;
    this.defaultService = settings.service ?? env('SEMEL_SERVICE');
    checkService(this.defaultService, 'service (or SEMEL_SERVICE)');
    this.transport = new Transport(settings);
    this.records = new Records(this.transport, settings.tenant ?? env('SEMEL_TENANT'));
  }

  /**
   * Defines a function that runs once for each key, and that a worker finishes if it is interrupted. Put each effect, and
   * each read that a later step uses, in a step. Its input is one JSON value of up to 64 KiB.
   *
   * `formerly` lists its earlier names, and the operation of a route or a `run` that it replaces.
   *
   * @example
   * const welcome = semel.durable('welcome', (steps, to: string) => steps.once('mail', () => sendMail(to)));
   * await welcome(user.email, { key, principal: user.id });
   */
  durable<Input, Result>(
    name: string,
    body: Effect<[steps: Steps, input: Input], Result>,
    { formerly = [] }: { formerly?: readonly string[] } = {},
  ): Durable<Input, Result> {
    checkNames(name, formerly);
    checkHandler(body);
    const durable = new DurableFunction(this, name, [...formerly], body);
    this.worker.register(durable);
    return (input, call) => durable.call(input, call) as Promise<Jsonified<Result>>;
  }

  /**
   * Finishes interrupted calls of this client's durable functions, 8 at a time, and deletes old receipts. It keeps the
   * process alive until `close`. The token needs the permission `finish`.
   */
  startWorker(): void {
    this.worker.start();
  }

  /** Tries each call that is due once, and returns how many have finished. For a scheduled job, in place of a worker. */
  finishDue(): Promise<number> {
    return this.worker.finishDue();
  }

  /**
   * Runs `handler` once for a key, and replays its result to every retry.
   *
   * An error from the handler is rethrown and leaves the key indeterminate; `onFailure` decides whether a retry runs.
   * After `NoEffectError`, a retry always may.
   *
   * @example
   * const { value } = await semel.run({ operation: 'charge', key: order.id, request: order }, (claim) =>
   *   provider.charge(order, { idempotencyKey: claim.downstreamKey }),
   * );
   */
  async run<T>(params: RunParams, handler: (claim: Claim) => T | PromiseLike<T>): Promise<RunResult<T>> {
    checkHandler(handler);
    checkRecovery(params);
    const result = await this.transport.telemetry.run(params.operation, (entered) =>
      this.#run(params, handler, entered),
    );
    if (params.steps) throwIfDeclined(result.outcome);
    return result;
  }

  async #run<T>(
    params: RunParams,
    handler: (claim: Claim) => T | PromiseLike<T>,
    entered: Entered,
  ): Promise<RunResult<T>> {
    const { claim, outcome: replay } = await this.claim(params);
    if (!claim) return runResult(replay, true);
    entered(claim);
    let result: T;
    try {
      result = await handler(claim);
    } catch (error) {
      if (params.steps && error instanceof DeclinedError && !claim.decided) {
        const refusal = fromValue(error);
        await claim.complete(refusal);
        return runResult(refusal, false);
      }
      await claim.fail(error, { ended: true });
      throw claim.cancelled ? new ExpiredError('cancelled') : error;
    }
    const outcome = claim.recorded ?? (await claim.complete(result));
    return outcome
      ? runResult(outcome, false)
      : { value: result as Jsonified<T>, outcome: notStored(), replayed: false };
  }

  /**
   * Finishes the requests of this operation that stopped between their steps and were not retried, and returns how many.
   * Call it now and then, from any number of processes.
   *
   * `handler` runs the same steps as the request's own, and returns what a retry should get. The requests need
   * `keepRequest`, and the token needs the permissions `reconcile` and `read_outcomes`. A route with path parameters
   * needs a fixed `operation`. The result is recorded with status 200, unless it is `Outcome.json(value, { status })`.
   */
  async finish(operation: string, handler: Finisher, options: FinishOptions = {}): Promise<number> {
    checkHandler(handler);
    return finish(this, operation, handler, options);
  }

  /** Tells what has become of a key, without running it. */
  async status(params: StatusParams): Promise<KeyStatus> {
    return askKey(this.transport, 'key-status', keyCommand(params, this.records.tenant), params);
  }

  /**
   * Makes sure that no request runs with a key, unless an effect has begun. Only the state `cancelled` means that it
   * succeeded; any other tells what has happened instead. After an error the key may be cancelled, so call it again.
   *
   * @example
   * const { state } = await semel.cancel({ operation: 'POST /orders', key, principal: user.id });
   * if (state === 'cancelled') offerAnotherWayToPay();
   */
  async cancel(params: CancelParams): Promise<KeyStatus> {
    return askKey(this.transport, 'cancel', cancelCommand(params, this.records.tenant), params);
  }

  /** `run` for code that does not fit in a callback. Returns an earlier outcome, or a claim that you must end. */
  claim(params: ClaimParams): Promise<Claimed> {
    return this.claimWith(params, {});
  }

  /** @internal `claim` with further members in its command. */
  async claimWith(params: ClaimParams, members: { never_retake?: true }): Promise<Claimed> {
    checkRecovery(params, { allowReceipt: true });
    const command = claimCommand(this.records.identify(params), params, this.defaultService);
    if (params.steps) Object.assign(command, { staged: false, steps: true });
    if (params.stepOf) Object.assign(command, { staged: false, step_of: params.stepOf });
    const send = (more: object) => this.acquire(merge(command, more) as ClaimCommand, params);
    const answer = await (params.durableAttempt?.claim((more) => send(merge(more, { attempt_id: randomUUID() }))) ??
      send(members));
    if (answer instanceof Claim) {
      if (params.completions) await answer.follow(params.completions);
      return { claim: answer };
    }
    if (answer.answer !== 'completed') throw claimError(answer);
    const outcome = replayedOutcome(answer);
    if (!params.stepOf && !(params.steps && isDeclined(outcome))) checkStored(outcome);
    return { outcome, completedAt: new Date(answer.completed_at), stale: answer.stale };
  }

  /** @internal Sends a claim. Unless it throws `PendingError`, a grant that nobody will use is released in the background. */
  async acquire(command: ClaimCommand, { signal, timeoutMs, waitMs, trace }: Call): Promise<Claim | NoGrant> {
    signal?.throwIfAborted();
    const { reports } = this.transport;
    if (!reports.isEmpty) await reports.beforeClaim(recordsOf(command), { signal, timeoutMs, forClaim: true });
    const untrack = reports.track({ record: command.record });
    const sentAt = now();
    let answer: ClaimAnswer | undefined;
    try {
      answer = await this.#sendClaim(command, { signal, timeoutMs, waitMs, trace, forClaim: true });
      if (answer.answer !== 'new') return answer;
      answer = withClaim(answer, command);
      const record = answer.record ?? command.record;
      if (command.steps) {
        if (command.durable && !answer.durable) throw unsupported('durable functions', undefined);
        if (answer.nested && !command.resumes)
          throw new ConfigurationError(PROXY_IN_FRONT, { cause: new SemelError('nested', 'The proxy owns this key.') });
        if (!answer.steps) throw unsupported('steps', undefined);
        // Its first step begins it.
        const claim = await Claim.start(this.transport, record, answer, sentAt, { signal, trace });
        claim.attach(new Steps(this, claim, command, answer, { signal, timeoutMs, trace }));
        return claim;
      }
      return await (command.staged || answer.phase === 'staged'
        ? Claim.begin(this.transport, record, answer, { signal, timeoutMs, trace })
        : Claim.start(this.transport, record, answer, sentAt, { signal, trace }));
    } catch (error) {
      const isLost = !(error instanceof SemelError && (error.effect === 'none' || error.code === 'cluster_changed'));
      const grant = answer?.answer === 'new' ? answer : undefined;
      if (grant && !command.step_of && (await lostToCancel(this.transport, grant.record ?? command.record, error))) {
        throw new ExpiredError('cancelled');
      }
      if (command.durable && !command.resumes && (grant ? grant.durable && !grant.nested : isLost)) {
        // The claim stays, so that a worker takes over when its lease ends.
        const reason = grant ? 'it could not start' : 'the store has not answered, and may not have the call';
        throw new PendingError(reason, { cause: error });
      }
      if (grant || isLost) withdraw(this.transport, command, grant, trace);
      throw error;
    } finally {
      untrack();
    }
  }

  /** Accepts a new cluster id after a `ClusterChangedError`, once you know that the restore was intended. */
  trustCluster(clusterId: string): void {
    this.transport.cluster.trust(clusterId);
  }

  /** Waits up to `drainTimeoutMs` for background work: reports, and handlers whose HTTP caller has left. */
  async flush(): Promise<void> {
    await this.transport.reports.flush();
  }

  /**
   * Stops the worker, and waits up to `drainTimeoutMs` until every running handler has ended and its outcome is recorded.
   * Logs and drops what is left.
   *
   * Call it after you stop taking work, and before you close the database or call `process.exit()`. A process that
   * runs out of work waits for the outcomes by itself, as does `app.close()` in Fastify and NestJS.
   */
  async close(): Promise<void> {
    this.worker.stop();
    await this.transport.reports.close();
  }

  #sendClaim(command: ClaimCommand, call: Call): Promise<ClaimAnswer> {
    return this.transport.call<ClaimAnswer>('claim', command, call).catch((error) => {
      if (!needsServerUpgrade(error) || !(command.created_at || command.formerly)) throw error;
      return this.transport.call<ClaimAnswer>('claim', forOlderServer(command), call);
    });
  }
}

export function checkHandler(handler: unknown): void {
  if (typeof handler !== 'function' || /Generator/.test(Reflect.get(handler, Symbol.toStringTag))) {
    throw new ConfigurationError('The handler must be a plain or async function, not a promise or a generator.');
  }
}
