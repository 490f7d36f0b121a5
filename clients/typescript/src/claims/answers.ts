// Reads the answer to a claim that was not granted.
import { ConflictError, ExpiredError, IndeterminateError, InProgressError, SemelError } from '../values/errors.js';
import { decodeOutcome, notStored, type Outcome } from '../values/outcome.js';
import type { ClaimAnswer, WireOutcome } from '../values/wire.js';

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
