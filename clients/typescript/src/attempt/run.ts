// `Semel.run` and `Semel.claim`: one effect under a key.
import { randomUUID } from 'node:crypto';
import { toCreatedAt } from '../http/contract/first-sent.js';
import { formerIdentities, type RenameOptions } from '../stored/former-operations.js';
import { claimError, replayedOutcome } from '../transport/answers.js';
import type { CallOptions } from '../transport/options.js';
import type { Records } from '../transport/records.js';
import type { Entered } from '../transport/telemetry.js';
import type { Call, Transport } from '../transport/transport.js';
import { ConfigurationError } from '../values/errors.js';
import { Fingerprint } from '../values/fingerprint.js';
import { checkHandler } from '../values/functions.js';
import { checkRange } from '../values/limits.js';
import { checkStored, isDeclined, type Jsonified, notStored, type Outcome } from '../values/outcome.js';
import { checkRecovery, type RecoveryOptions } from '../values/recovery.js';
import { throwIfDeclined } from '../values/step-results.js';
import type { ClaimCommand, NoGrant, OnFailure, RecordId, WireFingerprint } from '../values/wire.js';
import { Claim } from './claim.js';
import { sendClaim } from './claiming.js';
import { Clock } from './driver.js';
import { keptJson } from './kept-request.js';

/** The part of `Semel` that the lower layers use. It may come from another copy of this package. */
export interface Client {
  readonly transport: Transport;
  readonly records: Records;
  readonly defaultService: string | undefined;
  claim(params: ClaimParams): Promise<Claimed>;
  acquire(command: ClaimCommand, call: Call): Promise<Claim | NoGrant>;
}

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
  /** Shown to operators and resolvers. `semel find` searches their values. */
  labels?: Record<string, string>;
  /** When the request was first sent. One that is older than the evidence window is rejected as expired. */
  firstSentAt?: Date;
  /**
   * When the sender created the request or message: a date, Unix milliseconds or RFC 3339. After a restore it proves that the
   * key is new, so it must be the same in every retry. Never pass the time of arrival or a broker's timestamp.
   */
  createdAt?: Date | number | string;
  /** @internal They replace those of `request`. */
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

type Handler<T> = (claim: Claim) => T | PromiseLike<T>;
export type Claimed = { claim: Claim; outcome?: undefined } | Replay;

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
    formerly: formerIdentities(record, fingerprints, params),
    attempt_id: randomUUID(),
    staged: true,
    lease_ms: leaseMs,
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

export async function run<T>(semel: Client, params: RunParams, handler: Handler<T>): Promise<RunResult<T>> {
  checkHandler(handler);
  checkRecovery(params);
  const result = await semel.transport.telemetry.run(params.operation, (entered) =>
    runOnce(semel, params, handler, entered),
  );
  // A request with steps of an earlier release may have recorded a refusal.
  throwIfDeclined(result.outcome);
  return result;
}

async function runOnce<T>(
  semel: Client,
  params: RunParams,
  handler: Handler<T>,
  entered: Entered,
): Promise<RunResult<T>> {
  const { claim, outcome: replay } = await semel.claim(params);
  if (!claim) return runResult(replay, true);
  entered();
  let result: T;
  try {
    result = await handler(claim);
  } catch (error) {
    await claim.fail(error, { ended: true });
    throw error;
  }
  const outcome = claim.recorded ?? (await claim.complete(result));
  return outcome ? runResult(outcome, false) : { value: result as Jsonified<T>, outcome: notStored(), replayed: false };
}

/** `claim` with further members in its command. */
export async function claimWith(
  semel: Client,
  params: ClaimParams,
  members: { never_retake?: true },
): Promise<Claimed> {
  checkRecovery(params, { allowReceipt: true });
  const command = claimCommand(semel.records.identify(params), params, semel.defaultService);
  const answer = await acquire(semel, { ...command, ...members } as ClaimCommand, params);
  if (answer instanceof Claim) return { claim: answer };
  if (answer.answer !== 'completed') throw claimError(answer);
  const outcome = replayedOutcome(answer);
  if (!isDeclined(outcome)) checkStored(outcome);
  return { outcome, completedAt: new Date(answer.completed_at), stale: answer.stale };
}

/** Sends a claim. A grant that nobody will use is released in the background. */
export async function acquire({ transport }: Client, command: ClaimCommand, call: Call): Promise<Claim | NoGrant> {
  call.signal?.throwIfAborted();
  const untrack = transport.reports.track({ record: command.record });
  try {
    const clock = new Clock();
    const answer = await sendClaim(transport, command, call);
    if (answer.answer !== 'new') return answer;
    const held = { claim: command, grant: answer, record: answer.record ?? command.record };
    return await Claim.enter(transport, held, clock, call);
  } finally {
    untrack();
  }
}
