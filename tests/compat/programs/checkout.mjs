// A checkout in TypeScript, as durable functions and without steps: `node checkout.mjs PORT`. See ../README.md.
import express from 'express';
import pg from 'pg';
import { createResolver, DeclinedError, Semel } from 'semel';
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

async function place(steps, cart) {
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

const purchase = semel.durable('purchase', async (steps, cart) => {
  const price = await steps.retry('price', () => call(cart, 'price'));
  let results;
  try {
    results = await place(steps, cart);
  } catch (error) {
    if (error instanceof DeclinedError) await steps.transaction('undo', receipts, () => call(cart, 'undo'));
    throw error;
  }
  await steps.resend('notify', (key) => call(cart, 'notify', key), { withinSeconds: 90 * 86400, optional: true });
  return [cart.note, price, ...results];
});

const mailing = semel.durable('mailing', async (steps, cart) => {
  async function each(name, options) {
    const points = [1, 2, 3, 4, 5].map((number) => `${name}-${number}`);
    const send = (point, key) => call(cart, point, key);
    const counts = await steps.each(name, points, send, { id: (point) => `é/${point}`, ...options });
    return `${counts.done}/${counts.declined}`;
  }
  await steps.resend('notify', (key) => call(cart, 'notify', key), { withinSeconds: 90 * 86400, optional: true });
  return [await each('letter'), await each('text', { withinSeconds: 90 * 86400 })];
});

const careless = semel.durable('careless', async (steps, cart) => {
  await steps.transaction('order', receipts, () => call(cart, 'order')).catch(() => {});
  return steps.once('ship', () => call(cart, 'parcel'));
});

async function placeWithoutSteps(cart) {
  const results = [];
  for (const point of ['order', 'charge', 'parcel', 'pallet', 'mail']) results.push(await call(cart, point));
  return results;
}

const principal = (req) => req.get('x-user');
const calling = (durable) => async (req, res) => {
  res.json(await durable(req.body, { key: req.get('idempotency-key'), principal: principal(req) }));
};
const placing = semel.durable('place', place);

const app = express()
  .post('/resolve', createResolver({ secret: false }, receipts.resolve).node)
  .use(express.json())
  .post('/place', calling(placing))
  .post('/call', calling(purchase))
  .post('/mailing', calling(mailing))
  .post('/careless', calling(careless))
  .post('/finish-due', async (_, res) => res.json(await semel.finishDue()))
  .post('/start-worker', (_, res) => {
    semel.startWorker();
    res.end();
  });

if (process.env.UPGRADE === 'plain') {
  const idempotent = idempotency(semel, { principal, keepRequest: true });
  app.post(['/route', '/carts/:name/checkout'], idempotent, async (req, res) => {
    res.json(await placeWithoutSteps(req.body));
  });
  app.post('/run', async (req, res) => {
    const request = Object.assign(new Cart(), req.body);
    const params = { operation: 'checkout', key: req.get('idempotency-key'), principal: principal(req), request };
    res.json((await semel.run({ ...params, keepRequest: true }, () => placeWithoutSteps(request))).value);
  });
} else {
  const moved = semel.durable('checkout', place, { formerly: ['checkout', 'POST /route'] });
  app.post(['/route', '/run'], calling(moved));
  app.post('/carts/:name/checkout', idempotency(semel, { principal, onFailure: 'retry' }), calling(placing));
}
app.use(answerErrors).listen(Number(process.argv[2]), '127.0.0.1');
