// One mail through each way into Semel. features.py describes the routes.
import express from 'express';
import { importRows, Semel, type Steps } from 'semel';
import { idempotency } from 'semel/express';
import { post } from './shop.js';

type Order = { id: string; items: { sku: string; quantity: number }[] };

const semel = new Semel();
const app = express().use(express.json());
const send = (order: Order) => post('/mails', order.id);
const oneStep = (steps: Steps, order: Order) => steps.once('mail', () => send(order));

function route(name: string, call: (order: Order, key: string) => Promise<number>): void {
  app.post(`/${name}`, async (req, res) => {
    res.json({ mail: await call(req.body, req.get('idempotency-key') ?? '') });
  });
}

function durable(name: string, body: (steps: Steps, order: Order) => Promise<number>): void {
  const call = semel.durable(name, body);
  route(name, (order, key) => call(order, { key, principal: 'anonymous' }));
}

app.post('/middleware', idempotency(semel, { principal: () => 'anonymous', required: true }));
route('middleware', send);
route('plain', send);
route('run', async (request, key) => (await semel.run({ operation: 'run', key, request }, () => send(request))).value);
durable('durable', oneStep);
durable('steps', async (steps, order) => {
  for (const item of order.items) await steps.once(item.sku, () => {});
  return oneStep(steps, order);
});
durable('each', async (steps, order) => {
  await steps.each('items', order.items, () => {}, { id: (item) => item.sku });
  return oneStep(steps, order);
});
route('import', async (order) => {
  const key = (item: Order['items'][number]) => `${order.id} ${item.sku}`;
  // As in the other SDKs, each row has a separate effect.
  const report = await importRows(semel, { operation: 'row', rows: order.items, key, batchSize: 1 }, () => {});
  if (report.imported !== order.items.length) throw new Error(`The import ended with ${JSON.stringify(report)}.`);
  return send(order);
});

semel.startWorker();
app.listen(Number(process.env.PORT), '127.0.0.1');
