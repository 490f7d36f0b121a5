// Added steps, holds, pauses, labels and nested calls, beyond what the shared endings and deploys say.
import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { it } from 'node:test';
import {
  type DurableFunction,
  httpAnswer,
  LaterError,
  NeedsPersonError,
  NoEffectError,
  type PendingError,
  type Steps,
} from 'semel';
import { durableCall, mustNotRun } from './faults.js';
import { logger, startNode } from './server.js';

const semel = (await startNode()).client();
const ann = () => ({ key: randomUUID(), principal: 'ann' });
const define = (body: (steps: Steps) => unknown) => durableCall(semel, body);

it('refuses `added` in a map, and with an id in place of its options', async () => {
  const inMap = define((steps) => steps.map([1], (id) => steps.added('new', { id })));
  await assert.rejects(inMap(), { code: 'configuration', message: /or in steps\.map/ });
  for (const id of ['a', 7, ['a', 7]]) {
    const bareId = define((steps) => steps.added('new', id as never) && steps.once('new', mustNotRun));
    await assert.rejects(bareId(), { code: 'configuration', message: /\{ id \}/ });
  }
});

it('holds a call for a person, whatever the reason is', async () => {
  for (const reason of ['', '\n\0', 'ü'.repeat(2000), undefined]) {
    const call = define((steps) => steps.retry('paid', () => Promise.reject(new NeedsPersonError(reason as string))));
    await assert.rejects(call(), {
      state: 'held',
      held: 'step',
      retryable: false,
      message: /`paid` is held: \S/,
    });
  }
});

it("passes a provider's pause on to the caller and its retry", async () => {
  for (const kind of ['once', 'retry'] as const) {
    let tries = 0;
    const busy = () => ++tries && Promise.reject(new NoEffectError('429', { retryAfterMs: 600_000 }));
    const call = define((steps) => steps[kind]('mail', busy));
    for (const _ of ['first', 'retry']) {
      const { status, headers, body } = httpAnswer((await call().catch(Object)) as PendingError, { allow202: true });
      assert.deepEqual([kind, status, JSON.parse(body).state, tries], [kind, 202, 'queued', 1]);
      assert.ok(Number(headers['retry-after']) > 300);
    }
  }
});

it('is woken by every value that a label has had, up to the limit', async (t) => {
  const [name, warn] = [randomUUID(), t.mock.method(logger, 'warn')];
  const call = define(async (steps) => {
    for (let value = 0; value <= 513; value++) {
      steps.label(name, value);
      if (value % 200 === 1) await steps.once('book', () => 1, { id: value });
    }
    await steps.retry('paid', () => Promise.reject(new LaterError({ retryAfterMs: 3_600_000 })));
  });
  await assert.rejects(call(), { state: 'waiting' });
  const woken = await Promise.all([0, 1, 2, 300, 511, 512].map((value) => semel.wake({ labels: { [name]: value } })));
  assert.deepEqual(woken, [1, 1, 1, 1, 1, 0]);
  assert.match(String(warn.mock.calls[0]?.arguments.at(0)), /a wake may miss/);
});

it("never gives the answer about an inner key as the outer key's, at any depth", async () => {
  const [inner, taken] = [semel.durable(randomUUID(), (_, amount: number) => amount), ann()];
  await inner(1, taken);
  for (const reach of [() => inner(2, taken), () => inner.result(ann())]) {
    await assert.rejects(define(reach)(), { code: 'other_key', effect: 'none' });
  }
  const middle = define(() => inner(2, taken));
  await assert.rejects(define((steps) => steps.once('charge', () => 1).then(middle))(), { held: 'code' });
});

it('ends a function that calls itself with new keys', async () => {
  let deepest = 0;
  const nest: DurableFunction<number, unknown> = semel.durable(randomUUID(), (_, depth: number) => {
    deepest = Math.max(deepest, depth);
    return depth < 40 && nest(depth + 1, ann());
  });
  await assert.rejects(nest(1, ann()), { code: 'configuration', message: /32/ });
  assert.equal(deepest, 32);
});
