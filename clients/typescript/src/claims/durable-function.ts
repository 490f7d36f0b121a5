// A call of a durable function, and what its caller gets.
import { randomUUID } from 'node:crypto';
import { callErrors } from '../contract/durable-answers.js';
import { identifyCall } from '../contract/durable-names.js';
import { keepInput, type Plain } from '../values/durable-values.js';
import { NotStoredError, PendingError, SemelError } from '../values/errors.js';
import type { MessageId } from '../values/message-key.js';
import { isStored, type Jsonified, type Outcome } from '../values/outcome.js';
import { bodyOf, throwIfDeclined } from '../values/step-results.js';
import type { ClaimCommand, NoGrant } from '../values/wire.js';
import { refuseInTransaction } from './ambient.js';
import { claimError, replayedOutcome } from './answers.js';
import { Claim } from './claim.js';
import type { Semel } from './client.js';
import type { Attempt } from './durable-attempt.js';
import type { Steps } from './steps.js';

/** How long a second click waits for the first one's result. */
const WAIT_MS = 5000;

export interface DurableCall {
  /** The Idempotency-Key header, or a message's id. A call without exactly one is refused. */
  key: MessageId | string[] | null | undefined;
  /** The caller's id, or `'anonymous'` if there are no users. A call without one is refused. */
  principal: string | number | bigint | null | undefined;
  /** Ends the wait. The function goes on. */
  signal?: AbortSignal;
}

export type Durable<Input, Result> = (input: Plain<Input>, call: DurableCall) => Promise<Jsonified<Result>>;

type Command = Pick<ClaimCommand, 'record' | 'fingerprints'> &
  Partial<Pick<ClaimCommand, 'formerly' | 'kept_request' | 'resumes'>>;

export class DurableFunction {
  constructor(
    private readonly semel: Semel,
    readonly name: string,
    readonly formerly: readonly string[],
    private readonly body: (steps: Steps, input: never) => unknown,
  ) {}

  call(input: unknown, { signal, key, principal }: Partial<DurableCall> = {}): Promise<unknown> {
    return new Promise((resolve, reject) => {
      signal?.throwIfAborted();
      const leave = (): void => reject(signal?.reason);
      signal?.addEventListener('abort', leave);
      this.semel.transport.telemetry
        .run(this.name, (entered) => this.#call(input, { key, principal }, entered))
        .then(({ outcome }) => resolve(this.#valueOf(outcome)))
        .catch((error) => {
          if (error instanceof SemelError) callErrors.add(error);
          reject(error);
        })
        .finally(() => signal?.removeEventListener('abort', leave));
    });
  }

  claim(command: Command, waitMs?: number): Promise<Claim | NoGrant> {
    const { record, fingerprints, formerly, kept_request, resumes } = command;
    return this.semel.acquire(
      {
        record,
        fingerprints,
        formerly,
        kept_request,
        resumes,
        service: this.semel.defaultService,
        attempt_id: randomUUID(),
        staged: false,
        steps: true,
        durable: true,
      },
      { waitMs },
    );
  }

  attempt({ steps }: Claim, kept: string): Promise<Outcome> {
    return (steps.attempt as Attempt).run(() => this.body.call(undefined, steps, JSON.parse(kept) as never));
  }

  async #call(input: unknown, caller: Partial<DurableCall>, entered: () => void) {
    const { record, formerly } = identifyCall(this.name, this.formerly, caller);
    const { kept, fingerprint } = keepInput(input);
    refuseInTransaction('a durable function');
    const command = {
      record: this.semel.records.identify(record),
      formerly,
      fingerprints: [fingerprint],
      kept_request: kept,
    };
    let found: Claim | NoGrant | undefined;
    try {
      found = await this.claim(command);
      if (!(found instanceof Claim) && found.answer === 'in_progress') found = await this.claim(command, WAIT_MS);
    } catch (cause) {
      if (cause instanceof PendingError) throw cause;
      if (!found && cause instanceof SemelError && cause.effect === 'none') throw cause;
      throw new PendingError('the store has not answered', { cause });
    }
    if (found instanceof Claim) {
      entered();
      return { outcome: await this.attempt(found, kept), replayed: false };
    }
    if (found.answer === 'completed') return { outcome: replayedOutcome(found), replayed: true };
    if (found.answer === 'in_progress') throw new PendingError('another attempt is running, or has just failed');
    const cause = claimError(found);
    if (found.answer !== 'indeterminate') throw cause;
    throw new PendingError(found.reason, { cause, held: found.held, retryAfterMs: found.retry_after_ms });
  }

  #valueOf(outcome: Outcome): unknown {
    throwIfDeclined(outcome);
    if (isStored(outcome)) return bodyOf(outcome);
    const error = new NotStoredError();
    error.message += ` Make "${this.name}" return an id or plain data.`;
    this.semel.transport.logger.warn(`semel: ${error.message}`);
    throw error;
  }
}
