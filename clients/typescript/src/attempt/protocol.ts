// One attempt at a key, with or without steps, as a state machine without I/O or clocks. A driver reports each event
// through `handle`, carries out the actions that it gets, and sends `tick` at `wakeAt`. Times are in milliseconds.
// The traces in conformance/traces specify it, and conformance/durable.md explains them.

/** Stands for the call itself where a step's id is expected. */
export const CALL = 'call';

/** How long a step's result waits for a write that can carry it. */
const HOLD_MS = 20;
const READS_MAX = 16;
/** How long the code beside a step gets to reach its next one. */
const GRACE_MS = 10;
/** How long a replay waits for the next recorded step, which changed code may never reach. */
const ORDER_WAIT_MS = 2000;
const PARALLEL_ORDER_WAIT_MS = 10_000;
/** How long a refusal or an error waits for a running step, whose own function may be waiting for it. */
const STALL_MS = 30_000;
const PAUSE_MS_MIN = 30;
/** Further inner calls run as if nobody had called them from a durable function. */
const LINKS_MAX = 256;
/** The store allows a call this many other steps. */
export const STEPS_MAX = 256;
const RECEIPT_TRIES_MAX = 5;
export const NEVER = Number.POSITIVE_INFINITY;

export type Kind = 'retry' | 'once' | 'resend' | 'transaction' | 'link' | 'each';
/** How a step's function has ended. After `error` or `later`, it may have taken effect. `absent` is a check's verdict. */
export type Ending = 'result' | 'refusal' | 'no_effect' | 'error' | 'later' | 'needs_person' | 'absent' | 'paused';
export type Finding = 'found' | 'not_found' | 'refused' | 'later' | 'needs_person' | 'undecided';
/**
 * What came of a write. `result` and `refusal` are replays, `refused` is final, and `lost` has no answer. `invalid` is a
 * refusal that this code will always get.
 */
export type Answer = 'ok' | 'freed' | 'result' | 'refusal' | 'in_progress' | 'held' | 'refused' | 'invalid' | 'lost';
/** How the function has ended. A refusal is a `result` here, and `code` is an error that this code will always have. */
export type End = 'result' | 'error' | 'code' | 'interrupted';
/** How an attempt without steps ends. The first three are its owner's own word, and the others are the SDK's. */
export type PlainEnding = 'result' | 'no_effect' | 'unknown' | 'error' | 'unstarted';
/** Why an attempt can start no further step. */
export type Cause =
  'error' | 'store' | 'lease' | 'misuse' | 'skipped' | 'cancelled' | 'stalled' | 'order' | 'hand_over' | 'later';
type State =
  | 'queued' // It waits for its claim.
  | 'claiming'
  | 'blocked' // The store has told it to wait.
  | 'late' // Its grant came so late that it needs a renewal first.
  | 'running'
  | 'waiting' // It has asked to run later, and is reported when no other step can go on.
  | 'ended' // It waits for its report.
  | 'ready' // Its result waits for its turn.
  | 'declined' // Its refusal waits for the other steps.
  | 'failed'; // Its error waits for the other steps.

const UNSETTLED: Record<Finding, Ending> = {
  found: 'result',
  not_found: 'later',
  refused: 'later',
  later: 'later',
  needs_person: 'needs_person',
  undecided: 'no_effect',
};
const ENDINGS: Partial<Record<Cause, string>> = {
  hand_over: 'hand_over',
  stalled: 'keep',
  order: 'keep',
  later: 'wait',
  skipped: 'hold',
};
const REPORTED: Record<string, string> = { complete: 'result', release: 'freed', suspend: 'pending' };

/** Bounds a receipt's transactions under one grant, and how often one call settles its key from the table. */
export function mayTryAgain(tries: number): boolean {
  return tries < RECEIPT_TRIES_MAX;
}

export interface Action {
  do: 'send' | 'queue' | 'renew' | 'run' | 'give' | 'reject' | 'answer' | 'settle';
  step: string;
  /** The verb of a write, what is given or answered, or why a step is rejected. */
  what?: string;
  /** The steps whose results a write carries. */
  after?: string;
  reads?: readonly string[];
  /** How the call's attempt ends, or `checked` or `needs_person` in a step's report. */
  ending?: string;
  /** The steps that a write reports as reached without a claim. */
  reached?: readonly string[];
}

export interface Terms {
  /** The grant's `order`. */
  order?: readonly string[];
  /** The links of earlier attempts. */
  links?: readonly string[];
  /** The grant's `begun_steps`, which a restore has left incomplete if it `mayLackSteps`. */
  earlier?: readonly string[];
  mayLackSteps?: boolean;
  /** The grant's members of these names. The lists count only if it `takesReached`. */
  takesReads?: boolean;
  takesReached?: boolean;
  results?: Iterable<string>;
  openReads?: Iterable<string>;
  /** The attempt does not own the key: only optional steps are left, or a proxy reports for it. */
  hasResult?: boolean;
  /** The steps share an event loop. */
  settles?: boolean;
  /** Bounds the wait of a step's claim. */
  patienceMs?: number;
  /** The attempt has no steps. If it `isStaged`, it sends `begin` before its first effect. */
  isPlain?: boolean;
  isStaged?: boolean;
}

/** A lease as its owner counts it. No effect starts in its last twentieth. */
export class Lease {
  leaseMs = 0;
  lastStartAt = -NEVER;
  renewAt = NEVER;

  /** Counting from before the request was sent makes the lease end earlier here than in the store. */
  extend(sentAt: number, leaseMs: number): void {
    this.leaseMs = leaseMs;
    this.lastStartAt = Math.max(this.lastStartAt, sentAt + leaseMs - Math.floor(leaseMs / 20));
    this.renewAt = sentAt + Math.max(Math.floor(leaseMs / 3), PAUSE_MS_MIN);
  }

  shorten(now: number, sleptMs: number): void {
    this.lastStartAt -= sleptMs;
    this.renewAt = Math.min(this.renewAt, Math.max(this.renewAt - sleptMs, now + PAUSE_MS_MIN));
  }
}

class Step extends Lease {
  state: State = 'queued';
  ending: Ending | undefined;
  /** Whether the function has stopped waiting for it. */
  isAbandoned = false;
  /** Whether another step has been reached since its claim was sent, so that it may not have to wait after all. */
  isOvertaken = false;
  /** Whether its check has ended it, so that nothing was sent. */
  isChecked = false;
  retryAt = NEVER;
  giveUpAt = NEVER;
  readonly isRead: boolean;

  constructor(
    readonly id: string,
    readonly kind: Kind,
    readonly isOptional = false,
    readonly isEnclosed = false,
  ) {
    super();
    this.isRead = kind === 'retry' && !isOptional;
  }

  get report(): Action {
    const { id: step, ending, isChecked } = this;
    if (ending === 'result' || ending === 'refusal' || ending === 'absent') {
      const what = ending === 'absent' ? 'release' : 'complete';
      return { do: 'send', step, what, ending: isChecked ? 'checked' : undefined };
    }
    if (ending === 'needs_person') return { do: 'send', step, what: 'suspend', ending };
    const isHarmless = ending === 'no_effect' || this.kind === 'retry' || this.kind === 'each' || isChecked;
    return { do: 'send', step, what: isHarmless ? 'release' : 'suspend' };
  }
}

/** Results are written one at a time, so the log has them in the order in which the function gets them. */
export class Protocol {
  wakeAt = NEVER;
  /** Whether the attempt needs a `tick` to go on, and not only to renew a lease. */
  needsTick = false;
  failure: { cause: Cause; step: string } | undefined;
  /** Whether it is too late for a further step. */
  isClosed = false;
  /** The steps that have begun, until they are given to the function. */
  readonly steps = new Map<string, Step>();
  readonly begun = new Set<string>();
  readonly call = new Step(CALL, 'retry');
  /** Without steps: whether an effect may have started. */
  hasActed = false;

  readonly #terms: Terms;
  readonly #order: string[];
  readonly #recorded: Set<string>;
  readonly #links: Set<string>;
  readonly #results: Set<string>;
  readonly #openReads: Set<string>;
  /** Whether a result may travel with a later write. */
  readonly #carries: boolean;
  /** The steps that `added` was asked about, and the one that must begin next, because the answer was yes. */
  readonly #asked = new Set<string>();
  #expected: string | undefined;
  /** Whether the store has found a write invalid, which no further attempt can change. */
  #isInvalid = false;
  /** The writes in flight. Only claims go side by side. */
  readonly #writes = new Map<string, { write: Action; sentAt: number }>();
  #actions: Action[] = [];
  #now = 0;
  #movedAt = 0;
  /** When the machine was last found to have slept, and for how long in all. */
  #sleptAt = -NEVER;
  #sleptMs = 0;
  #isStaged: boolean;
  /** Without steps: whether the store may count an effect as started. */
  #mayBeBegun: boolean;
  /** The step whose result waits for the next write, and when it goes alone. */
  #held: string | undefined;
  #heldUntil = NEVER;
  #mustFlush = false;
  #reads: readonly string[] = [];
  #reached: readonly string[] = [];
  /** What the function has just been given, until its code has reacted. */
  #given: string | undefined;
  #end: End | undefined;
  /** Whether a refusal was given beside a waiting step. No step starts then, because it may be an undo. */
  #isBarred = false;
  /** Whether steps have run side by side. */
  #isParallel = false;
  #isSettling = false;
  #isStalled = false;
  #isHandingOver = false;
  #hasLeftSteps = false;
  #hasNewResult = false;
  #hasSkipped = false;

  constructor(terms: Terms) {
    this.#terms = terms;
    this.#order = [...(terms.order ?? [])];
    this.#recorded = new Set(terms.order);
    this.#links = new Set(terms.links);
    this.#results = new Set(terms.takesReached ? terms.results : undefined);
    this.#openReads = new Set(terms.takesReached ? terms.openReads : undefined);
    this.#carries = Boolean(terms.takesReads || terms.takesReached) && !terms.hasResult;
    this.#isStaged = terms.isStaged === true;
    this.#mayBeBegun = !terms.isStaged;
  }

  /** `event` calls one of the public methods below. */
  handle(now: number, event: (protocol: Protocol) => void): Action[] {
    this.#now = now;
    this.#actions = [];
    this.wakeAt = NEVER;
    event(this);
    while (!this.#mustWait() && ((this.steps.size > 0 && this.#giveNext()) || this.#writeNext())) this.wakeAt = NEVER;
    if (!this.#mustWait()) this.wakeAt = Math.min(this.wakeAt, this.#heldUntil);
    this.needsTick = this.wakeAt < NEVER;
    this.wakeAt = Math.min(this.wakeAt, this.#nextRenewal().renewAt);
    return this.#actions;
  }

  // Questions, which change nothing

  /** Whether enough of the lease is left to start or commit an effect. */
  isLive(now: number, id: string): boolean {
    return (id === CALL && this.#terms.hasResult) || now < (this.leaseOf(id)?.lastStartAt ?? -NEVER);
  }

  leaseOf(id: string): Step | undefined {
    return id === CALL ? this.call : this.steps.get(id);
  }

  /** Whether an inner call becomes the step `id`. `inside` is the step whose function makes the call. */
  takesLink(id: string, inside: string | undefined): boolean {
    const step = inside ? this.steps.get(inside) : undefined;
    // An optional step counts as an effect already, and may fail. A replay skips finished items and their calls.
    if (inside && (step?.state !== 'running' || step.isOptional || step.kind === 'each')) return false;
    if (this.isClosed || this.begun.has(id)) return false;
    return this.#links.has(id) || !(this.#terms.hasResult || this.#links.size >= LINKS_MAX);
  }

  /** Whether an `each` step may go on to its next item. */
  takesItem(now: number, id: string): boolean {
    return !(this.failure || this.#isHandingOver) && this.isLive(now, id);
  }

  /** Whether the call can have so many further steps. */
  hasRoom(count: number): boolean {
    return [...this.begun].filter((id) => !this.#links.has(id)).length + count <= STEPS_MAX;
  }

  // Events

  start(sentAt: number, leaseMs: number): void {
    if (!this.#terms.hasResult) this.#extend(this.call, sentAt, leaseMs);
    if (this.#terms.isPlain) this.call.state = 'running';
    else if (this.isLive(this.#now, CALL)) this.#run(this.call);
    else this.#renewLate(this.call);
  }

  /** `isBeside`: known not to come from the function's own code path. `isEnclosed`: from another step's function. */
  begin(id: string, kind: Kind, isOptional: boolean, isBeside: boolean, isEnclosed: boolean): void {
    const isInside = isEnclosed && kind !== 'link';
    if (isInside || this.begun.has(id)) return void this.#reject(id, isInside ? 'inside' : 'repeated');
    if (this.isClosed || (this.#expected ?? id) !== id) return void this.#reject(id, 'unexpected');
    this.#expected = undefined;
    this.#isParallel ||= !isEnclosed && (isBeside || this.steps.size > 0);
    this.#hasLeftSteps ||= this.#end !== undefined;
    const step = new Step(id, kind, isOptional, isEnclosed);
    this.begun.add(id);
    if (kind === 'link') this.#links.add(id);
    for (const other of this.steps.values()) {
      if (other.state === 'waiting' && !other.leaseMs) other.state = 'queued'; // It is no longer the attempt's last step.
    }
    this.steps.set(id, step);
    this.#movedAt = this.#now;
    if (this.#hasLostRace(step)) {
      step.state = 'blocked';
      step.retryAt = this.#now + PARALLEL_ORDER_WAIT_MS;
    } else if (step.isRead && this.#needsNoClaim(id)) {
      if (this.#now >= this.call.lastStartAt || this.failure || this.#isHandingOver) return;
      if (this.#openReads.has(id)) this.#reached = [...this.#reached, id];
      this.#run(step);
    }
  }

  /**
   * Answers whether this call takes a step that a deploy has added. That depends on the steps that have begun so far, and
   * the guards make those the same in every attempt.
   */
  added(id: string, isInMap: boolean): void {
    const { earlier = [], hasResult, mayLackSteps } = this.#terms;
    if (isInMap || [...this.steps.values()].some((one) => !one.isAbandoned)) return void this.#reject(id, 'beside');
    if (this.#asked.has(id) || this.begun.has(id)) return void this.#reject(id, 'asked');
    if (this.isClosed || this.#expected) return void this.#reject(id, 'unexpected');
    this.#asked.add(id);
    if (earlier.includes(id)) {
      this.#expected = id;
    } else if (!hasResult) {
      if (mayLackSteps) return void this.#reject(id, 'restored');
      if (earlier.every((one) => this.begun.has(one))) this.#expected = id;
    }
    this.#actions.push({ do: 'answer', step: id, what: this.#expected ? 'yes' : 'no' });
  }

  /** `canWait`: the result is small enough to travel with the next write, and proves nothing about a restore. */
  ended(id: string, ending: Ending, canWait: boolean): void {
    const step = this.steps.get(id) as Step;
    this.#movedAt = this.#now;
    step.ending = ending;
    step.state = step.leaseMs ? 'ended' : 'queued';
    if (ending === 'no_effect' || ending === 'error') {
      if (!step.isOptional) this.#fail('error', id);
    } else if (ending === 'later') {
      this.#postpone(step);
    } else if (ending === 'paused') {
      this.#fail(this.#isHandingOver ? 'hand_over' : 'lease', id);
    } else if (ending !== 'needs_person' && canWait && this.#carries && this.steps.size === 1 && !this.failure) {
      if (!step.leaseMs && this.#reads.length < READS_MAX) {
        this.#reads = [...this.#reads, id];
        this.#makeReady(step);
      } else if (this.#now < step.lastStartAt) {
        this.#held = id;
        this.#heldUntil = this.#now + HOLD_MS;
        this.#makeReady(step);
      }
    }
  }

  /** A step's check has run in place of its function. The grant says whether a "no" counts by now. */
  checked(id: string, finding: Finding, isSettled: boolean, maySend: boolean): void {
    const step = this.steps.get(id) as Step;
    const counts = isSettled && (finding === 'refused' || (finding === 'not_found' && !maySend));
    if (maySend && (finding === 'not_found' || finding === 'undecided') && this.#now < step.lastStartAt) {
      this.#run(step);
      return;
    }
    step.isChecked = true;
    this.ended(id, counts ? (finding === 'refused' ? 'refusal' : 'absent') : UNSETTLED[finding], false);
  }

  /** A refusal has made a read pointless. If it waits, it is recorded as declined, so no replay resumes it. */
  abandoned(id: string): void {
    const step = this.steps.get(id);
    if (!step?.isRead || step.ending !== 'later' || this.failure) return;
    step.ending = 'refusal';
    this.#movedAt = this.#now;
    if (step.state === 'waiting') step.state = step.leaseMs ? 'ended' : 'queued';
  }

  /** `ms` is the length of a lease, or how long the store says to wait. */
  answered(id: string, answer: Answer, ms = 0): void {
    const { write, sentAt } = this.#writes.get(id) as { write: Action; sentAt: number };
    this.#writes.delete(id);
    if (answer === 'invalid') {
      this.#isInvalid ||= !write.after;
      answer = 'refused';
    }
    const step = this.leaseOf(id);
    const isLease = write.what === 'claim' || write.what === 'renew';
    if (step?.state === 'claiming') step.state = 'queued';
    if (step && answer === 'ok' && isLease) this.#extend(step, sentAt, ms);
    if (answer !== 'in_progress') this.#movedAt = this.#now;
    if (write.what === 'replay') this.#reached = [...this.#reached, id];
    else if (write.reached?.length && answer !== 'lost' && answer !== 'refused') {
      this.#reached = this.#reached.slice(write.reached.length);
    }
    if (write.after && answer === 'refused') {
      this.#mustFlush = true; // Either part may be at fault, so each goes alone.
      return;
    }
    const held = write.after || id === this.#held ? this.#held : undefined;
    if (held) {
      this.#held = undefined;
      this.#heldUntil = NEVER;
      this.#mustFlush = false;
      if (answer === 'lost') this.#actions.push({ do: 'queue', step: held, what: 'complete' });
    }
    if (id === held || !step) {
      if (answer !== 'ok') this.#fail('store', id);
    } else if (this.#terms.isPlain) this.#plainAnswered(write, answer);
    else if (id === CALL) this.#callAnswered(write, answer);
    else if (isLease || write.what === 'replay') this.#claimAnswered(step, write, answer, ms);
    else this.#reportAnswered(step, write, answer);
  }

  renewed(id: string, answer: Answer, sentAt: number, leaseMs: number): void {
    const step = this.leaseOf(id);
    if (!step || !['running', 'waiting', 'ended'].includes(step.state)) return;
    if (answer === 'ok') this.#extend(step, sentAt, leaseMs);
    else if (answer === 'lost') step.renewAt = this.#now + PAUSE_MS_MIN;
    else step.lastStartAt = -NEVER;
  }

  /** The function has stopped waiting for a step. If that was running, it has been interrupted. */
  cancelled(id: string): void {
    const step = this.steps.get(id);
    // Every attempt reacts to a result in the same way. It may not do so to a timer.
    const reactsTo = step?.isAbandoned ? undefined : this.#given;
    if (step) step.isAbandoned = true;
    if (reactsTo && step?.isRead) {
      // The store wants a result for each step that it has granted, to this attempt or to an earlier one.
      if (step.state === 'running' && step.leaseMs) this.#run(step);
      else if (this.#terms.takesReads && this.#isNew(id) && ['running', 'queued'].includes(step.state))
        this.#drop(step);
      else if (step.state === 'running') step.state = 'queued';
      else if (step.state === 'blocked' && this.#hasLostRace(step)) this.#drop(step);
      else this.abandoned(id);
    } else if (reactsTo === 'refusal' && step && ['queued', 'blocked', 'declined'].includes(step.state)) {
      this.#drop(step);
    } else {
      this.#fail('cancelled', id);
      if (step?.state === 'running') this.ended(id, 'error', false);
    }
  }

  /** An error that must end the attempt even if the function catches it, such as the use of a missing result. */
  failed(): void {
    if (!this.isClosed) this.#fail('error', CALL);
  }

  returned(end: End): void {
    this.#end = end;
    this.#hasLeftSteps = this.steps.size > 0;
    if (end === 'interrupted') this.#fail('cancelled', CALL);
    else this.#settle(); // Code that nobody awaits may still reach a step.
  }

  /** The function's code has had its turn. */
  settled(): void {
    this.#isSettling = false;
    this.#given = undefined;
  }

  handOver(): void {
    this.#isHandingOver = true;
  }

  /** The wall clock has gained this much, so the machine may have been suspended while the store counted on. */
  slept(ms: number): void {
    this.#sleptAt = this.#now;
    this.#sleptMs += ms;
    for (const step of [this.call, ...this.steps.values()]) step.shorten(this.#now, ms);
  }

  tick(): void {
    const step = this.#nextRenewal();
    if (this.#held && this.#now >= this.#heldUntil && !this.#mustWait()) {
      this.#send({ do: 'send', step: this.#held, what: 'complete' });
    } else if (step.renewAt <= this.#now) {
      step.renewAt = NEVER;
      this.#actions.push({ do: 'renew', step: step.id });
    }
  }

  // An attempt without steps

  /** The owner wants to start an effect. With `mustBegin`, it asks the store even if the claim is begun. */
  enter(mustBegin: boolean): void {
    if (this.isClosed) {
      this.#actions.push({ do: 'reject', step: CALL, what: 'closed' });
    } else if ((this.#isStaged || mustBegin) && !this.#terms.hasResult) {
      this.#mayBeBegun = true; // A `begin` without an answer may have been applied.
      this.#send({ do: 'send', step: CALL, what: 'begin' });
    } else this.#runOrRenew();
  }

  /** The owner may act without `enter`. */
  acted(): void {
    this.#mayBeBegun = this.hasActed = true;
  }

  /** The owner's own word is always sent, and the store judges it. The SDK's word never follows another. */
  report(ending: PlainEnding): void {
    if (this.isClosed && (ending === 'error' || ending === 'unstarted')) return;
    const isHarmless =
      ending === 'no_effect' || (ending === 'error' && !this.#mayBeBegun) || (ending === 'unstarted' && !this.hasActed);
    const what = ending === 'result' ? 'complete' : isHarmless ? 'release' : 'suspend';
    this.isClosed = true;
    if (this.#terms.hasResult) this.#finish(REPORTED[what] as string);
    else this.#send({ do: 'send', step: CALL, what });
  }

  #runOrRenew(): void {
    if (!this.isLive(this.#now, CALL)) return void this.#send({ do: 'send', step: CALL, what: 'renew' });
    this.acted();
    this.#run(this.call);
  }

  #plainAnswered(write: Action, answer: Answer): void {
    const reported = REPORTED[write.what as string];
    if (reported) {
      if (answer === 'lost') this.#actions.push({ ...write, do: 'queue' });
      this.#finish(answer === 'lost' || answer === 'refused' ? 'unknown' : reported);
    } else if (answer !== 'ok') {
      if (answer === 'refused') this.call.lastStartAt = -NEVER;
      this.#actions.push({ do: 'reject', step: CALL, what: 'store' });
    } else if (write.what === 'begin' || this.isLive(this.#now, CALL)) {
      this.#isStaged = false;
      this.#runOrRenew();
    } else this.#actions.push({ do: 'reject', step: CALL, what: 'lease' });
  }

  // Answers

  #claimAnswered(step: Step, write: Action, answer: Answer, ms: number): void {
    if (answer === 'in_progress') {
      step.giveUpAt = Math.min(step.giveUpAt, this.#now + (this.#terms.patienceMs ?? 0));
      step.state = step.isOvertaken ? 'queued' : 'blocked';
      step.retryAt = Math.min(this.#now + Math.max(ms, PAUSE_MS_MIN), step.giveUpAt);
      if (this.#now >= step.giveUpAt) this.#fail('store', step.id);
      return;
    }
    for (const other of this.steps.values()) {
      other.isOvertaken = true;
      if (other.state === 'blocked' && !this.#hasLostRace(other)) other.state = 'queued';
    }
    if (answer === 'ok' && write.reads?.length) this.#reads = this.#reads.slice(write.reads.length);
    if (answer === 'ok' && step.ending) {
      step.state = step.ending === 'later' ? 'waiting' : 'ended';
    } else if (answer === 'ok' && this.#now < step.lastStartAt) {
      this.#run(step);
    } else if (step.state === 'late') {
      step.state = 'ended';
      step.ending = 'no_effect';
      this.#fail('lease', step.id);
    } else if (answer === 'ok') {
      this.#renewLate(step);
    } else if (answer === 'result' || answer === 'refusal') {
      // If somebody else has recorded it during this attempt, only the next one knows its place.
      const isPlaced = this.#recorded.has(step.id) || step.isEnclosed || this.#terms.hasResult;
      if (!isPlaced && this.#isParallel && this.#hasNewResult) {
        this.#fail('order', step.id);
      } else {
        step.ending = answer;
        this.#makeReady(step);
      }
    } else if (answer === 'held' && step.isOptional) {
      this.#makeReady(step);
    } else {
      this.#fail('store', step.id);
    }
  }

  #reportAnswered(step: Step, write: Action, answer: Answer): void {
    if (answer === 'lost') this.#actions.push({ ...write, do: 'queue' });
    if (answer === 'ok' && step.ending === 'absent') {
      const again = new Step(step.id, step.kind, step.isOptional);
      again.isAbandoned = step.isAbandoned;
      this.steps.set(step.id, again);
    } else if (write.what === 'complete' ? answer === 'ok' : step.isOptional && answer !== 'lost') {
      this.#makeReady(step);
    } else {
      step.state = 'failed';
      step.renewAt = NEVER;
      if (answer !== 'ok') this.#fail('store', step.id);
      else if (step.ending === 'needs_person') this.#fail('error', step.id); // Before, a read had yet to be claimed.
    }
  }

  #callAnswered(write: Action, answer: Answer): void {
    if (write.what === 'renew' && this.#now < this.call.lastStartAt) {
      this.#run(this.call);
    } else if (write.what === 'renew') {
      this.#fail('lease', CALL);
      this.#finish('unknown'); // A worker takes over when the lease ends.
    } else if (write.what === 'suspend') {
      // The caller gets `PendingError`, so a suspend that arrives later must not free the key.
      if (answer === 'lost') this.#actions.push({ do: 'queue', step: CALL, what: 'suspend', ending: 'keep' });
      this.#finish(answer === 'ok' ? 'pending' : answer === 'freed' ? 'freed' : 'unknown');
    } else if (answer === 'ok') {
      this.#finish('result');
    } else {
      this.#fail('store', CALL);
      if (answer !== 'lost') return;
      this.#actions.push({ ...write, do: 'queue' });
      this.#finish('unknown');
    }
  }

  // What the function gets next

  /** Returns whether anything has changed. */
  #giveNext(): boolean {
    const { steps, failure } = this;
    const order = this.#order;
    const done: Step[] = [];
    const waiting: Step[] = [];
    for (const step of steps.values()) {
      if (failure && step.state === 'waiting') {
        if (!step.leaseMs) this.#reads = [...this.#reads, step.id];
        step.state = step.leaseMs ? 'ended' : 'failed';
      }
      if (failure && (step.state === 'queued' || step.state === 'blocked')) step.state = 'failed';
      if (step.state === 'waiting') {
        waiting.push(step);
      } else if (step.state === 'ready' || step.state === 'declined' || step.state === 'failed') {
        if (step.isEnclosed || (failure && step.isAbandoned)) return this.#give(step, step.state === 'failed');
        done.push(step);
      }
    }
    this.#isBarred &&= waiting.length > 0;
    if (done.length + waiting.length === 0) return false;
    const reached = this.#hasSkipped ? order.findIndex((id) => steps.has(id)) : -1;
    if (reached > 0) order.unshift(...order.splice(reached, 1)); // The others keep their order, and may still be reached.
    const first = steps.get(order[0] as string);
    if (first?.state === 'ready') {
      if (first.ending !== 'refusal' || first.isOptional) return this.#give(first, false);
      first.state = 'declined';
      order.shift();
      steps.delete(first.id);
      steps.set(first.id, first); // Refusals keep their order among themselves.
      this.#settle();
      return true;
    }
    const declined = done.find((one) => one.state === 'declined');
    if (declined || failure || (waiting.length > 0 && (first || done.length === 0))) {
      return this.#giveLast(declined ?? (failure && done[0]), waiting, first);
    }
    const waitMs = this.#isParallel ? PARALLEL_ORDER_WAIT_MS : ORDER_WAIT_MS;
    if (first || this.#hasSkipped || !this.#hasWaited(waitMs)) return false;
    this.#hasSkipped = true; // The store decides whether the call has diverged.
    return true;
  }

  /** Once no other step can go on, gives a step's refusal or error, or ends the attempt for those that wait. */
  #giveLast(step: Step | undefined, waiting: Step[], first: Step | undefined): boolean {
    const isMoving = ({ state }: Step): boolean =>
      state === 'claiming' || state === 'running' || state === 'ended' || (state === 'queued' && !this.#isBarred);
    const isBusy = first?.state === 'blocked' || [...this.steps.values()].some(isMoving);
    if (!this.#isStalled && !this.#hasWaited(isBusy ? STALL_MS : this.#isParallel ? GRACE_MS : 0)) return false;
    this.#isStalled ||= isBusy;
    if (!step || waiting.some((one) => isBusy || !one.isRead)) {
      this.#fail('later', (waiting[0] as Step).id);
      return true;
    }
    if (isBusy) this.#fail('stalled', step.id); // No undo can start now.
    this.#isBarred = waiting.length > 0;
    return this.#give(step, step.state !== 'declined');
  }

  #postpone(step: Step): void {
    // The enclosing step can't end before it has this error.
    if (step.isEnclosed) this.#fail('later', step.id);
    else if (step.isAbandoned) this.abandoned(step.id);
    else if (step.leaseMs && !step.isOptional) step.state = 'waiting';
    else if (step.isRead && this.#terms.takesReached && !this.failure) {
      if (this.steps.size > 1 || this.#reads.length >= READS_MAX) return;
      step.state = 'waiting'; // Its wait travels with the call's, unless another step begins.
      this.#settle();
    }
  }

  #makeReady(step: Step): void {
    step.state = 'ready';
    step.renewAt = NEVER;
    if (step.isEnclosed || this.#order.includes(step.id)) return;
    this.#order.push(step.id);
    this.#hasNewResult ||= !this.#recorded.has(step.id);
  }

  #give(step: Step, isError: boolean): true {
    const what = isError ? 'error' : step.isOptional ? 'nothing' : step.ending;
    this.#drop(step, what);
    if (this.#isParallel && this.#terms.settles) {
      this.#given = what;
      this.#settle();
    }
    return true;
  }

  #drop({ id }: Step, what = 'nothing'): void {
    this.steps.delete(id);
    const place = this.#order.indexOf(id);
    if (place >= 0) this.#order.splice(place, 1);
    this.#movedAt = this.#now;
    this.#actions.push({ do: 'give', step: id, what });
  }

  // What the store gets next

  /** Reports come first, then replays, and then new steps. Returns whether anything has changed. */
  #writeNext(): boolean {
    if (this.#mustFlush && this.#held) return this.#send({ do: 'send', step: this.#held, what: 'complete' });
    const queued: Step[] = [];
    for (const step of this.steps.values()) {
      if (step.state === 'ended') return this.#send(step.report);
      if (step.state === 'blocked' && this.#hasCome(step.retryAt)) step.state = 'queued';
      if (step.state !== 'queued' || this.#isBarred) continue;
      if (this.#isHandingOver && !(step.isEnclosed || step.ending)) {
        this.#fail('hand_over', step.id);
        return true;
      }
      queued.push(step);
    }
    if (queued.length === 0) return this.#end !== undefined && this.call.state === 'running' && this.#close();
    const replays = queued.filter((one) => this.#results.has(one.id));
    if (this.#held || this.#reads.length > 0 || this.#reached.length > 0) queued.length = 1;
    const recorded = replays.length > 0 ? replays : queued.filter((one) => this.#recorded.has(one.id));
    for (const step of recorded.length > 0 ? recorded : queued) {
      step.state = 'claiming';
      step.isOvertaken = false;
      this.#send(replays.length > 0 ? { do: 'send', step: step.id, what: 'replay' } : this.#carrying(step.id, 'claim'));
    }
    return true;
  }

  #carrying(step: string, what: string): Action {
    return { do: 'send', step, what, after: this.#held, reads: this.#reads, reached: this.#reached };
  }

  #close(): boolean {
    if (this.#end !== 'interrupted' && !this.isClosed) {
      if (this.steps.size > 0 || (this.#hasLeftSteps && !this.#hasWaited(GRACE_MS))) return false;
    }
    this.isClosed = true;
    if (this.#end !== 'result') this.#fail('error', CALL);
    else if (this.#expected) this.#fail('skipped', this.#expected);
    if (this.#terms.hasResult) {
      this.#finish(this.failure ? 'pending' : 'result');
    } else if (!this.failure) {
      this.#send(this.#carrying(CALL, 'complete'));
    } else if (this.#held && !this.#terms.takesReached) {
      this.#mustFlush = true;
    } else {
      const usual = ENDINGS[this.failure.cause] ?? (this.#end === 'code' ? 'hold' : undefined);
      const ending = this.#isInvalid ? 'hold' : usual;
      const reads = ending === 'wait' && this.#terms.takesReached ? this.#reads : [];
      this.#send({ ...this.#carrying(CALL, 'suspend'), reads, ending });
    }
    return true;
  }

  /** Once the attempt is closed, that is the only reason, and it fails nothing. */
  #reject(id: string, why: string): void {
    if (!this.isClosed) this.#fail('misuse', id);
    this.#actions.push({ do: 'reject', step: id, what: this.isClosed ? 'closed' : why });
  }

  #finish(what: string): void {
    this.isClosed = true;
    this.call.state = 'ready';
    this.call.renewAt = NEVER;
    this.#actions.push({ do: 'give', step: CALL, what });
  }

  #isNew(id: string): boolean {
    return !this.#terms.earlier?.includes(id) && !this.#recorded.has(id);
  }

  /** Whether a read may run at once. A new one is claimed while the store would find it off the path. */
  #needsNoClaim(id: string): boolean {
    const { takesReads, earlier = [] } = this.#terms;
    if (!takesReads || this.#reads.length >= READS_MAX) return false;
    return this.#openReads.has(id) || (this.#isNew(id) && earlier.every((one) => this.begun.has(one)));
  }

  /** Whether the call got its result without this read. The store would refuse its claim. */
  #hasLostRace(step: Step): boolean {
    return this.#terms.hasResult === true && step.isRead && !this.#recorded.has(step.id);
  }

  /** A request from before a sleep is older than the monotonic clock says. */
  #extend(lease: Lease, sentAt: number, leaseMs: number): void {
    const isOld = sentAt < this.#sleptAt;
    lease.extend(isOld ? sentAt - this.#sleptMs : sentAt, leaseMs);
    if (isOld) lease.renewAt = Math.max(lease.renewAt, this.#now + PAUSE_MS_MIN);
  }

  #mustWait(): boolean {
    return this.#isSettling || this.#writes.size > 0;
  }

  #nextRenewal(): Step {
    let next = this.call;
    for (const step of this.steps.values()) if (step.renewAt < next.renewAt) next = step;
    return next;
  }

  #send(write: Action): true {
    this.#writes.set(write.step, { write, sentAt: this.#now });
    this.#actions.push(write);
    return true;
  }

  #renewLate(step: Step): void {
    step.state = 'late';
    step.renewAt = NEVER;
    this.#send({ do: 'send', step: step.id, what: 'renew' });
  }

  #run(step: Step): void {
    step.state = 'running';
    this.#actions.push({ do: 'run', step: step.id });
  }

  #settle(): void {
    if (!this.#terms.settles) return;
    this.#isSettling = true;
    this.#actions.push({ do: 'settle', step: CALL });
  }

  /** A step's failure replaces a wait, because the call must then be tried again soon. */
  #fail(cause: Cause, step: string): void {
    const replaces = this.failure?.cause === 'later' && (cause === 'error' || cause === 'store') && step !== CALL;
    if (!this.failure || replaces) this.failure = { cause, step };
  }

  /** Whether nothing has moved for so long. */
  #hasWaited(ms: number): boolean {
    return this.#hasCome(this.#movedAt + ms);
  }

  #hasCome(time: number): boolean {
    if (this.#now < time) this.wakeAt = Math.min(this.wakeAt, time);
    return this.#now >= time;
  }
}
