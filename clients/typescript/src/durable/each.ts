// `steps.each`: one attempt's way through the items of a step. The rules are in conformance/durable.md.
import { randomUUID } from 'node:crypto';
import type { Ending } from '../attempt/protocol.js';
import { failureReason, failureReport } from '../attempt/requests.js';
import type { RowReport } from '../attempt/rows.js';
import { claimError } from '../transport/answers.js';
import { sleep } from '../transport/retry.js';
import {
  ConfigurationError,
  DeclinedError,
  explain,
  isInvalid,
  LaterError,
  LeaseLostError,
  NeedsPersonError,
  NoEffectError,
  PendingError,
  provesNoEffect,
  SemelError,
  WAIT_MS_MAX,
} from '../values/errors.js';
import { idLabel } from '../values/labels.js';
import { toNote } from '../values/limits.js';
import { fromValue, Outcome } from '../values/outcome.js';
import { isLazy } from '../values/rows.js';
import type { ClaimAnswer, ClaimCommand, ItemCounts } from '../values/wire.js';
import { runAsStep } from './ambient.js';
import type { Attempt } from './attempt.js';
import { type Items, type Row, Source } from './item-source.js';
import { CARRY_MS, ItemWrites, type Owned } from './item-writes.js';
import { INNER_WAIT_MS, type Lane } from './lane.js';

/** The most items that run side by side. The store has the same limit. */
export const LIMIT_MAX = 128;
/** The longest `Retry-After` that is waited out, by a worker and by a caller. A longer one ends the attempt. */
const WORKER_PAUSE_MS_MAX = 300_000;
const CALLER_PAUSE_MS_MAX = 5000;
/** How often a pause looks whether the attempt goes on. */
const POLL_MS = 100;
/** The shortest wait of the step. */
const WAIT_MS_MIN = 1000;
/** The lease of an item that is held after a failure. The store chooses that of one which is sent again. */
const LEASE_MS = 10_000;

export interface Each<Item> extends Items<Item> {
  work: (item: Item, key: string) => unknown;
  withinSeconds: number | undefined;
  limit: number;
}

type Ended = [method: RowReport['method'], params: object];

export class Pass<Item> {
  readonly #source: Source<Item>;
  readonly #writes: ItemWrites;
  /** The items to claim before any further one. */
  readonly #again: Row<Item>[] = [];
  #running = 0;
  #ended = 0;
  /** Tells the pass that an item has ended. */
  #wake: (() => void) | undefined;
  /** Whether no further item starts. That is final, because the items that were read by then are dropped. */
  #hasStopped = false;
  /** Whether it has met or left a held item. A verdict may free that before the pass ends, so the counts don't tell. */
  #isHeld = false;
  /** The first error of an item that the next attempt runs again. */
  #failure: { error: unknown } | undefined;
  /** The provider's request for a pause that ends last. */
  #pause = { evidence: '', until: 0 };
  /** The first time at which an item that is neither finished nor held can go on. */
  #lookAt: number | undefined;

  constructor(
    private readonly attempt: Attempt,
    private readonly lane: Lane,
    private readonly each: Each<Item>,
  ) {
    const { transport } = attempt.host;
    this.#writes = new ItemWrites(transport, attempt.writes.trace);
    this.#source = new Source(each, {
      name: lane.record.operation,
      downstreamKey: lane.grant.downstream_key,
      logger: transport.logger,
      goesOn: () => this.#goesOn(),
    });
  }

  async run(): Promise<Ending> {
    this.attempt.stepAside?.();
    await this.#skipFinished();
    await this.#startItems().catch((error: unknown) => {
      this.#source.failure = { error };
    });
    await this.#until(() => this.#running === 0);
    await this.#writes.close();
    await this.#source.close();
    return this.#ending();
  }

  async #skipFinished(): Promise<void> {
    const { done, declined } = this.lane.grant.items ?? {};
    for (let cursor = done || declined ? '' : undefined; cursor !== undefined;) {
      const page = await this.#counts(cursor);
      this.#source.skip(page.finished ?? []);
      cursor = page.cursor;
    }
  }

  async #startItems(): Promise<void> {
    while (true) {
      await this.#until(() => this.#running < this.each.limit);
      if (!this.#goesOn()) return;
      const rows = await this.#nextRows();
      if (rows.length > 0) {
        while (this.#pauseLeftMs() && this.#goesOn()) await sleep(Math.min(this.#pauseLeftMs(), POLL_MS));
        if (this.#goesOn()) await this.#claim(rows);
      } else {
        await this.#until(() => this.#again.length > 0 || this.#running === 0);
        if (this.#again.length === 0) return;
      }
    }
  }

  /** One for each free lane, unless the source is slow. */
  async #nextRows(): Promise<Row<Item>[]> {
    const { limit } = this.each;
    const [source, room, until] = [this.#source, limit - this.#running, performance.now() + CARRY_MS];
    const rows = this.#again.splice(0, room);
    const known = rows.length;
    while (rows.length < room && (rows.length === 0 || performance.now() < until)) {
      const row = await (limit === 1 ? source.read() : source.readBehind());
      if (!row) break;
      rows.push(row);
    }
    if (limit > 1) source.check(rows.slice(known));
    return rows;
  }

  async #claim(rows: Row<Item>[]): Promise<void> {
    const [writes, ended] = [this.#writes, this.#ended];
    const paused: Row<Item>[] = [];
    let pauseMs = 0;
    for (const [at, found] of (await writes.claim(rows.map((row) => this.#claimOf(row)))).entries()) {
      const row = rows[at] as Row<Item>;
      if ('grant' in found) void this.#runItem(row, found);
      else if (found instanceof SemelError) {
        if (found.code !== 'wrong_state') writes.error ??= this.#refusal(found);
        else if (!found.retryAfterMs) this.#hasStopped = true;
        else {
          paused.push(row);
          pauseMs = found.retryAfterMs;
        }
      } else if (found.answer === 'indeterminate') this.#isHeld = true;
      else if (found.answer === 'in_progress') this.#lookAgain(found.retry_after_ms);
      else if (found.answer !== 'completed' && found.answer !== 'expired') writes.error ??= claimError(found);
    }
    if (paused.length === 0) return;
    // The outcome of a running item ends the store's pause.
    await this.#until(() => this.#ended !== ended || this.#running === 0);
    this.#again.push(...paused);
    if (this.#ended !== ended) return;
    this.#hasStopped = true;
    this.#lookAt = performance.now() + pauseMs;
  }

  #claimOf({ key, name }: Row<Item>): ClaimCommand {
    const { record, grant, claim } = this.lane;
    const { withinSeconds, limit } = this.each;
    return {
      record: { ...record, key },
      item_of: { record, fence: grant.fence, limit },
      fingerprints: [],
      attempt_id: randomUUID(),
      service: claim.service,
      on_failure: withinSeconds ? 'resend' : 'hold',
      resend_for_s: withinSeconds,
      lease_ms: withinSeconds ? undefined : LEASE_MS,
      labels: idLabel(name),
    };
  }

  /** An invalid item is the fault of this code, and not of the function's caller. */
  #refusal(cause: SemelError): SemelError {
    const message = `An item of the step "${this.lane.record.operation}" was refused: ${cause.message}`;
    return isInvalid(cause) ? new ConfigurationError(message, { cause }) : cause;
  }

  async #runItem(row: Row<Item>, item: Owned): Promise<void> {
    this.#running++;
    try {
      this.#writes.report(item, ...(await this.#try(row, item)));
    } catch (error) {
      // Even reading the application's error may throw, and nothing awaits this promise.
      this.#writes.report(item, 'suspend', failureReport('the item has failed, and its error cannot be read', true));
      this.#writes.error ??= error;
    }
    this.#running--;
    this.#ended++;
    this.#wake?.();
  }

  async #try(row: Row<Item>, item: Owned): Promise<Ended> {
    if (!this.#goesOn() || this.#pauseLeftMs() || !this.#writes.isLive(item)) {
      this.#again.push(row);
      return ['release', { evidence: 'the item was never started' }];
    }
    try {
      await runAsStep(item.record.operation, () => this.each.work.call(undefined, row.item, item.grant.downstream_key));
      return ['complete', { outcome: fromValue(null) }];
    } catch (error) {
      if (error instanceof DeclinedError) return ['complete', { outcome: fromValue(error) }];
      return provesNoEffect(error) ? this.#hadNoEffect(row, error) : this.#failed(row, error);
    }
  }

  #hadNoEffect(row: Row<Item>, { evidence, retryAfterMs }: NoEffectError): Ended {
    const until = performance.now() + (retryAfterMs ?? 0);
    if (until > this.#pause.until) this.#pause = { evidence, until };
    if (retryAfterMs && !row.isRetried && !isLazy(row.item)) {
      row.isRetried = true;
      this.#again.push(row);
    } else {
      this.#warn(row, 'had no effect', evidence);
      this.#failure ??= { error: new NoEffectError(`the item ${JSON.stringify(row.name)}: ${evidence}`) };
    }
    return ['release', { evidence: toNote(evidence).trim() || 'the item has had no effect' }];
  }

  #failed(row: Row<Item>, error: unknown): Ended {
    const { withinSeconds = 0 } = this.each;
    const report = failureReport(failureReason(this.attempt.host.transport, error), true);
    const waitsForCall = error instanceof PendingError && error.waitsUntil;
    const laterMs = error instanceof LaterError ? (error.retryAfterMs ?? 0) : waitsForCall ? INNER_WAIT_MS : undefined;
    if (error instanceof NeedsPersonError) return this.#needsPerson(row, error.message);
    if (laterMs === undefined) {
      if (withinSeconds) this.#failure ??= { error };
      else this.#isHeld = true;
      this.#warn(row, withinSeconds ? 'is sent again' : 'is held', explain(error));
      return ['suspend', report];
    }
    if (laterMs >= withinSeconds * 1000) {
      const advice = 'give the step a longer withinSeconds, or use steps.map';
      return this.#needsPerson(row, `the item waits, but can't be sent again by then; ${advice}`);
    }
    this.#lookAgain(laterMs);
    return ['suspend', { ...report, later_ms: laterMs }];
  }

  #needsPerson(row: Row<Item>, reason: string): Ended {
    this.#isHeld = true;
    this.#warn(row, 'is held', reason);
    return ['suspend', { ...failureReport(reason, false), needs_person: true }];
  }

  #warn({ name }: Row<Item>, fate: string, why: string): void {
    const item = `the item ${JSON.stringify(name)} of the step "${this.lane.record.operation}"`;
    this.attempt.host.transport.logger.warn(`semel: ${item} ${fate}: ${JSON.stringify(why)}`);
  }

  #lookAgain(ms = 0): void {
    this.#lookAt = Math.min(this.#lookAt ?? Number.POSITIVE_INFINITY, performance.now() + ms);
  }

  #pauseLeftMs(): number {
    return Math.max(this.#pause.until - performance.now(), 0);
  }

  #goesOn(): boolean {
    const { attempt, lane } = this;
    const pauseMsMax = attempt.handOverOn ? WORKER_PAUSE_MS_MAX : CALLER_PAUSE_MS_MAX;
    if (this.#writes.error || this.#pauseLeftMs() > pauseMsMax || !attempt.takesItem(lane)) this.#hasStopped = true;
    return !this.#hasStopped;
  }

  async #until(condition: () => boolean): Promise<void> {
    while (!condition()) {
      await new Promise<void>((resolve) => {
        this.#wake = resolve;
      });
    }
  }

  async #ending(): Promise<Ending> {
    const { attempt, lane } = this;
    const [{ failure, conflict }, retryAfterMs] = [this.#source, this.#pauseLeftMs()];
    if (retryAfterMs && (this.#failure || this.#hasStopped)) {
      throw new NoEffectError(this.#pause.evidence, { retryAfterMs });
    }
    if (!attempt.takesItem(lane)) return 'paused';
    if (this.#writes.error) throw this.#writes.error;
    if (failure?.error instanceof LaterError) return this.#waits(failure.error);
    if (failure?.error instanceof NeedsPersonError) {
      const message = `The items of the step "${lane.record.operation}" threw NeedsPersonError. Throw it in the step's function.`;
      throw new ConfigurationError(message, { cause: failure.error });
    }
    if (failure) throw failure.error;
    const { done = 0, declined = 0, open, accepted } = await this.#counts();
    if (conflict !== undefined && !this.#hasStopped && !accepted) {
      throw new NeedsPersonError(
        `different items have the id ${JSON.stringify(conflict)}, and only the first has run; give the others ids of their own, or leave them out, and then continue the call`,
      );
    }
    if (this.#failure?.error instanceof NoEffectError && this.#hasStopped && this.#lookAt !== undefined) {
      // An earlier attempt would only be refused, and its wait would hide this failure.
      const retryAfterMs = Math.max(this.#lookAt - performance.now(), 0);
      throw new NoEffectError(this.#failure.error.evidence, { retryAfterMs });
    }
    if (this.#failure) throw this.#failure.error;
    if (this.#lookAt !== undefined || this.#hasStopped) {
      const waitMs = Math.max((this.#lookAt ?? 0) - performance.now(), WAIT_MS_MIN);
      return this.#waits(new LaterError({ retryAfterMs: Math.min(waitMs, WAIT_MS_MAX) }));
    }
    // A verdict wakes it.
    if (this.#isHeld || open) return this.#waits(new LaterError({ retryAfterMs: WAIT_MS_MAX }));
    lane.outcome = Outcome.json({ done, declined });
    return 'result';
  }

  #waits(later: LaterError): Ending {
    this.lane.later = later;
    this.lane.failure = { error: later };
    return 'later';
  }

  /** Repeats the step's claim, which writes nothing. */
  async #counts(finishedAfter?: string): Promise<ItemCounts> {
    const { attempt, lane } = this;
    const claim = { ...lane.claim, step_of: { ...lane.claim.step_of, finished_after: finishedAfter } };
    const call = { owner: true, trace: attempt.writes.trace };
    const answer = await attempt.host.transport.call<ClaimAnswer>('claim', claim, call);
    if (answer.answer !== 'new' || answer.fence !== lane.grant.fence || !answer.items) throw new LeaseLostError();
    return answer.items;
  }
}
