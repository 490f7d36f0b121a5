import { shareClasses, shared } from './copies.js';
import type { Outcome } from './outcome.js';
import * as rules from './rules.js';
import type { Activity, RecordId, Refusal } from './wire.js';

const FIND_HELD = 'find it with `semel list --needs-person`';

/** The longest delay of a call, and the most JSON that it shows meanwhile. */
export const WAIT_MS_MAX = 28 * 86_400_000;
const WAIT_DATA_BYTES_MAX = 16 << 10;
const CAUSES_MAX = 8;

type Effect = 'none' | 'unknown';

interface Details extends ErrorOptions {
  effect?: Effect;
  retryable?: boolean;
  retryAfterMs?: number;
}

/** The base class of every error that this package throws. */
export class SemelError extends Error {
  /** A stable identifier, such as `conflict` or `stale_fence`. */
  readonly code: string;
  /** Whether the same call may succeed later. */
  readonly retryable: boolean;
  /** How long to wait before that, if the server said so. */
  readonly retryAfterMs: number | undefined;
  /** `none` if this attempt did not and will not take effect. An earlier one with its key may have, so keep the key. */
  effect: Effect;

  constructor(code: string, message: string, details: Details = {}) {
    super(message, details);
    this.name = new.target.name;
    this.code = code;
    this.retryable = details.retryable ?? false;
    this.retryAfterMs = details.retryAfterMs;
    this.effect = details.effect ?? 'unknown';
  }
}

/** An option or environment variable cannot work. */
export class ConfigurationError extends SemelError {
  constructor(message: string, options?: ErrorOptions) {
    super('configuration', message, { ...options, effect: 'none' });
  }
}

/** Code has used a result that was not stored. The message has nothing of the request, so it may be stored as a reason. */
export class UnusableResultError extends ConfigurationError {}

/** The key, the principal or the size of a call is wrong, which may be the fault of the application's own caller. */
export function invalidCall(code: string, message: string): InvalidInputError {
  return Object.assign(new InvalidInputError(message), { code });
}

/** A key, request or value cannot be used. */
export class InvalidInputError extends SemelError {
  constructor(message: string) {
    super('invalid_input', message, { effect: 'none' });
  }
}

/** The server rejected a call. */
export class ApiError extends SemelError {
  constructor(refusal: Refusal) {
    super(refusal.code, `${refusal.code}: ${refusal.detail}`, {
      effect: refusal.effect === 'none' ? 'none' : 'unknown',
      retryable: refusal.retryable,
      retryAfterMs: refusal.retry_after_ms ?? undefined,
    });
  }
}

/** No node answered in time, or the cluster has no leader. */
export class UnavailableError extends SemelError {
  constructor(detail: string, details: Details) {
    super('unavailable', `Semel is unavailable: ${detail}`, { ...details, retryable: true });
  }
}

/** The answer came from another cluster, or from a restore of this one. */
export class ClusterChangedError extends SemelError {
  constructor(
    readonly expected: string,
    readonly actual: string,
  ) {
    super(
      'cluster_changed',
      `Expected cluster ${expected} but reached ${actual}. Check the endpoint; after a restore, call trustCluster() or set followRestores.`,
    );
  }
}

/** The key was used for a different request. */
export class ConflictError extends SemelError {
  constructor() {
    super(
      'conflict',
      'This key was already used for a different request, which may have taken effect. To retry that request, send it ' +
        'unchanged. Use another key only for a request that should take effect as well.',
      { effect: 'none' },
    );
  }
}

/** Another attempt is running, or the next one has to wait. */
export class InProgressError extends SemelError {
  constructor(
    readonly since: Date,
    retryAfterMs: number,
  ) {
    super('in_progress', 'Another attempt with this key is running or has just failed. Retry later, or set waitMs.', {
      retryable: true,
      retryAfterMs,
    });
  }
}

const HELD = new Map([
  ['method_changed', rules.HELD_METHOD_CHANGED],
  ['attempts_max', rules.HELD_ATTEMPTS_MAX],
  ['resend_window', rules.HELD_RESEND_WINDOW],
  ['other_service', rules.HELD_OTHER_SERVICE],
  ['other_name', rules.HELD_OTHER_NAME],
]);

/** A clause that says why `onFailure` did not let a retry run, if the store gave a reason. */
export function explainHeld(held = ''): string {
  return HELD.has(held) ? `; ${HELD.get(held)}` : '';
}

export function heldByStep(name: string): string {
  return rules.HELD_STEP.replace('{value}', () => name);
}

/** An earlier attempt may have taken effect. */
export class IndeterminateError extends SemelError {
  /** Whether a retry may get through before anybody has reconciled the key. */
  readonly mayRunAgain: boolean;
  /** The record to reconcile, if it is stored under another name than the call's. */
  readonly record: RecordId | undefined;
  /** The step that holds the request, and must be resolved. */
  declare readonly step?: RecordId;
  /** @internal */
  declare readonly held?: string;

  constructor(
    readonly reason: string,
    {
      mayRunAgain = false,
      held,
      record,
      step,
      ...details
    }: Details & { mayRunAgain?: boolean; held?: string; record?: RecordId; step?: RecordId } = {},
  ) {
    const advice = mayRunAgain ? 'Retry with the same key.' : `The key is held until that is settled; ${FIND_HELD}.`;
    const why = step ? `; ${heldByStep(step.operation)}` : explainHeld(held);
    const message = `An attempt with this key has an unknown outcome (${JSON.stringify(reason)})${why}.`;
    const place = record ? ` Its record has the operation ${JSON.stringify(record.operation)}.` : '';
    super('indeterminate', `${message}${place} ${advice}`, { ...details, retryable: true });
    this.mayRunAgain = mayRunAgain;
    this.record = record;
    if (step) this.step = step;
    if (held) this.held = held;
  }
}

/** The replay window has ended, or `reason` is `cancelled` and the request never ran. The key does not run. */
export class ExpiredError extends SemelError {
  constructor(readonly reason: string) {
    const isCancelled = reason === 'cancelled';
    const message = isCancelled
      ? 'This key was cancelled: its request has not run and never will.'
      : `This key has expired (${reason}): its result cannot be replayed, and it will not run again.`;
    super('expired', message, { effect: isCancelled ? 'none' : 'unknown' });
  }
}

/** The operation completed, but its result could not be stored. The key does not run again. */
export class NotStoredError extends SemelError {
  constructor() {
    super('not_stored', 'This operation already completed, but its result was too large or not JSON-serializable.');
  }
}

/** This attempt no longer owns the key, and must start no further effect. */
export class LeaseLostError extends SemelError {
  constructor(options?: ErrorOptions) {
    super('lease_lost', 'The lease on this key has ended. Stop, and retry with the same key.', {
      ...options,
      retryable: true,
    });
  }
}

/** The effect happened, but Semel has not recorded `outcome`. Unless it refused to, the client keeps trying. */
export class UnrecordedError extends SemelError {
  constructor(
    readonly outcome: Outcome,
    cause: unknown,
  ) {
    super('unrecorded', `The operation ran, but its result could not be recorded: ${messageOf(cause)}`, { cause });
  }
}

/**
 * Throw this from a handler that knows that nothing happened, to let a retry run. A timeout is never such proof.
 * Each instance counts once, so create it where you throw it.
 */
export class NoEffectError extends SemelError {
  /** In a durable function, no worker tries again before `retryAfterMs`, such as that of a provider's `Retry-After`. */
  constructor(
    readonly evidence: string = 'the handler has reported that it had no effect',
    options?: ErrorOptions & { retryAfterMs?: number },
  ) {
    // The delay may come straight from a header. An error here would leave the step in doubt.
    const delayMs = Math.ceil(Math.min(Math.max(Number(options?.retryAfterMs), 0), WAIT_MS_MAX));
    super('no_effect', evidence, { ...options, effect: 'none', retryable: true, retryAfterMs: delayMs || undefined });
  }
}

const spentEvidence = shared('spentEvidence', () => new WeakSet<NoEffectError>());

/** Each `NoEffectError` frees one key. One that escapes a nested run proves nothing about the outer handler. */
export function provesNoEffect(error: unknown): error is NoEffectError {
  if (!(error instanceof NoEffectError) || !error.message.trim() || spentEvidence.has(error)) return false;
  spentEvidence.add(error);
  return true;
}

/**
 * Ends an attempt of a durable function without a failure. The step runs again after `retryAfterMs`, at most 28 days, or
 * at `Semel.wake`. Throw it in a `retry` step, a `resend` step or a check. In a `once` step it means "sent, outcome
 * unknown", and needs a check. The caller gets `data`, up to 16 KiB of JSON, in its `PendingError` and from `httpAnswer`.
 * Thrown by the source of `steps.each`, it pauses that step.
 */
export class LaterError extends SemelError {
  /** @internal */
  readonly json: string | undefined;

  constructor(options: { retryAfterMs: number; data?: unknown }) {
    const delayMs = options?.retryAfterMs;
    if (typeof delayMs !== 'number' || !(delayMs <= WAIT_MS_MAX)) {
      throw new ConfigurationError('LaterError needs a delay of up to 28 days, as in { retryAfterMs: 600_000 }.');
    }
    // A delay that was computed from a time in the past is 0.
    super('later', 'The step has no outcome yet.', { retryable: true, retryAfterMs: Math.ceil(Math.max(delayMs, 0)) });
    try {
      this.json = options.data == null ? undefined : JSON.stringify(options.data);
    } catch (cause) {
      throw new ConfigurationError('The data of LaterError must be a JSON value.', { cause });
    }
    if (Buffer.byteLength(this.json ?? '') > WAIT_DATA_BYTES_MAX) {
      throw new ConfigurationError(`The data of LaterError is over ${WAIT_DATA_BYTES_MAX} bytes. Pass an id or a URL.`);
    }
  }
}

/**
 * Throw this in a step or a check that can't decide, such as after a payment of the wrong amount. The call is held at
 * once, until a person resolves the step or continues the call. `reason` is stored for them.
 */
export class NeedsPersonError extends SemelError {
  constructor(reason: string, options?: ErrorOptions) {
    super(
      'needs_person',
      String(reason ?? '')
        .replace(/\p{Cc}/gu, ' ')
        .trim() || 'no reason was given',
      options,
    );
  }
}

/**
 * A definite refusal, such as a declined card. Throw it in a step, or in a durable function. It is stored like a
 * result, so every later attempt gets it again. `data` is a JSON value of up to 16 KiB, which `httpAnswer` shows.
 * Only `data` is stored, so a step that throws a subclass is rejected with a plain `DeclinedError`.
 */
export class DeclinedError extends SemelError {
  constructor(readonly data: unknown = null) {
    super('declined', 'The request was declined.');
  }
}

/** The outcomes of the items of `steps.each`, in all attempts together. */
export interface Counts {
  done: number;
  declined: number;
}

export interface PendingOptions extends ErrorOptions {
  state?: Activity;
  held?: string;
  retryAfterMs?: number;
  accepted?: boolean;
  waitsUntil?: Date;
  data?: unknown;
  counts?: Record<string, Counts>;
}

/** A call of a durable function has not finished, and may have had effects. Never report it as a failure. */
export class PendingError extends SemelError {
  /** Undefined if the store has not said. */
  readonly state: Activity | undefined;
  /** Why the call needs a person, if the store has said so: `step`, `diverged`, `stopped` or `overdue`, for example. */
  readonly held: string | undefined;
  /** Whether the store has promised that the call finishes or is held, even if nobody retries. */
  readonly accepted: boolean;
  /** If the call is waiting: when it is due, and the `data` of its `LaterError`. */
  readonly waitsUntil: Date | undefined;
  readonly data: unknown;
  /** From a function's `result`: the counts of each `steps.each` that has begun, by the step's name. */
  readonly counts: Readonly<Partial<Record<string, Counts>>>;

  constructor(
    reason: string,
    { state, held, retryAfterMs, accepted = false, waitsUntil, data, counts = {}, ...options }: PendingOptions = {},
  ) {
    const usual = accepted
      ? 'A worker goes on.'
      : 'A worker goes on if the store has the call. Only a retry with the same key makes sure.';
    const cure = held === 'diverged' ? 'restore its steps, and put new ones behind `steps.added`' : FIND_HELD;
    const advice = held ? `It is held (${held}); ${cure}.` : usual;
    const details = { ...options, retryable: !held, retryAfterMs: retryAfterMs || rules.DEFAULT_RETRY_AFTER_MS };
    super('pending', `The call has not finished (${reason}). ${advice}`, details);
    this.state = held ? 'held' : state;
    this.held = held;
    this.accepted = accepted;
    this.waitsUntil = waitsUntil;
    this.data = data;
    this.counts = counts;
  }
}

shareClasses({ SemelError, ConfigurationError, InvalidInputError, ApiError, UnavailableError, ClusterChangedError });
shareClasses({ ConflictError, InProgressError, IndeterminateError, ExpiredError, NotStoredError, LeaseLostError });
shareClasses({ UnrecordedError, NoEffectError, DeclinedError, PendingError, UnusableResultError, LaterError });
shareClasses({ NeedsPersonError });

// A refusal has no member for the field that it is about, so these look for the field's name in its detail.
const REJECTED_OPTION = /\b(on_failure|resend_for_s)\b/;
const REJECTED_LEVEL = /^(items\[\d+\]\.claim\.)?needs_level\b/;

/** What a node's rejection of a claim's `needs_level` counts as. It is no fault of the request. */
export const OLDER_NODE: Refusal = {
  code: 'unavailable',
  detail: 'this node is older than the SDK; upgrade the nodes before the SDKs',
  retryable: true,
  effect: 'none',
};

export function rejectsLevel(refusal: Partial<Refusal> | undefined): boolean {
  return refusal?.code === 'invalid_argument' && REJECTED_LEVEL.test(refusal.detail ?? '');
}

export function fromRefusal(refusal: Refusal): SemelError {
  const error = new ApiError(refusal);
  // A rejected setting is no fault of the request, so it must not make a dead letter, a failed row or a 400.
  if (refusal.code === 'invalid_argument' && refusal.detail && REJECTED_OPTION.test(refusal.detail))
    return new ConfigurationError(refusal.detail, { cause: error });
  return hasCode(error, 'unavailable', 'result_unknown') ? new UnavailableError(error.message, error) : error;
}

export function hasCode(error: unknown, ...codes: string[]): boolean {
  return error instanceof SemelError && codes.includes(error.code);
}

/** Whether the store has refused a request as invalid. `fromRefusal` wraps that for a setting. */
export function isInvalid(error: unknown): error is SemelError {
  return hasCode(error instanceof ConfigurationError ? error.cause : error, 'invalid_argument');
}

/** Why a step may be held although it needs no verdict. */
export const OFF_PATH = ['diverged', 'passed', 'stopped', 'overdue'];

/** Whether the store holds a claim for one of these reasons. */
export function isHeld(error: unknown, ...reasons: string[]): boolean {
  return error instanceof IndeterminateError && reasons.includes(error.held ?? '');
}

/** An error, and then its causes. */
export function causesOf(error: unknown): unknown[] {
  const chain = [error];
  for (let at = error; at instanceof Error && at.cause !== undefined && chain.length < CAUSES_MAX; at = at.cause)
    chain.push(at.cause);
  return chain;
}

/** The messages of an error and its causes, each once, for the log. `fetch failed` alone would not say why. */
export function explain(error: unknown): string {
  return causesOf(error)
    .map(messageOf)
    .reduce((text, cause) => (text.includes(cause) ? text : `${text}: ${cause}`));
}

export function messageOf(error: unknown): string {
  if (error instanceof Error) return error.message || error.name;
  return typeof error === 'string' ? error : 'a value that is not an Error was thrown';
}
