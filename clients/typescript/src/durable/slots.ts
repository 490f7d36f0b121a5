// A bulkhead for the worker: it decides which due calls start, so that no function or call stops the others.
//
// A call whose last attempts have lapsed is a *suspect*, because it may have killed their processes. It runs alone.
// Any crash gives every running call one lapse, so those with only one start together, apart from the rest.
// While other calls are due too, suspects get about half of the time.
//
// A mailing may run for hours. So a call gives up its slot a moment after it has begun a step with items, and goes on.

export const SLOTS = 8;
/** If there are several functions, this many slots are kept for those that have none. */
const RESERVED = 2;
/** A suspect and another call wait this long for each other, for each lapse after the first, in case one hangs. */
const APART_MS = 10_000;
const APART_MS_MAX = 60_000;
const APART_FIRST_MS = 2000;
/** A step with items keeps its slot for this long, so that short ones stay within `SLOTS`. */
export const ASIDE_AFTER_MS = 1000;
/** How many calls may run without a slot. Further ones keep theirs. */
const ASIDE_MAX = 64;

export interface DueCall {
  id: string;
  function: object;
  lapses: number;
}

function apartMs({ lapses }: DueCall): number {
  return lapses > 1 ? Math.min((lapses - 1) * APART_MS, APART_MS_MAX) : APART_FIRST_MS;
}

export class Slots {
  /** Each call, with the time at which it started. */
  readonly running = new Map<DueCall, number>();
  /** The running calls that are ready to give up their slots, in that order. */
  readonly #aside = new Set<DueCall>();
  /** The suspect that waits for the running calls to end. */
  #waiting: DueCall | undefined;
  #suspectsSince: number | undefined;
  #othersUntil = Number.NEGATIVE_INFINITY;

  /** Whether a call of one of the client's `count` functions could start now. */
  isOpenTo(durable: object, count: number, now: number): boolean {
    return this.#isOpen(now) && this.#hasRoom(durable, count);
  }

  /** Gives slots to the calls that may start. */
  take<Call extends DueCall>(due: Call[], count: number, now: number): Call[] {
    const ids = new Set([...this.running.keys()].map(({ id }) => id));
    const fresh = due.filter(({ id }) => !ids.has(id));
    const chosen = this.#isOpen(now) ? this.#choose(fresh, now) : [];
    return chosen.filter((call) => this.#hasRoom(call.function, count) && this.running.set(call, now));
  }

  release(call: DueCall): void {
    this.running.delete(call);
    this.#aside.delete(call);
  }

  stepAside(call: DueCall): void {
    if (this.running.has(call)) this.#aside.add(call);
  }

  get free(): number {
    return SLOTS - this.#inSlots().length;
  }

  #inSlots(): DueCall[] {
    const aside = new Set(this.#aside.values().take(ASIDE_MAX));
    return [...this.running.keys()].filter((call) => !aside.has(call));
  }

  #choose<Call extends DueCall>(due: Call[], now: number): Call[] {
    const others = due.filter(({ lapses }) => !lapses);
    const [suspect] = due.filter(({ lapses }) => lapses).sort((a, b) => a.lapses - b.lapses);
    const [hasWaited, since] = [this.#waiting, this.#suspectsSince];
    this.#waiting = undefined;
    const isTheirTurn = hasWaited || (since !== undefined && now < since + APART_MS);
    if (suspect && (isTheirTurn || others.length === 0) && this.#isClearFor(suspect, now)) {
      this.#suspectsSince ??= now;
      return suspect.lapses === 1 ? due.filter(({ lapses }) => lapses === 1) : [suspect];
    }
    if (suspect && hasWaited) {
      this.#waiting = suspect;
      return [];
    }
    if (since !== undefined) this.#othersUntil = now + Math.min(now - since, APART_MS_MAX);
    this.#waiting = now >= this.#othersUntil ? suspect : undefined;
    this.#suspectsSince = this.#waiting && now;
    return others;
  }

  #isOpen(now: number): boolean {
    if ([...this.running].some(([call, started]) => call.lapses && now < started + apartMs(call))) return false;
    return !this.#waiting || this.#isClearFor(this.#waiting, now);
  }

  #isClearFor(suspect: DueCall, now: number): boolean {
    return [...this.running.values()].every((started) => now >= started + apartMs(suspect));
  }

  #hasRoom(durable: object, count: number): boolean {
    const inSlots = this.#inSlots();
    const mustShare = count > 1 && inSlots.some((call) => call.function === durable);
    return inSlots.length < SLOTS - (mustShare ? RESERVED : 0);
  }
}
