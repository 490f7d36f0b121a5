// The checkout as a durable function of Semel.
import { Semel } from 'semel';
import { Receipts } from 'semel/pg';
import { insert, pool, post, serve } from './shop.js';

const semel = new Semel();
const receipts = new Receipts(semel, pool);
await receipts.createTable();

const checkout = semel.durable('checkout', async (steps, cart: string) => ({
  order: await steps.transaction('order', receipts, (tx) => insert(tx, cart)),
  charge: await steps.resend('charge', (key) => post('/charges', cart, key), { withinSeconds: 23 * 3600 }),
  mail: await steps.once('mail', () => post('/mails', cart)),
}));

semel.startWorker();
serve((cart, key) => checkout(cart, { key, principal: 'anonymous' }));
