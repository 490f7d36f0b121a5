// The driver for generated handlers. It only follows orders; see conformance/handlers.md.
import { randomUUID } from 'node:crypto';
import { createInterface } from 'node:readline';
import pg from 'pg';
import { DeclinedError, NoEffectError, PendingError, Semel, type Steps } from 'semel';
import { Receipts } from 'semel/pg';

type Id = string | number;

interface Order {
  do: string;
  kind: 'retry' | 'once' | 'resend' | 'transaction';
  name: string;
  item: string;
  optional: boolean;
  lanes: Id[];
  value: string;
}

interface Command {
  id: Id;
  op: keyof typeof commands;
  key: string;
  principal: string;
  argument: string;
  call: Id;
}

const semel = new Semel({ timeoutMs: 30_000, reportTimeoutMs: 30_000 });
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
    if (error instanceof DeclinedError) return { result: 'declined', value: error.data };
    return { result: error instanceof PendingError ? 'pending' : 'error', value: String(error) };
  }
}

function obey({ do: action, value }: Order): string {
  if (action === 'return') return value;
  if (action === 'decline') throw new DeclinedError(value);
  throw action === 'no_effect' ? new NoEffectError(value) : new Error(value);
}

async function perform(steps: Steps, lane: Id, order: Order): Promise<unknown> {
  const { kind, name, optional } = order;
  if (order.do === 'label') return steps.label(name, order.value);
  if (order.do === 'fork') {
    const ends = await Promise.allSettled(order.lanes.map((one) => follow(steps, one, { event: 'next' })));
    for (const end of ends) if (end.status === 'rejected') throw end.reason;
    return undefined;
  }
  async function act(key?: string, tx?: pg.PoolClient): Promise<string> {
    const next = await ask(lane, { event: 'act', key });
    await tx?.query('INSERT INTO effects (value) VALUES ($1)', [next.value]);
    return obey(next);
  }
  const id = order.item || undefined;
  if (kind === 'transaction') return steps.transaction(name, receipts, (tx) => act(undefined, tx), { id });
  if (kind === 'resend') return steps.resend(name, act, { id, optional, withinSeconds: 3600 });
  return steps[kind](name, act, { id, optional });
}

async function follow(steps: Steps, lane: Id, first: object): Promise<string> {
  let lastError: unknown;
  const keep = (error: unknown): void => {
    lastError = error;
  };
  for (let event = first; ; ) {
    const order = await ask(lane, event);
    if (order.do === 'rethrow') throw lastError;
    if (!['step', 'fork', 'label'].includes(order.do)) return obey(order);
    event = { event: 'next', ...(await outcomeOf(() => perform(steps, lane, order), keep)) };
  }
}

const handler = (steps: Steps, argument: string) => follow(steps, randomUUID(), { event: 'enter', argument });
const durable = semel.durable('durable', handler);

const commands = {
  durable({ id, key, principal, argument }: Command): Promise<string> {
    const caller = new AbortController();
    calls.set(id, caller);
    return durable(argument, { key, principal, signal: caller.signal }).finally(() => calls.delete(id));
  },
  async steps({ key, argument }: Command): Promise<string> {
    const params = { operation: 'steps', key, request: argument, steps: true };
    return (await semel.run(params, ({ steps }) => handler(steps, argument))).value;
  },
  hang_up: ({ call }: Command): void => calls.get(call)?.abort(),
  work: () => semel.startWorker(),
  pass: () => semel.finishDue(),
  register: () => semel.durable('durable', handler),
};

print({ event: 'ready', hang_up: true });
for await (const line of createInterface(process.stdin)) {
  const message: Command & Order = JSON.parse(line);
  const { id, op } = message;
  if (op) {
    void outcomeOf(() => commands[op](message)).then((outcome) => print({ event: 'done', id, ...outcome }));
  } else {
    questions.get(id)?.(message);
    questions.delete(id);
  }
}
process.exit();
