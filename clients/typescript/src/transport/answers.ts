// Reads the answer to a claim that was not granted.
import {
  ConflictError,
  ExpiredError,
  IndeterminateError,
  InProgressError,
  PendingError,
  SemelError,
} from '../values/errors.js';
import { decodeOutcome, notStored, type Outcome } from '../values/outcome.js';
import type { Activity, CallState, ClaimAnswer, WireOutcome } from '../values/wire.js';

const ACTIVITIES: Record<Activity, string> = {
  queued: 'it is queued, and no attempt is running',
  running: 'another attempt is running',
  waiting: 'it waits for an outcome',
  held: 'it waits for a person',
};

/** Why a claim got neither the key nor an outcome. */
export function claimError(answer: ClaimAnswer): SemelError {
  switch (answer.answer) {
    case 'conflict':
      return new ConflictError();
    case 'in_progress':
      return new InProgressError(new Date(answer.since), answer.retry_after_ms);
    case 'indeterminate':
      return new IndeterminateError(answer.reason, {
        retryAfterMs: answer.retry_after_ms,
        held: answer.held,
        record: answer.record,
        step: answer.step,
      });
    case 'expired':
      return new ExpiredError(answer.reason);
    default:
      return new SemelError('protocol', `Unknown answer ${JSON.stringify(answer.answer)}. Upgrade this client.`);
  }
}

export function replayedOutcome({ outcome, not_stored }: { outcome?: WireOutcome; not_stored: boolean }): Outcome {
  return not_stored || !outcome ? notStored(outcome?.status, outcome?.headers) : decodeOutcome(outcome);
}

/** When a waiting call is due, and the data of its `LaterError`. */
export function waitOf({ waiting }: CallState): { waitsUntil?: Date; data?: unknown } {
  return waiting
    ? { waitsUntil: new Date(waiting.until), data: waiting.data ? JSON.parse(waiting.data) : undefined }
    : {};
}

/** Says what the store's answer says about an open call. `reason` is why this caller's attempt has ended. */
export function pendingError(
  reason: string | undefined,
  answer: CallState,
  isAccepted = false,
  options?: ErrorOptions,
) {
  const { held, waiting } = answer;
  const word = held ? 'held' : waiting ? 'waiting' : (answer.activity ?? '');
  const state = Object.hasOwn(ACTIVITIES, word) ? (word as Activity) : undefined;
  // While an attempt runs, the store's hint is the rest of its lease, and most attempts end far sooner.
  const retryAfterMs = state === 'queued' || state === 'waiting' ? answer.retry_after_ms : undefined;
  const accepted = isAccepted || Boolean(answer.accepted || held || waiting);
  const why = waiting
    ? `it waits until ${waiting.until}, or for a wake`
    : (reason ?? (state ? ACTIVITIES[state] : 'it is open'));
  const counts = Object.fromEntries(
    (answer.step_items ?? []).map(({ step, done = 0, declined = 0 }) => [step, { done, declined }]),
  );
  return new PendingError(why, { ...options, ...waitOf(answer), state, held, accepted, retryAfterMs, counts });
}
