// The later attempts of a call, which get the results of finished steps with their grant.
import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { it } from 'node:test';
import { DeclinedError, LaterError } from 'semel';
import { durableCall, intercept } from './faults.js';
import { startKit, startNode } from './server.js';

const node = await startNode();
const ann = () => ({ key: randomUUID(), principal: 'ann' });
const later = (): Promise<never> => Promise.reject(new LaterError({ retryAfterMs: 86_400_000 }));
const WAITING = { code: 'pending', state: 'waiting' };

/** `requests` returns the writes since its last call. It omits a result that went alone because the machine was slow. */
function watchedClient() {
  const [sent, replayed] = [[] as string[], [] as unknown[]];
  const client = node.client({
    fetch: intercept((method, send, body) => {
      const { record } = JSON.parse(body);
      const isSlow = method === 'complete' && !record.principal;
      if (record && method !== 'renew' && !isSlow) sent.push(method);
      return send();
    }),
    onEvent: ({ kind, operation, result }) => kind === 'run' && result === 'replayed' && replayed.push(operation),
  });
  return { client, replayed, requests: () => sent.splice(0) };
}

it('takes no request for a finished step or for the read that waits, and reports the replays', async () => {
  const { client, replayed, requests } = watchedClient();
  const [effects, cart] = [[] as string[], randomUUID()];
  let isPaid = false;
  const call = durableCall(client, async (steps) => {
    steps.label('cart', cart);
    const order = await steps.once('order', () => effects.push('order'));
    const refusal = await steps
      .once('coupon', () => Promise.reject(new DeclinedError('used')))
      .catch(({ data }) => data);
    await steps.retry('paid', async () => isPaid || later());
    await steps.once('mail', () => effects.push('mail'));
    return [order, refusal];
  });
  await assert.rejects(call(), WAITING);
  assert.deepEqual(requests(), ['claim', 'claim', 'claim', 'suspend']);
  isPaid = true;
  assert.deepEqual([await client.wake({ labels: { cart } }), await client.finishDue()], [1, 1]);
  assert.deepEqual(requests(), ['claim', 'claim', 'complete']);
  assert.deepEqual(replayed, ['order', 'coupon']);
  assert.deepEqual(await call(), [1, 'used']);
  assert.deepEqual(effects, ['order', 'mail']);
});

it('takes two requests for each round of a loop', async () => {
  const { client, requests } = watchedClient();
  const [arrived, caller] = [[] as number[], ann()];
  const loop = client.durable('loop', async (steps) => {
    const all = [];
    for (let id = 0; id < 20; id++) all.push(await steps.retry('wait', async () => arrived[id] ?? later(), { id }));
    return all;
  });
  while (arrived.length < 20) {
    await assert.rejects(loop(null, caller), WAITING);
    assert.deepEqual(requests(), ['claim', 'suspend']);
    arrived.push(arrived.length * 2);
    await client.wake({ operation: 'loop', ...caller });
    requests();
  }
  assert.deepEqual(await loop(null, caller), arrived);
  assert.deepEqual(requests(), ['claim', 'complete']);
});

it('lets no replayed result overtake the code beside its step', async () => {
  const [client, caller, attempts] = [node.client(), ann(), [] as string[][]];
  const race = client.durable('race', async (steps) => {
    const seen: string[] = [];
    async function beside(): Promise<void> {
      for (let count = 0; count < 100; count++) await undefined;
      seen.push('beside');
    }
    await Promise.all([steps.once('order', () => 1).then(() => seen.push('order')), beside()]);
    await steps.retry('paid', async () => attempts.push(seen) > 1 || later());
  });
  await assert.rejects(race(null, caller), WAITING);
  await client.wake({ operation: 'race', ...caller });
  await race(null, caller);
  assert.deepEqual(attempts.map(String), ['beside,order', 'beside,order']);
});

it('survives the faults of the test kit in each attempt', async () => {
  const kit = await startKit();
  const [client, effects] = [kit.connect({ tenant: 'acme' }), [] as string[]];
  let isPaid = false;
  const call = durableCall(client, async (steps) => {
    await steps.once('order', () => effects.push('order'));
    const price = await steps.retry('price', () => effects.push('price'));
    await steps.retry('paid', async () => (isPaid ? effects.push('paid') : later()));
    await steps.resend('ship', (_key) => effects.push('ship'), { withinSeconds: 3600 });
    return price;
  });
  kit.loseAnswer('suspend');
  await assert.rejects(call(), WAITING);
  isPaid = true;
  assert.equal(await kit.makeDue(), 1);
  kit.crashAfterEffect();
  await assert.rejects(call(), { code: 'pending' });
  kit.loseAnswer('claim');
  assert.equal(await call(), 2);
  assert.deepEqual(effects, ['order', 'price', 'paid', 'ship', 'ship']);
});
