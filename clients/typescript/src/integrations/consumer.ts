import type { RunParams } from '../attempt/run.js';
import { ConfigurationError, ExpiredError, hasCode, IndeterminateError, SemelError } from '../values/errors.js';
import { checkHandler } from '../values/functions.js';
import { type MessageId, messageKey } from '../values/message-key.js';

const RETRY_DELAY_MS = 1000;

/** What to tell the broker about a message. */
export type Disposition =
  | {
      action: 'ack';
      /** Whether the handler's effect was skipped, because the key has run or is `cancelled`. */
      duplicate: boolean;
      /** The key was cancelled, and the message has had no effect. */
      cancelled?: true;
    }
  | { action: 'retry'; delayMs: number; error: unknown }
  | { action: 'dead-letter'; error: unknown };

export interface ConsumeParams extends RunParams {
  /** For a key that the store holds. Defaults to `retry`, which succeeds once the key is reconciled. */
  onIndeterminate?: 'retry' | 'dead-letter';
}

/** A `Semel` client, or `Receipts` for any database library. */
export interface Runner<Args extends unknown[]> {
  run(params: RunParams, handler: (...args: Args) => unknown): Promise<{ replayed: boolean }>;
}

/** Runs `handler` under a message's key and says what to tell the broker. Throws only `ConfigurationError`. */
export async function consume<Args extends unknown[]>(
  runner: Runner<Args>,
  params: Omit<ConsumeParams, 'key'> & { key: MessageId },
  handler: NoInfer<(...args: Args) => unknown>,
): Promise<Disposition> {
  checkHandler(handler);
  let started = false;
  try {
    const { replayed } = await runner.run({ ...params, key: messageKey(params.key) }, (...args) => {
      started = true;
      return handler(...args);
    });
    return { action: 'ack', duplicate: replayed };
  } catch (error) {
    // A handler's error may be about another key. The next delivery learns the state of this one.
    if (started || !(error instanceof SemelError)) return { action: 'retry', delayMs: RETRY_DELAY_MS, error };
    if (error instanceof ConfigurationError) throw error;
    if (error instanceof ExpiredError && error.reason === 'cancelled') {
      return { action: 'ack', duplicate: true, cancelled: true };
    }
    if (hasCode(error, 'not_stored', 'declined') || (error instanceof ExpiredError && error.reason !== 'too_old')) {
      return { action: 'ack', duplicate: true };
    }
    const mayRunAgain = error instanceof IndeterminateError && error.mayRunAgain;
    const givenUp = error.code === 'indeterminate' && !mayRunAgain && params.onIndeterminate === 'dead-letter';
    if (givenUp || hasCode(error, 'conflict', 'expired', 'invalid_input', 'invalid_argument', 'request_too_large')) {
      return { action: 'dead-letter', error };
    }
    return { action: 'retry', delayMs: error.retryAfterMs || RETRY_DELAY_MS, error };
  }
}
