// Steps, typed requests and a durable function in the TypeScript SDK: `node checkout.mjs PORT`. See ../README.md.
import express from 'express';
import pg from 'pg';
import { createResolver, DeclinedError, Semel, stepsOf } from 'semel';
import { answerErrors, idempotency } from 'semel/express';
import { Receipts } from 'semel/pg';

const semel = new Semel();
const receipts = new Receipts(semel, new pg.Pool({ connectionString: process.env.DATABASE_URL }));
await receipts.createTable();

class Cart {
  name;
  note = '';
  count = 0;
  tags = [];
}

async function call(cart, point, argument = '') {
  const response = await fetch(`${process.env.PROVIDER_URL}/${cart.name}/${point}/${argument}`);
  if (response.status === 402) throw new DeclinedError(await response.text());
  if (!response.ok) throw new Error(`the provider answered ${response.status}`);
  return response.text();
}

async function place(cart, steps) {
  const results = [
    await steps.transaction('order', receipts, () => call(cart, 'order')),
    await steps.resend('charge', (key) => call(cart, 'charge', key), { withinSeconds: 90 * 86400 }),
    await steps.once('ship', () => call(cart, 'parcel'), { id: 7 }),
    await steps.once('ship', () => call(cart, 'pallet'), { id: ['é/😀', 171n] }),
    (await steps.once('mail', () => call(cart, 'mail'), { optional: true })) ?? '',
  ];
  steps.label('order', results[0]);
  await call(cart, 'end');
  return results;
}

async function resume(cart, left, steps) {
  await call(cart, 'user', left.principal ?? left.record.principal);
  return place(cart, steps);
}

const purchase = semel.durable('purchase', async (steps, cart) => {
  const price = await steps.retry('price', () => call(cart, 'price'));
  let results;
  try {
    results = await place(cart, steps);
  } catch (error) {
    if (error instanceof DeclinedError) await steps.transaction('undo', receipts, () => call(cart, 'undo'));
    throw error;
  }
  await steps.resend('notify', (key) => call(cart, 'notify', key), { withinSeconds: 90 * 86400, optional: true });
  return [cart.note, price, ...results];
});

const tryOrder = (cart, steps) => steps.transaction('order', receipts, () => call(cart, 'order')).catch(() => {});
const principal = (req) => req.get('x-user');
const options = { steps: true, keepRequest: true };

express()
  .post('/resolve', createResolver({ secret: false }, receipts.resolve).node)
  .use(express.json())
  .post(['/route', '/carts/:name/checkout'], idempotency(semel, { principal, ...options }), async (req, res) => {
    res.json(await place(req.body, stepsOf(req)));
  })
  .post('/refuse', idempotency(semel, { principal, ...options }), async (req, res) => {
    await tryOrder(req.body, stepsOf(req));
    res.sendStatus(410);
  })
  .post('/careless', idempotency(semel, { principal, ...options }), async (req, res) => {
    await tryOrder(req.body, stepsOf(req));
    res.json(await stepsOf(req).once('ship', () => call(req.body, 'parcel')));
  })
  .post('/run', async (req, res) => {
    const request = Object.assign(new Cart(), req.body);
    const params = { operation: 'checkout', key: req.get('idempotency-key'), principal: principal(req), request };
    res.json((await semel.run({ ...params, ...options }, ({ steps }) => place(request, steps))).value);
  })
  .post('/finish', async (_, res) => {
    const calls = await semel.finish('checkout', (left, steps) => resume(left.request, left, steps));
    res.json(calls + (await semel.finish('POST /route', (left, steps) => resume(left.json(), left, steps))));
  })
  .post('/call', async (req, res) => {
    res.json(await purchase(req.body, { key: req.get('idempotency-key'), principal: principal(req) }));
  })
  .post('/finish-due', async (_, res) => res.json(await semel.finishDue()))
  .post('/start-worker', (_, res) => {
    semel.startWorker();
    res.end();
  })
  .use('/call', answerErrors)
  .listen(Number(process.argv[2]), '127.0.0.1');
