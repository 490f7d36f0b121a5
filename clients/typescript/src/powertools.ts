// A persistence layer for the idempotency utility of Powertools for AWS Lambda (TypeScript).
import { AsyncLocalStorage } from 'node:async_hooks';
import {
  IdempotencyAlreadyInProgressError,
  IdempotencyItemAlreadyExistsError,
  IdempotencyItemNotFoundError,
  IdempotencyPersistenceLayerError,
  makeIdempotent as makePowertoolsIdempotent,
} from '@aws-lambda-powertools/idempotency';
import { BasePersistenceLayer, IdempotencyRecord } from '@aws-lambda-powertools/idempotency/persistence';
import type { Claim } from './attempt/claim.js';
import { keptEvent } from './attempt/kept-request.js';
import { Semel } from './client.js';
import { checkRename, type RenameOptions } from './stored/former-operations.js';
import {
  ConfigurationError,
  ConflictError,
  ExpiredError,
  IndeterminateError,
  InProgressError,
  SemelError,
} from './values/errors.js';
import { Fingerprint } from './values/fingerprint.js';
import { toName } from './values/limits.js';
import { fromWire, Outcome } from './values/outcome.js';
import { checkRecovery, type RecoveryOptions } from './values/recovery.js';
import type { RecordId } from './values/wire.js';

/** The longest that a Lambda function runs. */
const RUN_MS_MAX = 900_000;
const LEASE_MS_MIN = 1000;
const PAYLOAD_LABEL = 'payload_hash';

/** Carries the handler's error to the layer. Powertools does not pass it on. */
const invocation = new AsyncLocalStorage<{ error?: unknown }>();
/** Carries the event from `saveInProgress` to `_putRecord`, which gets only its hash. */
const claiming = new AsyncLocalStorage<unknown>();

type Payload = Parameters<BasePersistenceLayer['saveInProgress']>[0];

/** The operation is the function's name, or `keyPrefix`. `formerly` lists earlier ones. */
export interface SemelPersistenceOptions extends RecoveryOptions, RenameOptions {
  /** Defaults to a client configured by the environment. */
  client?: Semel;
  principal?: string;
  /** How long a key cannot run again. Defaults to the operation's policy. */
  evidenceSeconds?: number;
  /** The record's labels. The key is a hash, so these or `keepRequest` tell a resolver what to look for. */
  labels?(event: unknown): Record<string, string | number | undefined>;
}

/**
 * Unlike the DynamoDB layer, this one runs a handler again after it threw or timed out only if `onFailure` allows it, and
 * a key past `expiresAfterSeconds` does not run again within the evidence window. Semel's errors are the `cause` of an
 * `IdempotencyPersistenceLayerError`. A kept HTTP event loses `requestContext`, `cookies`, `rawQueryString` and credentials.
 */
export class SemelPersistenceLayer extends BasePersistenceLayer {
  readonly #semel: Semel;
  readonly #options: SemelPersistenceOptions;
  readonly #owned = new Map<string, { claim: Claim; timer: NodeJS.Timeout }>();

  constructor(options: SemelPersistenceOptions = {}) {
    super();
    checkRecovery(options);
    checkRename(options);
    if (options.labels !== undefined && typeof options.labels !== 'function') {
      throw new ConfigurationError('labels must be a function, such as (event) => ({ order: event.orderId }).');
    }
    this.#semel = options.client ?? new Semel();
    this.#options = options;
  }

  /** The claim of the running handler that was given `event`, with its downstream key. */
  claimFor(event: unknown): Claim {
    const owned = this.#owned.get(this.getHashedIdempotencyKey(event as Payload));
    if (owned) return owned.claim;
    throw new ConfigurationError('No claim: call claimFor() in the handler, with an unchanged event that has a key.');
  }

  override saveInProgress(event: Payload, remainingTimeInMillis?: number): Promise<void> {
    return claiming.run(event, () => super.saveInProgress(event, remainingTimeInMillis));
  }

  protected async _putRecord(record: IdempotencyRecord): Promise<void> {
    const { idempotencyKey, payloadHash = '', inProgressExpiryTimestamp: endsAt } = record;
    const leaseMs = endsAt && Math.max(Math.ceil(endsAt - Date.now()), LEASE_MS_MIN);
    const { onFailure, resendForSeconds, keepRequest, service, formerly, reserveFormer } = this.#options;
    const event = claiming.getStore();
    const found = await this.#semel
      .claimWith(
        {
          ...this.#identify(idempotencyKey),
          fingerprint: Fingerprint.raw(payloadHash),
          request: keepRequest ? keptEvent(event) : undefined,
          labels: this.#labels(event, payloadHash),
          // Under `resend` attempts may overlap, so the store's short lease is enough.
          leaseMs: onFailure === 'resend' ? undefined : leaseMs,
          onFailure,
          resendForSeconds,
          keepRequest,
          service,
          formerly,
          reserveFormer,
          replaySeconds: this.expiresAfterSeconds,
          evidenceSeconds: this.#options.evidenceSeconds,
        },
        { never_retake: true },
      )
      .catch((cause) => {
        // Not "already exists": Powertools ignores that in a durable function's replay, and runs the handler.
        if (cause instanceof InProgressError)
          throw new IdempotencyAlreadyInProgressError(cause.message, undefined, { cause });
        if (!(cause instanceof ConflictError && this.isPayloadValidationEnabled())) throw cause;
        // A record without this payload's hash makes Powertools throw its own validation error.
        throw new IdempotencyItemAlreadyExistsError(
          cause.message,
          new IdempotencyRecord({ idempotencyKey, status: 'INPROGRESS' }),
        );
      });
    if (!found.claim) {
      const completed = this.#completed(idempotencyKey, found.outcome, found.completedAt, payloadHash);
      throw new IdempotencyItemAlreadyExistsError('This key has already completed.', completed);
    }
    if (this.#owned.has(idempotencyKey)) {
      // Powertools reports by key alone, so the earlier call would report on this claim.
      await found.claim.release('an earlier call in this process is still running');
      throw new IdempotencyAlreadyInProgressError('An earlier call with this key is still running.');
    }
    const timer = setTimeout(
      () => this.#take(idempotencyKey).suspend('the function never returned'),
      RUN_MS_MAX,
    ).unref();
    this.#owned.set(idempotencyKey, { claim: found.claim, timer });
  }

  protected async _updateRecord({ idempotencyKey, responseData }: IdempotencyRecord): Promise<void> {
    await this.#take(idempotencyKey).complete(responseData === undefined ? new Outcome() : responseData);
  }

  protected async _deleteRecord({ idempotencyKey }: IdempotencyRecord): Promise<void> {
    // Middy also calls this when the claim itself failed.
    if (!this.#owned.has(idempotencyKey)) return;
    const error = invocation.getStore()?.error;
    // Only an error that was seen shows that the handler has stopped: Middy also calls this on its early timeout.
    await this.#take(idempotencyKey).fail(error ?? new Error('the handler threw an error'), {
      ended: error !== undefined,
    });
  }

  protected async _getRecord(idempotencyKey: string): Promise<IdempotencyRecord> {
    const record = await this.#semel.records.get(this.#identify(idempotencyKey), { withOutcome: true });
    if (!record) throw new IdempotencyItemNotFoundError();
    const payloadHash = record.labels[PAYLOAD_LABEL];
    if (record.state === 'in_progress')
      return new IdempotencyRecord({ idempotencyKey, payloadHash, status: 'INPROGRESS' });
    if (record.state === 'indeterminate') {
      throw new IndeterminateError(record.reason ?? '', { mayRunAgain: record.next === 'retry' });
    }
    if (!record.outcome) throw new ExpiredError(record.reason === 'cancelled' ? 'cancelled' : 'replay_over');
    return this.#completed(idempotencyKey, fromWire(record.outcome), new Date(record.since ?? 0), payloadHash);
  }

  #labels(event: unknown, payloadHash: string): Record<string, string> | undefined {
    const all = Object.entries({ ...this.#options.labels?.(event), [PAYLOAD_LABEL]: payloadHash || undefined });
    const labels = all.filter(([, value]) => value != null).map(([name, value]) => [name, String(value)]);
    return labels.length > 0 ? Object.fromEntries(labels) : undefined;
  }

  #completed(idempotencyKey: string, outcome: Outcome, at: Date, payloadHash?: string): IdempotencyRecord {
    return new IdempotencyRecord({
      idempotencyKey,
      payloadHash,
      status: 'COMPLETED',
      // The server decides what has expired, even if this clock is ahead.
      expiryTimestamp: Math.ceil(Math.max(at.getTime() / 1000 + this.expiresAfterSeconds, Date.now() / 1000 + 1)),
      responseData: outcome.body.length > 0 ? (outcome.json() as IdempotencyRecord['responseData']) : undefined,
    });
  }

  /** Splits `FUNCTION#HASH`, so that each function has its own policy and listing. */
  #identify(idempotencyKey: string): RecordId {
    const at = idempotencyKey.lastIndexOf('#');
    return {
      operation: toName(idempotencyKey.slice(0, at) || 'lambda'),
      key: idempotencyKey.slice(at + 1),
      principal: this.#options.principal,
    };
  }

  #take(idempotencyKey: string): Claim {
    const owned = this.#owned.get(idempotencyKey);
    if (!owned) {
      throw new SemelError(
        'not_owned',
        'This call does not own its key. Do not modify the event or use a durable function.',
      );
    }
    clearTimeout(owned.timer);
    this.#owned.delete(idempotencyKey);
    return owned.claim;
  }
}

/**
 * Powertools' `makeIdempotent`, plus what a persistence layer cannot do alone: `NoEffectError` frees the key,
 * `onFailure: 'retry'` need not wait after an error, and a durable function is rejected before it runs. With
 * Powertools' own, a durable function's replay enters the handler if its key has completed.
 */
export const makeIdempotent: typeof makePowertoolsIdempotent = (handler, options) => {
  async function observed(this: unknown, ...args: unknown[]): Promise<unknown> {
    try {
      return await handler.apply(this, args);
    } catch (error) {
      Object.assign(invocation.getStore() ?? {}, { error });
      throw error;
    }
  }
  const idempotent = makePowertoolsIdempotent(observed as typeof handler, options);

  return async function (this: unknown, ...args: Parameters<typeof handler>) {
    if (args[1]?.durableExecutionMode) {
      throw new ConfigurationError(
        'A durable function runs again on each replay. Call semel.run() inside its steps instead.',
      );
    }
    try {
      return await invocation.run({}, () => idempotent.apply(this, args));
    } catch (error) {
      const cause = error instanceof IdempotencyPersistenceLayerError ? error.cause : undefined;
      throw cause instanceof IdempotencyAlreadyInProgressError ? cause : error;
    }
  } as typeof idempotent;
};
