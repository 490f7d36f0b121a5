// Claims the items of `steps.each`, renews their leases, and reports how they have ended.
import { withdraw } from '../attempt/claiming.js';
import { Clock } from '../attempt/driver.js';
import { Lease, NEVER } from '../attempt/protocol.js';
import type { Held } from '../attempt/requests.js';
import { extendRows, type RowReport, reportRows } from '../attempt/rows.js';
import { isTemporary } from '../transport/reports.js';
import type { TraceContext } from '../transport/telemetry.js';
import type { Transport } from '../transport/transport.js';
import { SemelError } from '../values/errors.js';
import type { ClaimAnswer, ClaimCommand, NoGrant } from '../values/wire.js';

/** How long a report waits for a claim to travel with. */
export const CARRY_MS = 20;

/** A granted item. */
export interface Owned extends Held {
  lease: Lease;
  untrack(): void;
}

/** No claim overtakes a report, so the store never has more items open than run side by side. */
export class ItemWrites {
  /** Why a write has failed. The pass must then end. */
  error: unknown;
  readonly #clock = new Clock();
  readonly #owned = new Set<Owned>();
  readonly #reports: (RowReport & { row: Owned })[] = [];
  /** The last batch. One is under way at a time. */
  #turn: Promise<unknown> = Promise.resolve();
  #carryTimer: NodeJS.Timeout | undefined;
  #renewalTimer: NodeJS.Timeout | undefined;
  #renewsAt = NEVER;
  #sleptMs = 0;

  constructor(
    private readonly transport: Transport,
    private readonly trace: TraceContext | undefined,
  ) {}

  /** Sends the waiting reports, and then these claims. */
  async claim(claims: ClaimCommand[]): Promise<(Owned | NoGrant | SemelError)[]> {
    const { transport, trace } = this;
    if (!transport.reports.isEmpty) {
      const records = claims.map(({ record }) => record);
      await transport.reports.beforeClaim(records, { forClaim: true });
    }
    const { sentAt, answers } = await this.#send(claims);
    return claims.map((claim, at) => {
      const answer = answers[at] as ClaimAnswer | SemelError;
      if (isTemporary(answer) && (answer as SemelError).code !== 'cluster_changed') withdraw(transport, claim, trace);
      if (answer instanceof SemelError || answer.answer !== 'new') return answer;
      const untrack = transport.reports.track({ record: claim.record, fence: answer.fence });
      const item = { claim, record: claim.record, grant: answer, lease: new Lease(), untrack };
      item.lease.extend(sentAt, answer.lease_ms);
      this.#owned.add(item);
      this.#renewBy(item.lease.renewAt);
      return item;
    });
  }

  /** Whether enough of its lease is left to start its effect. */
  isLive(item: Owned): boolean {
    return this.#now() < item.lease.lastStartAt;
  }

  report(item: Owned, method: RowReport['method'], params: object): void {
    this.#owned.delete(item);
    this.#reports.push({ row: item, method, params });
    this.#carryTimer ??= setTimeout(() => this.#flush(), CARRY_MS);
  }

  /** Sends the last reports. Call it once every item has ended. */
  async close(): Promise<void> {
    clearTimeout(this.#renewalTimer);
    await this.#flush();
  }

  async #flush(): Promise<void> {
    await this.#send([]).catch((error: unknown) => {
      this.error ??= error;
    });
  }

  #send(claims: ClaimCommand[]): Promise<{ sentAt: number; answers: unknown[] }> {
    const { transport, trace } = this;
    const send = async () => {
      // A report that went alone has failed meanwhile, so its item is still open.
      if (this.error && claims.length > 0) throw this.error;
      clearTimeout(this.#carryTimer);
      this.#carryTimer = undefined;
      const [reports, sentAt] = [this.#reports.splice(0), this.#now()];
      // The caller need not wait out an outage, because a worker goes on after it.
      const call = { trace, timeoutMs: Math.min(transport.timeoutMs, transport.reportTimeoutMs) };
      try {
        const { error, answers } = await reportRows(transport, reports, { method: 'claim', commands: claims }, call);
        this.error ??= error;
        return { sentAt, answers };
      } finally {
        for (const { row } of reports) row.untrack();
      }
    };
    const sent = this.#turn.then(send, send);
    this.#turn = sent;
    return sent;
  }

  /** The time of the leases, which run on while the machine sleeps. */
  #now(): number {
    this.#sleptMs += this.#clock.sleptMs();
    return performance.now() + this.#sleptMs;
  }

  /** A timer that is set too early stays, because most items end before it fires. */
  #renewBy(at: number): void {
    if (at >= this.#renewsAt) return;
    clearTimeout(this.#renewalTimer);
    this.#renewsAt = at;
    this.#renewalTimer = setTimeout(() => this.#renew(), Math.max(1, at - this.#now())).unref();
  }

  async #renew(): Promise<void> {
    const now = this.#now();
    // Leases that are nearly due share the request.
    const due = [...this.#owned].filter(({ lease }) => now >= lease.renewAt - lease.leaseMs / 6);
    for (const { lease } of due) lease.renewAt = now + lease.leaseMs / 3;
    this.#renewsAt = NEVER;
    for (const { lease } of this.#owned) this.#renewBy(lease.renewAt);
    if (!due[0]) return;
    const call = { trace: this.trace, timeoutMs: due[0].lease.leaseMs / 2 };
    // After a failure, the next renewal tries again, and the item's report tells whether its lease has lasted.
    const answers = await extendRows(this.transport, 'renew', due, call).catch(() => []);
    for (const [at, answer] of answers.entries()) {
      if (!(answer instanceof SemelError)) due[at]?.lease.extend(now, answer.lease_ms);
    }
  }
}
