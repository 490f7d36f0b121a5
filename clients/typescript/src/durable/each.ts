// `steps.each`: one attempt's way through the items of a step. The store counts them. See conformance/durable.md.
import { randomUUID } from 'node:crypto';
import { NOT_STARTED } from '../attempt/claiming.js';
import { Clock } from '../attempt/driver.js';
import { PlainAttempt } from '../attempt/plain.js';
import { CALL, type Ending } from '../attempt/protocol.js';
import { failureReason, failureReport, type Held } from '../attempt/requests.js';
import { claimRows, extendRows, type RowReport, reportRows, shortestMs } from '../attempt/rows.js';
import { type StepId, stepKey } from '../stored/step-keys.js';
import { claimError } from '../transport/answers.js';
import { isDisowned } from '../transport/key-status.js';
import { sleep } from '../transport/retry.js';
import type { Call } from '../transport/transport.js';
import {
  ConfigurationError,
  DeclinedError,
  explain,
  isInvalid,
  LaterError,
  LeaseLostError,
  NeedsPersonError,
  provesNoEffect,
  SemelError,
  UnrecordedError,
} from '../values/errors.js';
import { idLabel } from '../values/labels.js';
import { BATCH_ITEMS_MAX, toNote } from '../values/limits.js';
import { fromValue, Outcome } from '../values/outcome.js';
import type { ClaimAnswer, ClaimCommand } from '../values/wire.js';
import { runAsStep } from './ambient.js';
import type { Attempt } from './attempt.js';
import type { Lane } from './lane.js';
import type { EachOptions } from './steps.js';

/** The longest `Retry-After` that is slept through, because a further attempt reads all items again. */
const SLEEP_MS_MAX = 5000;
/** How long the step waits for items that another attempt still has, and for held ones. A verdict wakes it. */
const BUSY_WAIT_MS = 1000;
const HELD_WAIT_MS = 3_600_000;

export interface Each<Item> extends EachOptions<Item> {
  items: Iterable<Item> | AsyncIterable<Item>;
  work: (item: Item, key: string) => unknown;
}

type Entry<Item> = { item: Item; id: StepId };
type Owned<Item> = Entry<Item> & Held;

export class Pass<Item> {
  #isBusy = false;
  #isHeld = false;
  #isRefused = false;
  /** Whether the last item has had an outcome, so that a provider's pause is no sign of an outage. */
  #maySleep = false;
  /** The first error of an item that the next attempt sends again. */
  #failure: { error: unknown } | undefined;

  constructor(
    private readonly attempt: Attempt,
    private readonly lane: Lane,
    private readonly each: Each<Item>,
  ) {}

  async run(): Promise<Ending> {
    const { attempt, lane, each } = this;
    const batch: Entry<Item>[] = [];
    for await (const item of each.items) {
      if (batch.push({ item, id: each.id(item) }) < BATCH_ITEMS_MAX) continue;
      await this.#runBatch(batch.splice(0));
      if (!this.#goesOn()) break;
    }
    await this.#runBatch(batch);
    if (!attempt.takesItem(lane)) return 'paused';
    if (this.#failure) throw this.#failure.error;
    const answer = await attempt.host.transport.call<ClaimAnswer>('claim', lane.claim, { owner: true });
    if (answer.answer !== 'new' || answer.fence !== lane.grant.fence || !answer.items) throw new LeaseLostError();
    const { done = 0, declined = 0, open, pause_ms = 0 } = answer.items;
    const isBusy = this.#isBusy || this.#isRefused;
    if (isBusy || this.#isHeld || open) {
      lane.later = new LaterError({ retryAfterMs: isBusy ? Math.max(pause_ms, BUSY_WAIT_MS) : HELD_WAIT_MS });
      lane.failure = { error: lane.later };
      return 'later';
    }
    lane.outcome = Outcome.json({ done, declined });
    return 'result';
  }

  #goesOn(): boolean {
    return !this.#isRefused && this.attempt.takesItem(this.lane);
  }

  #claimOf({ id }: Entry<Item>): ClaimCommand {
    const { record, grant, claim } = this.lane;
    const { withinSeconds } = this.each;
    if ([id].flat().join() === '') {
      throw new ConfigurationError(`An item of the step "${record.operation}" has no id. Give each its own.`);
    }
    return {
      record: { ...record, key: stepKey(grant.downstream_key, id) },
      item_of: { record, fence: grant.fence },
      fingerprints: [],
      attempt_id: randomUUID(),
      service: claim.service,
      staged: true,
      never_retake: true,
      on_failure: withinSeconds ? 'resend' : 'hold',
      resend_for_s: withinSeconds,
      labels: idLabel(id),
    };
  }

  /** Claims the items again for as long as that gets some of them further. An id may occur twice, for example. */
  async #runBatch(entries: Entry<Item>[]): Promise<void> {
    while (entries.length > 0 && this.#goesOn()) {
      const [clock, claims] = [new Clock(), entries.map((entry) => this.#claimOf(entry))];
      const [owned, busy]: [Owned<Item>[], Entry<Item>[]] = [[], []];
      let refusal: SemelError | undefined;
      for (const [position, answer] of (await claimRows(this.attempt.host.transport, claims)).entries()) {
        const [entry, claim] = [entries[position] as Entry<Item>, claims[position] as ClaimCommand];
        if (answer instanceof SemelError) refusal ??= answer;
        else if (answer.answer === 'new') owned.push({ ...entry, claim, record: claim.record, grant: answer });
        else if (answer.answer === 'in_progress') busy.push(entry);
        else if (answer.answer === 'indeterminate') this.#isHeld = true;
        else if (answer.answer !== 'completed' && answer.answer !== 'expired') refusal ??= claimError(answer);
      }
      const sleepMs = owned.length > 0 ? await this.#runOwned(owned, clock) : undefined;
      if (refusal) throw isInvalid(refusal) ? new ConfigurationError(refusal.message, { cause: refusal }) : refusal;
      if (sleepMs) await sleep(sleepMs);
      this.#isBusy ||= busy.length === entries.length;
      entries = busy.length === entries.length ? [] : [...owned, ...busy];
    }
  }

  /** Takes the items that have run out of `rest`, and releases the others. Returns how long a provider asks to sleep. */
  async #runOwned(rest: Owned<Item>[], clock: Clock): Promise<number | undefined> {
    const { transport } = this.attempt.host;
    const leaseMs = shortestMs(rest.map(({ grant }) => grant));
    const renew = async (call: Call): Promise<number> => {
      const rows = [...rest];
      const answers = await extendRows(transport, 'renew', rows, call);
      // The first ones may have been reported meanwhile.
      return Math.min(leaseMs, shortestMs(answers.slice(rows.length - rest.length)));
    };
    const lease = new PlainAttempt(transport, clock, leaseMs, { renew });
    const reports: RowReport[] = [];
    let evidence = NOT_STARTED;
    try {
      await lease.enter(undefined);
      for (let row = rest[0]; row && this.#goesOn(); row = rest[0]) {
        // The store checks each `begin` against a stop and the last outcomes, so none is sent ahead.
        const begun = lease.isLive(CALL) && (await this.#report(reports.splice(0), row));
        if (begun instanceof SemelError && !isDisowned(begun)) throw begun;
        this.#isRefused = begun instanceof SemelError || !lease.isLive(CALL) || !begun;
        if (this.#isRefused) break;
        const [report, maySleep] = [await this.#runItem(row), this.#maySleep];
        this.#maySleep = !(report instanceof SemelError) && report.method === 'complete';
        if (report instanceof SemelError) {
          evidence = toNote(report.message).trim() || evidence;
          if (maySleep && report.retryAfterMs && report.retryAfterMs <= SLEEP_MS_MAX) return report.retryAfterMs;
          throw report;
        }
        reports.push(report);
        rest.shift();
      }
      return undefined;
    } finally {
      lease.stop();
      for (const [at, row] of rest.entries()) {
        reports.push({ row, method: 'release', params: { evidence: at === 0 ? evidence : NOT_STARTED } });
      }
      await this.#report(reports);
    }
  }

  /** Returns the item's report, or its `NoEffectError`. */
  async #runItem(row: Owned<Item>): Promise<RowReport | SemelError> {
    const { transport } = this.attempt.host;
    const { operation } = row.record;
    try {
      await runAsStep(operation, () => this.each.work.call(undefined, row.item, row.grant.downstream_key));
      return { row, method: 'complete', params: { outcome: fromValue(null) } };
    } catch (error) {
      if (error instanceof DeclinedError) return { row, method: 'complete', params: { outcome: fromValue(error) } };
      if (provesNoEffect(error)) return error;
      transport.logger.warn(
        `semel: an item of the step "${operation}" has an unknown outcome: ${JSON.stringify(explain(error))}`,
      );
      this.#isHeld = true;
      if (this.each.withinSeconds) this.#failure ??= { error };
      const reason = error instanceof NeedsPersonError ? error.message : failureReason(transport, error);
      return { row, method: 'suspend', params: failureReport(reason, true) };
    }
  }

  /** Returns the answer to the `begin` of the next item. */
  async #report(reports: RowReport[], next?: Held): Promise<unknown> {
    const { error, begun } = await reportRows(this.attempt.host.transport, reports, next);
    if (error) throw new UnrecordedError(fromValue(null), error);
    return begun;
  }
}
