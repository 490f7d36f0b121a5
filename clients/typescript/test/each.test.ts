// `steps.each` against a real node: the scenarios of conformance/each.json, and what is particular to this SDK.
import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { it } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { isDeepStrictEqual } from 'node:util';
import * as fc from 'fast-check';
import {
  DeclinedError,
  LaterError,
  NeedsPersonError,
  NoEffectError,
  type RecordId,
  type Steps,
  type StoredRecord,
} from 'semel';
import { Attempt } from '../src/durable/attempt.js';
import { type DueCall, SLOTS, Slots } from '../src/durable/slots.js';
import { stepKey } from '../src/stored/step-keys.js';
import { digestOf } from '../src/values/rows.js';
import { durableCall, gate, intercept, mustNotRun, SHORT_LEASE_MS, timeOut } from './faults.js';
import { ROOT, startKit, startNode, until } from './server.js';
import { CHANGING_SOURCES, GROUPS, type Group } from './sources.js';

type Json = ReturnType<typeof JSON.parse>;

const node = await startNode();
const semel = node.client();
const ANN = { key: 'newsletter-1', principal: 'ann' };
const BY_ITSELF = { id: (item: string | number) => item };
const define = (body: (steps: Steps) => unknown, client = semel) => durableCall(client, body);
const scenarios: Json[] = JSON.parse(readFileSync(`${ROOT}conformance/each.json`, 'utf8'));

async function post(endpoint: string, method: string, body: object): Promise<Json> {
  const init = { method: 'POST', headers: { 'content-type': 'application/json' }, body: JSON.stringify(body) };
  const response = await fetch(`${endpoint}/v1/${method}`, init);
  return response.ok ? response.json() : assert.fail(await response.text());
}

/** The items of a step that need a person, by their ids. */
async function heldItems(endpoint: string, operation: string): Promise<Map<string, StoredRecord>> {
  const { records = [] } = await post(endpoint, 'list', { operation, needs_person: true });
  return new Map(records.flatMap((one: StoredRecord) => (one.labels?.id ? [[one.labels.id, one]] : [])));
}

/** The record of an item of the call's only step. */
async function itemOf(operation: string, id: string | number): Promise<StoredRecord & { lease_deadline?: string }> {
  const { records } = await post(node.endpoint, 'list', { operation });
  const step = (await semel.records.get(records[0].record))?.steps?.[0]?.record;
  const { record, downstream_key } = (await semel.records.get(step as RecordId)) as StoredRecord;
  return (await semel.records.get({ ...record, key: stepKey(downstream_key, id) })) as StoredRecord;
}

class Provider {
  ran = '';
  limit = 1;
  /** The first tries wait until so many have begun. */
  sideBySide = 1;
  readonly keys = new Map<string, string>();
  /** The tries that had another key, came before a `retryAfterMs` was over, or had the wrong number beside them. */
  readonly mistakes: string[] = [];
  #notBefore = 0;
  #running = 0;

  constructor(private readonly faults: Record<string, string[]> = {}) {}

  readonly send = async (item: string, key: string): Promise<void> => {
    this.ran += item;
    const isEarly = performance.now() < this.#notBefore;
    if (++this.#running > this.limit || isEarly || (this.keys.get(item) ?? key) !== key) this.mistakes.push(item);
    this.keys.set(item, key);
    try {
      for (let tries = 0; this.ran.length < this.sideBySide && tries < 2000; tries++) await sleep(5);
      if (this.ran.length < this.sideBySide) this.mistakes.push(item);
      await this.#fail(...(this.faults[item]?.shift()?.split(' ') ?? []));
    } finally {
      this.#running--;
    }
  };

  async #fail(fault?: string, ms?: string): Promise<void> {
    await sleep(fault === 'slow' ? 200 : 0);
    if (fault === 'no_effect') {
      this.#notBefore = performance.now() + Number(ms ?? 0);
      throw new NoEffectError('429', { retryAfterMs: Number(ms) });
    }
    if (fault === 'later') throw new LaterError({ retryAfterMs: Number(ms) });
    if (fault === 'needs_person') throw new NeedsPersonError('the address is odd');
    if (fault === 'declined') throw new DeclinedError('bounced');
    if (fault === 'error') throw new Error('timeout');
    const attempt = Attempt.current();
    if (fault === 'stop') await post(node.endpoint, 'stop', { record: attempt?.call.record, reason: 'wrong text' });
    const frees = { sleep_ms: 50, resolve: ['a', 'no_effect'] };
    if (fault === 'frees_a') await steer(String(attempt?.call.record.operation), frees);
    if (fault === 'hand_over') attempt?.handOver();
  }
}

function* source(letters: string): Generator<string> {
  for (const letter of letters) {
    if (letter === '|') throw new LaterError({ retryAfterMs: 3_600_000 });
    yield letter;
  }
}

async function steer(operation: string, line: Json): Promise<void> {
  await sleep(line.sleep_ms ?? 0);
  if (line.resolve) {
    const [id, verdict] = line.resolve;
    const word = verdict === 'declined' ? { verdict: 'completed', result: new DeclinedError('bounced') } : { verdict };
    await semel.records.resolve(await itemOf(operation, id), { evidence: 'the log', ...word } as never);
  }
  if (line.continue) {
    const [{ record }] = (await post(node.endpoint, 'list', { operation })).records;
    await post(node.endpoint, 'continue', { record, reason: 'one is enough' });
  }
  if (line.wake) await semel.wake({ operation, ...ANN });
}

for (const { name, script, ...scenario } of scenarios) {
  it(name, async () => {
    const [client, provider] = [node.client(), new Provider(scenario.faults)];
    const [operation, step] = [randomUUID(), randomUUID()];
    for (const one of [operation, step]) await node.policy(one, 'effect_ms_max=1');
    const now = { limit: 1, side_by_side: 1, ...scenario };
    let attempts = 0;
    const mailing = client.durable(operation, (steps) => {
      attempts++;
      const options = { id: (item: string) => item.toLowerCase(), withinSeconds: now.within_s, limit: now.limit };
      return steps.each(step, source(now.items), provider.send, options);
    });
    const countsOf = ([done, declined]: number[]) => ({ done, declined });
    for (const line of script) {
      Object.assign(now, line);
      [attempts, provider.ran, provider.limit, provider.sideBySide] = [0, '', now.limit, now.side_by_side];
      await steer(operation, line);
      if (line.call) await mailing(null, ANN).catch((error) => assert.equal(error.code, 'pending', error));
      else await until(() => client.finishDue().then(() => attempts));
      const { activity = 'done' } = await client.status({ operation, ...ANN });
      assert.equal(activity === 'queued' || activity === 'running' ? 'pending' : activity, line.call ?? line.work);
      if (line.counts) assert.deepEqual(await mailing.result(ANN), countsOf(line.counts));
      if (line.progress) await assert.rejects(mailing.result(ANN), { counts: { [step]: countsOf(line.progress) } });
      assert.equal([...(await heldItems(node.endpoint, step)).keys()].sort().join(''), line.held ?? '');
      const before = attempts;
      if (line.is_due === false) await client.finishDue();
      const ran = now.limit > 1 ? [...provider.ran].sort().join('') : provider.ran;
      assert.deepEqual([ran, provider.mistakes, attempts], [line.ran, [], before]);
    }
    assert.equal(new Set(provider.keys.values()).size, provider.keys.size);
  });
}

for (const [name, rows] of Object.entries(CHANGING_SOURCES)) {
  it(`gives each item of ${name} its own values, or refuses them side by side`, async () => {
    const sent: number[][] = [];
    const send = (row: Group) => sleep(0).then(() => sent.push([...row.numbers]));
    const call = (limit: number) =>
      define((steps) => steps.each('mail', rows(), send, { id: ({ id }) => id, limit }))();
    await assert.rejects(call(16), { held: 'code', message: /Yield a copy of each item, or use limit: 1/ });
    assert.equal(sent.length, 0);
    await call(1);
    assert.deepEqual(sent, GROUPS);
  });
}

it('refuses an object that is reused only after the first items', async () => {
  function* rows() {
    yield { id: 0 };
    for (const row = { id: 1 }; row.id < 9; row.id++) yield row;
  }
  const sent: number[] = [];
  const call = define((steps) =>
    steps.each('mail', rows(), ({ id }) => sent.push(id), { id: ({ id }) => id, limit: 2 }),
  );
  await assert.rejects(call(), { message: /changes the item "1"/ });
  assert.ok(sent.every((id) => id === 0));
});

it('tells items apart by their values', () => {
  class Payout {
    constructor(readonly lines: unknown) {}
  }
  class Opaque {
    readonly #value: unknown;
    constructor(value: unknown) {
      this.#value = value;
    }
    toJSON = () => [this.#value];
  }
  const { json } = fc.letrec((tie) => ({
    json: fc.oneof(
      { maxDepth: 2 },
      fc.constantFrom(null, undefined, 1, 1n, '1', '', 'a', new Date(0), new Date(1)),
      fc.array(tie('json'), { maxLength: 2 }),
      fc.dictionary(fc.constantFrom('a', 'b'), tie('json'), { noNullPrototype: true }),
    ),
  }));
  const wraps = fc.constantFrom<(value: unknown) => unknown>(
    (value) => value,
    (value) => new Opaque(value),
    (value) => new Payout(new Map([['all', new Set([value])]])),
  );
  fc.assert(
    fc.property(json, json, wraps, (one, other, wrap) => {
      assert.equal(digestOf(wrap(one)), digestOf(wrap(structuredClone(one))));
      assert.equal(digestOf(wrap(one)) === digestOf(wrap(other)), isDeepStrictEqual(one, other));
    }),
    { numRuns: 1000 },
  );
  assert.equal(digestOf({ a: 1, b: new Set('xy') }), digestOf({ b: new Set('yx'), a: 1 }));
  assert.notEqual(digestOf(Buffer.from('a')), digestOf(Buffer.from('b')));
  const cycle = Object.defineProperty({ all: [] as object[] }, 'relation', { enumerable: true, get: mustNotRun });
  cycle.all.push(cycle, cycle);
  assert.equal(digestOf(cycle), digestOf(cycle));
  const hidden = new (class Payout {})();
  assert.deepEqual(
    [cycle, hidden, { hidden }, {}].map((row) => digestOf(row) < 0),
    [true, true, true, false],
  );
});

/** A client that shows the commands of each batch before it sends them. */
function watching(see: (commands: Json[], forward: () => Promise<Response>) => Promise<Response>, options = {}) {
  const fetch = intercept((method, forward, body) =>
    method === 'batch' ? see(JSON.parse(body).items, forward) : forward(),
  );
  return node.client({ fetch, ...options });
}

it('reads no item ahead, and sends each result with the next claim', async () => {
  let [read, ahead, requests] = [0, 0, 0];
  async function* numbers() {
    while (read < 100) yield read++;
    yield 7;
  }
  const sent: number[] = [];
  function send(item: number): void {
    ahead = Math.max(ahead, read - sent.push(item));
  }
  const client = watching((_, forward) => forward().finally(() => requests++));
  const counts = await define((steps) => steps.each('mail', numbers(), send, BY_ITSELF), client)();
  assert.deepEqual([counts, sent, ahead, requests], [{ done: 100, declined: 0 }, [...Array(100).keys()], 0, 101]);
});

it('claims no finished item in a later pass', async () => {
  const sent: number[] = [];
  let [claims, isPaused] = [0, true];
  function* numbers() {
    yield* Array(4500).keys();
    if (isPaused) throw new LaterError({ retryAfterMs: 3_600_000, data: 'the quota' });
    yield 4500;
  }
  const client = watching((commands, forward) => {
    claims += commands.filter(({ claim }) => claim).length;
    return forward();
  });
  const options = { ...BY_ITSELF, limit: 128 };
  const call = define((steps) => steps.each('mail', numbers(), (item) => sent.push(item), options), client);
  await assert.rejects(call(), { state: 'waiting', data: 'the quota' });
  [claims, isPaused] = [0, false];
  assert.deepEqual(
    [await call(), sent.length, new Set(sent).size, claims],
    [{ done: 4501, declined: 0 }, 4501, 4501, 1],
  );
});

it('reports a result while the source is slow', async () => {
  const operation = randomUUID();
  async function* numbers() {
    yield 1;
    await until(async () => (await itemOf(operation, 1)).state === 'completed');
  }
  await semel.durable(operation, (steps) => steps.each('mail', numbers(), () => {}, BY_ITSELF))(null, ANN);
});

it('renews the leases of running items', async () => {
  const operation = randomUUID();
  async function send(item: string): Promise<void> {
    const deadlines = new Set<unknown>();
    await until(async () => deadlines.add((await itemOf(operation, item)).lease_deadline).size > 2);
  }
  await node.policy(`${operation}.mail`, `lease_ms_default=${SHORT_LEASE_MS}`);
  const options = { ...BY_ITSELF, limit: 2, withinSeconds: 3600 };
  const mailing = semel.durable(operation, (steps) =>
    steps.each(`${operation}.mail`, 'ab', (item, _key) => send(item), options),
  );
  assert.deepEqual(await mailing(null, ANN), { done: 2, declined: 0 });
});

it('starts no item on a lease that is spent, and claims it again', async () => {
  const writes: string[] = [];
  const client = watching(async (commands, forward) => {
    const answer = (await (await forward()).json()) as Json;
    if (writes.length === 0) answer.items[0].claim.lease_ms = 0;
    writes.push(...commands.flatMap(Object.keys));
    return Response.json(answer);
  });
  await define((steps) => steps.each('mail', 'a', () => writes.push('send'), BY_ITSELF), client)();
  assert.deepEqual(writes, ['claim', 'release', 'claim', 'send', 'complete']);
});

it('withdraws an unanswered claim, and records the result that went with it', async () => {
  const [operation, provider] = [randomUUID(), new Provider()];
  let isDown = true;
  const client = watching(
    (commands, forward) => (isDown && commands.length > 1 ? forward().then(timeOut) : forward()),
    { timeoutMs: 1500, drainTimeoutMs: 30_000 },
  );
  const mailing = client.durable(operation, (steps) => steps.each('mail', 'abc', provider.send, BY_ITSELF));
  await assert.rejects(mailing(null, ANN), { code: 'pending' });
  isDown = false;
  await client.flush();
  assert.deepEqual([provider.ran, (await itemOf(operation, 'a')).state], ['a', 'completed']);
  assert.deepEqual([await mailing(null, ANN), provider.ran], [{ done: 3, declined: 0 }, 'abc']);
});

it('closes a source that it has not read to its end, after its running items', async () => {
  const [provider, log] = [new Provider({ a: ['hand_over'], b: ['slow'] }), [] as string[]];
  async function* letters() {
    try {
      yield* 'abcdef';
    } finally {
      log.push('closed');
    }
  }
  const send = (item: string, key: string) => provider.send(item, key).then(() => log.push(item));
  await assert.rejects(define((steps) => steps.each('mail', letters(), send, { ...BY_ITSELF, limit: 2 }))());
  assert.deepEqual([log.includes('a'), log.includes('f'), log.at(-1)], [true, false, 'closed']);
});

it('leaves the slots of mailings to other calls', async (t) => {
  const [client, running, end] = [node.client(), new Set<string>(), gate()];
  const send = (_: string, key: string) => running.add(key) && end.opened;
  const mailing = client.durable(randomUUID(), (steps) => steps.each('mail', 'a', send, BY_ITSELF));
  const checkout = client.durable(randomUUID(), () => 7);
  for (let key = 0; key < 9; key++) await mailing.start(null, { key, principal: 'ann' });
  client.startWorker();
  t.after(() => {
    end.open();
    return client.close();
  });
  await until(() => running.size === 9);
  await checkout.start(null, ANN);
  assert.equal(await checkout.result({ ...ANN, waitMs: 10_000 }), 7);
});

it('lets only 64 calls run without a slot', () => {
  const [slots, durable] = [new Slots(), {}];
  for (let id = 0; id < 100; id++) {
    for (const call of slots.take([{ id: String(id), function: durable, lapses: 0 }], 1, 0)) slots.stepAside(call);
  }
  assert.deepEqual([slots.running.size, slots.free], [64 + SLOTS, 0]);
  slots.release(slots.running.keys().next().value as DueCall);
  assert.equal(slots.free, 1);
});

it('sends an item again whose inner call waits', async () => {
  let isPaid = false;
  const order = semel.durable(randomUUID(), (steps) =>
    steps.retry('paid', () => isPaid || Promise.reject(new LaterError({ retryAfterMs: 3_600_000 }))),
  );
  const [step, options] = [randomUUID(), { ...BY_ITSELF, withinSeconds: 3600 }];
  const call = define((steps) =>
    steps.each(step, 'abcde', (_, key) => order(null, { key, principal: 'ann' }), options),
  );
  await assert.rejects(call(), { state: 'waiting' });
  assert.equal((await heldItems(node.endpoint, step)).size, 0);
  isPaid = true;
  assert.deepEqual(await call(), { done: 5, declined: 0 });
});

it('does not diverge after a call inside an item that a replay skips', async () => {
  const provider = new Provider({ b: ['no_effect'] });
  const inner = semel.durable(randomUUID(), (steps, item: string) => steps.retry('read', () => item));
  const send = (item: string, key: string) =>
    inner(item, { key, principal: 'ann' }).then(() => provider.send(item, key));
  const call = define((steps) => steps.each('mail', 'abc', send, BY_ITSELF));
  await assert.rejects(call(), { code: 'pending' });
  assert.deepEqual([await call(), provider.ran], [{ done: 3, declined: 0 }, 'abcb']);
});

it('repeats no item after a lost answer or a crash in the test kit', async () => {
  const [kit, provider] = [await startKit(), new Provider()];
  const call = define((steps) => steps.each('mail', 'abcd', send, BY_ITSELF), kit.connect());
  function send(item: string, key: string): Promise<void> {
    if (item === 'a') kit.loseAnswer();
    if (item === 'c') kit.crashAfterEffect();
    return provider.send(item, key);
  }
  await assert.rejects(call(), { code: 'pending' });
  assert.equal(provider.ran, 'abc');
  await until(() => call().catch((error) => error.state === 'waiting' && provider.ran.length > 3));
  assert.deepEqual([provider.ran, [...(await heldItems(kit.endpoint, 'mail')).keys()]], ['abcd', ['c']]);
});

it('explains wrong arguments before any effect', async () => {
  const within = { ...BY_ITSELF, withinSeconds: 3600 };
  function needsPerson(): never {
    throw new NeedsPersonError('the list is odd');
  }
  const cases: [items: unknown, work: unknown, options: unknown, RegExp][] = [
    [[undefined], mustNotRun, BY_ITSELF, /has no id/],
    [[''], mustNotRun, BY_ITSELF, /has no id/],
    [[[]], mustNotRun, BY_ITSELF, /has no id/],
    [[1.5], mustNotRun, BY_ITSELF, /a string, an integer/],
    [Promise.resolve(['a']), mustNotRun, BY_ITSELF, /Pass the items, a function/],
    ['a', mustNotRun, { id: 'email' }, /Pass the items, a function/],
    ['a', mustNotRun, undefined, /Pass the items, a function/],
    ['a', 'send', BY_ITSELF, /needs a plain or async function/],
    ['a', mustNotRun, { ...BY_ITSELF, optional: true }, /items, so it cannot be optional/],
    ['a', mustNotRun, { ...BY_ITSELF, check: mustNotRun }, /takes no check/],
    ['a', mustNotRun, { ...BY_ITSELF, limit: 0 }, /limit must be an integer from 1 to 128/],
    ['a', mustNotRun, { ...BY_ITSELF, limit: 129 }, /limit must be an integer from 1 to 128/],
    [{ [Symbol.iterator]: needsPerson }, mustNotRun, BY_ITSELF, /items of the step "mail" threw NeedsPersonError/],
    ['a', mustNotRun, { ...within, withinSeconds: 0 }, /needs withinSeconds/],
    ['a', mustNotRun, within, /takes no key\. Write \(item/],
    ['a', async (_item: string) => mustNotRun(), within, /takes no key\. Write \(item/],
    ['a', ({ length }: string) => length && mustNotRun(), within, /takes no key\. Write \(item/],
  ];
  for (const [items, work, options, message] of cases) {
    const error = Object(
      await define((steps) => steps.each('mail', items as [], work as never, options as never))().catch(Object),
    );
    assert.match(error.message, message);
    assert.ok(error.code === 'configuration' || error.held === 'code', error.message);
  }
  for (const work of [(...both: unknown[]) => both, (item: string, key = '') => [item, key]]) {
    assert.deepEqual(await define((steps) => steps.each('mail', 'a', work, within))(), { done: 1, declined: 0 });
  }
});

it('refuses a map with more items than the call can finish, before the first', async () => {
  for (const reads of [0, 1]) {
    const call = define(async (steps) => {
      if (reads) await steps.retry('read', () => 1);
      await steps.map(Array(257 - reads).keys(), mustNotRun).catch(() => {});
    });
    await assert.rejects(call(), { code: 'configuration', message: /Use steps\.each/ });
  }
});
