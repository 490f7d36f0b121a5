// What the driver keeps of a step, or of the call itself.
import { AsyncResource } from 'node:async_hooks';
import type { Ending, Finding } from '../attempt/protocol.js';
import type { Emit } from '../transport/telemetry.js';
import type { LaterError, NeedsPersonError } from '../values/errors.js';
import type { Outcome } from '../values/outcome.js';
import type { ClaimCommand, Grant, RecordId } from '../values/wire.js';

/** The name of the steps that stand for inner calls. */
export const LINK = 'semel.call';
/** The store makes a call due when its inner call ends. This is for one in an item, or in another tenant or cluster. */
export const INNER_WAIT_MS = 60_000;

export function stepId({ operation, key }: RecordId): string {
  return `${operation} ${key}`;
}

/** As an `AsyncResource`, it runs the step and its writes in the context of the code that has asked for it. */
export class Lane extends AsyncResource {
  /** The record that has answered the claim. */
  record: RecordId;
  grant!: Grant;
  /** Runs the step's function, and sets `outcome` or `failure`. */
  work!: () => Promise<Ending>;
  check: (() => Promise<Finding>) | undefined;
  /** For a transaction that is in doubt: looks for its receipt, and says whether to claim it again. */
  settle: ((record: RecordId) => Promise<boolean>) | undefined;
  give!: (what: string) => void;
  /** Emits its `run` event, until that is done. */
  emit: Emit | undefined;
  outcome: Outcome | undefined;
  /** It is wrapped, because code may throw `undefined`. */
  failure: { error: unknown } | undefined;
  /** Why it waits. If it is abandoned, its `outcome` is recorded instead. */
  later: LaterError | undefined;
  /** What its function or its check has thrown to hold the call. */
  needsPerson: NeedsPersonError | undefined;
  receiptFence: string | undefined;
  isFenced = false;
  isRunning = false;
  /** Whether its function has called a durable function. */
  hasLinks = false;

  constructor(
    readonly id: string,
    readonly claim: ClaimCommand,
  ) {
    super('semel.step');
    this.record = claim.record;
  }

  count(result: string): void {
    this.emit?.(result);
    this.emit = undefined;
  }
}
