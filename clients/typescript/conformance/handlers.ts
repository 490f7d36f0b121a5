// The driver for generated handlers. It only follows orders; see conformance/handlers.md.
import { AsyncLocalStorage } from 'node:async_hooks';
import { randomUUID } from 'node:crypto';
import { createInterface } from 'node:readline';
import pg from 'pg';
import {
  type CheckVerdict,
  DeclinedError,
  type DurableFunction,
  httpAnswer,
  LaterError,
  NeedsPersonError,
  NoEffectError,
  PendingError,
  Semel,
  SemelError,
  type Steps,
} from 'semel';
import { Receipts } from 'semel/pg';

type Id = string | number;

interface Order {
  id: Id;
  do: string;
  kind: 'retry' | 'once' | 'resend' | 'transaction';
  name: string;
  item: string;
  optional: boolean;
  lanes: (Id | Order[])[];
  value: string;
  ms: number;
  depth?: number;
  lane: Id;
  wrap?: 'cause' | 'group';
  shape?: string;
  settles_after_ms?: number;
  key: string;
  principal: string;
  orders: Order[];
  undo?: Order[];
  inside?: Order[];
  how: 'map' | 'gather' | 'completed' | 'race';
  limit: number;
  then: Order[][];
  items: string[];
  resend: boolean;
  pause_ms: number;
}

interface Command {
  id: Id;
  op: keyof typeof commands;
  key: string;
  principal: string;
  argument: string;
  call: Id;
  wait_ms?: number;
  context?: string;
  labels?: Record<string, string>;
}

type Input = { argument: string };

const context = new AsyncLocalStorage<unknown>();
const semel = new Semel({
  timeoutMs: 30_000,
  reportTimeoutMs: 30_000,
  context: { capture: () => context.getStore(), restore: (value, run) => context.run(value, run) },
});
const receipts = new Receipts(semel, new pg.Pool({ connectionString: process.env.SEMEL_TEST_POSTGRES, max: 8 }));
const questions = new Map<Id, (order: Order) => void>();
const calls = new Map<Id, AbortController>();
const print = (event: object): void => console.log(JSON.stringify(event));

function ask(id: Id, event: object): Promise<Order> {
  print({ ...event, id });
  return new Promise((resolve) => questions.set(id, resolve));
}

async function outcomeOf(work: () => unknown, onError?: (error: unknown) => void): Promise<object> {
  try {
    const value = await work();
    return { result: 'ok', value: typeof value === 'string' ? value : null };
  } catch (error) {
    onError?.(error);
    const headers = error instanceof SemelError ? httpAnswer(error).headers : undefined;
    if (error instanceof DeclinedError) return { result: 'declined', value: error.data, headers };
    if (!(error instanceof PendingError)) return { result: 'error', value: textOf(error), headers };
    return { result: 'pending', value: String(error), headers, accepted: error.accepted, data: error.data ?? null };
  }
}

function textOf(error: unknown): string {
  const inner: unknown[] = error instanceof AggregateError ? error.errors : [Object(error).cause];
  return [String(error), ...inner.filter(Boolean).map(textOf)].join(': ');
}

function wrapped(error: unknown, { wrap }: Order): unknown {
  return wrap === 'cause' ? new Error('wrapped', { cause: error }) : wrap ? new AggregateError([error]) : error;
}

function obey(order: Order): string {
  const { do: action, value, ms, depth = 0 } = order;
  if (action === 'return') return value;
  const data = Array.from({ length: depth }).reduce<unknown>((inner) => [inner], value);
  if (action === 'later') throw new LaterError({ retryAfterMs: ms, data });
  if (action === 'needs_person') throw new NeedsPersonError(value);
  if (action === 'decline') throw wrapped(new DeclinedError(value), order);
  if (action === 'no_effect') throw wrapped(new NoEffectError(value, { retryAfterMs: ms }), order);
  throw action === 'panic' ? new TypeError(value) : new Error(value);
}

/** Tells the runner what happens, and waits for it only inside a step's function. */
async function block(steps: Steps, orders: Order[]): Promise<void> {
  for (const order of orders) {
    const errors: unknown[] = [];
    print({ id: order.id, event: 'begin' });
    const outcome = await outcomeOf(
      () => perform(steps, order, true),
      (error) => errors.push(error),
    );
    print({ id: order.id, event: 'next', ...outcome });
    if (errors.length > 0) throw errors[0];
  }
}

async function perform(steps: Steps, order: Order, isInBlock = false): Promise<unknown> {
  const { key, principal, undo } = order;
  if (order.do === 'step')
    return step(steps, order, isInBlock).then((value) => (order.shape ? JSON.stringify(value) : value && `${value}`));
  if (order.do === 'forget') return void step(steps, { ...order, id: order.lane }, false);
  if (order.do === 'spawn') return void follow(steps, order.lane, { event: 'next' }).catch(() => {});
  if (order.do === 'label') return steps.label(order.name, order.value);
  if (order.do === 'added') return steps.added(order.name, { id: order.item || undefined }) ? 'yes' : 'no';
  if (order.do === 'call') return durable({ argument: key }, { key, principal });
  if (order.do === 'each') return each(steps, order);
  if (order.do === 'together') return together(steps, order);
  if (order.do === 'block') {
    return block(steps, order.orders).catch((error) =>
      undo && error instanceof DeclinedError ? block(steps, undo) : Promise.reject(error),
    );
  }
  const ends = await Promise.allSettled(order.lanes.map((one) => follow(steps, one as Id, { event: 'next' })));
  for (const end of ends) if (end.status === 'rejected') throw end.reason;
  return undefined;
}

function step(steps: Steps, order: Order, isInBlock: boolean): Promise<unknown> {
  const { kind, name, optional, settles_after_ms } = order;
  const askProvider = (event: object) =>
    isInBlock ? ask(randomUUID(), { ...event, order: order.id }) : ask(order.id, event);
  async function act(key?: string, tx?: pg.PoolClient): Promise<string> {
    await block(steps, order.inside ?? []);
    const next = await askProvider({ event: 'act', key });
    await tx?.query('INSERT INTO effects (value) VALUES ($1)', [next.value]);
    return order.shape ? JSON.parse(obey(next)) : obey(next);
  }
  async function check(key: string): Promise<CheckVerdict<string>> {
    const next = await askProvider({ event: 'check', key });
    if (next.do === 'found') return { verdict: 'found', result: next.value };
    return next.do === 'not_found' ? { verdict: 'not_found' } : (obey(next) as never);
  }
  const id = order.item || undefined;
  if (kind === 'transaction') return steps.transaction(name, receipts, (tx) => act(undefined, tx), { id });
  const options = { id, optional, ...(settles_after_ms && { check, settlesAfterSeconds: settles_after_ms / 1000 }) };
  if (kind === 'resend') return steps.resend(name, act, { ...options, withinSeconds: 3600 });
  return kind === 'once' ? steps.once(name, act, options) : steps.retry(name, act, options);
}

async function each(steps: Steps, order: Order): Promise<string> {
  function* source(): Generator<string> {
    yield* order.items;
    if (order.pause_ms) throw new LaterError({ retryAfterMs: order.pause_ms });
  }
  const act = (item: string, key: string) => ask(randomUUID(), { event: 'act', order: order.id, item, key }).then(obey);
  const { done, declined } = await steps.each(order.name, source(), act, {
    id: (item) => item.toLowerCase(),
    limit: order.limit,
    ...(order.resend && { withinSeconds: 3600 }),
  });
  return `${done}/${declined}`;
}

async function together(steps: Steps, order: Order): Promise<void> {
  const numbers = [...order.lanes.keys()];
  const limit = order.limit || numbers.length;
  const lane = (number: number) => block(steps, order.lanes[number] as Order[]).then(() => number);
  const then = [...order.then];
  function take(number: number): Promise<void> {
    print({ id: order.id, event: 'result', lane: number });
    return block(steps, then.shift() ?? []);
  }
  if (order.how === 'map') {
    for (const number of await steps.map(numbers, lane, { limit })) await take(number);
    return;
  }
  const [ended, waiting] = [[] as Promise<number>[], [] as (() => void)[]];
  const turns = numbers.map(() => gate());
  const tasks = numbers.map(async (number) => {
    if (number >= limit) await new Promise<void>((resolve) => waiting.push(resolve));
    const task = lane(number);
    return task.finally(() => {
      turns[ended.push(task) - 1]?.open();
      waiting.shift()?.();
    });
  });
  for (const task of tasks) task.catch(() => {});
  if (order.how === 'race') return take(await Promise.race(tasks));
  if (order.how === 'gather') await Promise.all(tasks);
  for (const [place, { opened }] of turns.entries())
    await opened.then(() => ended[place] as Promise<number>).then(take);
}

function gate(): { open(): void; opened: Promise<void> } {
  let open = (): void => {};
  const opened = new Promise<void>((resolve) => {
    open = resolve;
  });
  return { open, opened };
}

async function follow(steps: Steps, lane: Id, first: object): Promise<string> {
  let lastError: unknown;
  const keep = (error: unknown): void => {
    lastError = error;
  };
  for (let event = first; ;) {
    const order = await ask(lane, event);
    if (order.do === 'rethrow') throw wrapped(lastError, order);
    if (!['step', 'fork', 'label', 'block', 'spawn', 'forget', 'added', 'each'].includes(order.do)) return obey(order);
    event = { event: 'next', ...(await outcomeOf(() => perform(steps, order), keep)) };
  }
}

const handler = (steps: Steps, { argument }: Input) =>
  follow(steps, randomUUID(), { event: 'enter', argument, context: context.getStore() });
const durable: DurableFunction<Input, string> = semel.durable('durable', handler, { formerly: ['earlier'] });

const commands = {
  durable({ id, key, principal, argument }: Command): Promise<string> {
    const caller = new AbortController();
    calls.set(id, caller);
    return durable({ argument }, { key, principal, signal: caller.signal }).finally(() => calls.delete(id));
  },
  start: ({ key, principal, argument }: Command) => durable.start({ argument }, { key, principal }),
  result: ({ key, principal, wait_ms }: Command) => durable.result({ key, principal, waitMs: wait_ms }),
  status: async ({ key, principal }: Command) =>
    (await semel.status({ operation: 'durable', key, principal })).activity,
  wake: async ({ key, principal, labels }: Command) =>
    String(await semel.wake(labels ? { labels } : { operation: 'durable', key, principal })),
  hang_up: ({ call }: Command): void => calls.get(call)?.abort(),
  work: () => semel.startWorker(),
  pass: () => semel.finishDue(),
  register: () => semel.durable('durable', handler),
};

const supports = ['calls', 'no_calls_in_transactions', 'later', 'map', 'gather', 'completed', 'race'];
supports.push('endings', 'forget', 'record', 'context', 'added', 'holds', 'each');
print({ event: 'ready', hang_up: true, supports });
for await (const line of createInterface(process.stdin)) {
  const message: Command & Order = JSON.parse(line);
  const { id, op } = message;
  if (op) {
    void outcomeOf(() => context.run<unknown>(message.context, () => commands[op](message))).then((outcome) =>
      print({ event: 'done', id, ...outcome }),
    );
  } else {
    questions.get(id)?.(message);
    questions.delete(id);
  }
}
process.exit();
