// `steps.each` against a real node: the scenarios of conformance/each.json, and what is particular to this SDK.
import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { it } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { DeclinedError, NoEffectError, type Steps, type StoredRecord } from 'semel';
import { Attempt } from '../src/durable/attempt.js';
import { durableCall, intercept, mustNotRun, SHORT_LEASE_MS } from './faults.js';
import { ROOT, startKit, startNode, until } from './server.js';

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

class Provider {
  ran = '';
  readonly keys = new Map<string, string>();
  /** The tries that had another key, or came before a `retryAfterMs` was over. */
  readonly mistakes: string[] = [];
  #notBefore = 0;

  constructor(private readonly faults: Record<string, string[]> = {}) {}

  readonly send = async (item: string, key: string): Promise<void> => {
    this.ran += item;
    if ((this.keys.get(item) ?? key) !== key || performance.now() < this.#notBefore) this.mistakes.push(item);
    this.keys.set(item, key);
    const [fault, ms] = this.faults[item]?.shift()?.split(' ') ?? [];
    if (fault === 'no_effect') {
      this.#notBefore = performance.now() + Number(ms ?? 0);
      throw new NoEffectError('429', { retryAfterMs: Number(ms) });
    }
    if (fault === 'declined') throw new DeclinedError('bounced');
    if (fault === 'error') throw new Error('timeout');
    const attempt = Attempt.current();
    if (fault === 'stop') await post(node.endpoint, 'stop', { record: attempt?.call.record, reason: 'wrong text' });
    if (fault === 'hand_over') attempt?.handOver();
  };
}

for (const { name, script, within_s: withinSeconds, ...scenario } of scenarios) {
  it(name, async () => {
    const [client, provider, operation, step] = [
      node.client(),
      new Provider(scenario.faults),
      randomUUID(),
      randomUUID(),
    ];
    for (const one of [operation, step]) await node.policy(one, 'effect_ms_max=1');
    let [items, attempts] = [scenario.items as string, 0];
    const mailing = client.durable(operation, (steps) => {
      attempts++;
      return steps.each(step, items, provider.send, { ...BY_ITSELF, withinSeconds });
    });
    for (const line of script) {
      [items, attempts, provider.ran] = [line.items ?? items, 0, ''];
      if (line.resolve) {
        const [id, verdict] = line.resolve;
        const word =
          verdict === 'declined' ? { verdict: 'completed', result: new DeclinedError('bounced') } : { verdict };
        const record = (await heldItems(node.endpoint, step)).get(id) as StoredRecord;
        await client.records.resolve(record, { evidence: 'the log', ...word } as never);
      }
      if (line.call) await mailing(null, ANN).catch((error) => assert.equal(error.code, 'pending', error));
      else await until(() => client.finishDue().then(() => attempts));
      const { activity = 'done' } = await client.status({ operation, ...ANN });
      assert.equal(activity === 'queued' || activity === 'running' ? 'pending' : activity, line.call ?? line.work);
      if (line.counts) assert.deepEqual(await mailing.result(ANN), { done: line.counts[0], declined: line.counts[1] });
      assert.equal([...(await heldItems(node.endpoint, step)).keys()].sort().join(''), line.held ?? '');
      const before = attempts;
      if (line.is_due === false) await client.finishDue();
      assert.deepEqual([provider.ran, provider.mistakes, attempts], [line.ran, [], before]);
    }
    assert.equal(new Set(provider.keys.values()).size, provider.keys.size);
  });
}

it('reads its items a batch at a time, knows an id beyond its batch, and sends one request for each item', async () => {
  let [read, ahead, requests] = [0, 0, 0];
  async function* numbers() {
    for (; read < 300; read++) yield read;
    yield 7;
  }
  const sent: number[] = [];
  function send(item: number): void {
    ahead = Math.max(ahead, read - sent.push(item));
  }
  const client = node.client({
    fetch: intercept((method, forward, body) => {
      if (method !== 'renew' && !body.includes('"renew"')) requests++;
      return forward();
    }),
  });
  assert.deepEqual(await define((steps) => steps.each('mail', numbers(), send, BY_ITSELF), client)(), {
    done: 300,
    declined: 0,
  });
  assert.deepEqual(sent, [...Array(300).keys()]);
  assert.ok(ahead <= 256 && requests < 320, `${ahead} items ahead, and ${requests} requests`);
});

it('keeps the leases of the items that wait behind a slow one', async () => {
  const [step, sent] = [randomUUID(), [] as string[]];
  await node.policy(step, `lease_ms_default=${SHORT_LEASE_MS}`);
  const send = (item: string) => sent.push(item) === 2 && sleep(SHORT_LEASE_MS + 500);
  assert.deepEqual(await define((steps) => steps.each(step, 'abc', send, BY_ITSELF))(), { done: 3, declined: 0 });
  assert.deepEqual(sent, [...'abc']);
});

it('does not diverge after a call inside an item that a replay skips', async () => {
  const provider = new Provider({ b: ['no_effect'] });
  const inner = semel.durable(randomUUID(), (steps, item: string) => steps.retry('read', () => item));
  const send = (item: string, key: string) =>
    inner(item, { key, principal: 'ann' }).then(() => provider.send(item, key));
  const call = define((steps) => steps.each('mail', 'abc', send, BY_ITSELF));
  await assert.rejects(call(), { code: 'pending' });
  assert.deepEqual([await call(), provider.ran], [{ done: 3, declined: 0 }, 'abbc']);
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
  const cases: [items: unknown, work: unknown, options: unknown, RegExp][] = [
    [['a', undefined], mustNotRun, BY_ITSELF, /has no id/],
    [['a', ''], mustNotRun, BY_ITSELF, /has no id/],
    [[[]], mustNotRun, BY_ITSELF, /has no id/],
    [[1.5], mustNotRun, BY_ITSELF, /a string, an integer/],
    [Promise.resolve(['a']), mustNotRun, BY_ITSELF, /Pass the items, a function/],
    ['a', mustNotRun, { id: 'email' }, /Pass the items, a function/],
    ['a', mustNotRun, undefined, /Pass the items, a function/],
    ['a', 'send', BY_ITSELF, /needs a plain or async function/],
    ['a', mustNotRun, { ...BY_ITSELF, optional: true }, /items, so it cannot be optional/],
    ['a', mustNotRun, { ...BY_ITSELF, check: mustNotRun }, /takes no check/],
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
