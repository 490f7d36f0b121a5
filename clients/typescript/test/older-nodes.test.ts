// What each entry point does when a node refuses `needs_level`. conformance/clients has the refusal itself.
import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { it } from 'node:test';
import { Hono } from 'hono';
import { consume, httpAnswer, type SemelError } from 'semel';
import { idempotency } from 'semel/hono';
import { fresh, mustNotRun } from './faults.js';
import { CALLERS } from './http.js';
import { startNode, until } from './server.js';

const ADVICE = /this node is older than the SDK; upgrade the nodes before the SDKs/;
const node = await startNode();

/** While `state.isLater` is set, the client's claims need a level that the node lacks. */
function laterSdk(isLater: boolean) {
  const state = { isLater, log: '' };
  const raised = (body: unknown) => String(body).replace('"needs_level":8', '"needs_level":1000');
  const client = node.client({
    fetch: (url, init) => fetch(url, state.isLater ? { ...init, body: raised(init?.body) } : init),
    logger: { warn: (text) => Object.assign(state, { log: state.log + text }) },
  });
  return { client, state };
}

it('answers 503, has a message delivered again, and neither runs nor starts a call', async () => {
  const { client, state } = laterSdk(true);
  const app = new Hono().use(idempotency(client, CALLERS)).post('/orders', mustNotRun);
  const response = await app.request('/orders', { method: 'POST', headers: { 'idempotency-key': randomUUID() } });
  assert.deepEqual([response.status, response.headers.get('semel-error')], [503, 'store_unavailable']);
  assert.match(state.log, ADVICE);
  assert.equal((await consume(client, fresh(), mustNotRun)).action, 'retry');
  const [checkout, call] = [client.durable('refused', mustNotRun), { key: randomUUID(), principal: 'ann' }];
  for (const begin of [() => checkout(null, call), () => checkout.start(null, call)]) {
    await assert.rejects(begin(), (error: SemelError) => {
      assert.match(error.message, ADVICE);
      return error.effect === 'none' && httpAnswer(error).status === 503;
    });
  }
  assert.equal((await client.status({ operation: 'refused', ...call })).state, 'not_started');
});

it('keeps a call open whose later step is refused, and a worker says why', async (t) => {
  const { client, state } = laterSdk(false);
  const [effects, call] = [[] as string[], { key: randomUUID(), principal: 'ann' }];
  const checkout = client.durable('checkout', async (steps) => {
    await steps.once('order', () => {
      state.isLater = true;
      return effects.push('order');
    });
    await steps.once('charge', () => effects.push('charge'));
  });
  await assert.rejects(checkout(null, call), { code: 'pending', held: undefined });
  await client.wake({ operation: 'checkout', ...call });
  state.log = '';
  client.startWorker();
  t.after(() => client.close());
  await until(() => state.log.includes('worker') && ADVICE.test(state.log));
  assert.deepEqual(effects, ['order']);
  state.isLater = false;
  await until(async () => (await client.status({ operation: 'checkout', ...call })).state === 'completed');
  assert.deepEqual(effects, ['order', 'charge']);
});
