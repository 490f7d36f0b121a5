// Next.js loads this module more than once. Each copy has a client of its own, with the same function.
import { eq } from 'drizzle-orm';
import { drizzle } from 'drizzle-orm/node-postgres';
import { boolean, pgTable, serial, text } from 'drizzle-orm/pg-core';
import { DeclinedError, Semel } from 'semel';
import { drizzleReceipts } from './receipts';
import { clients } from './shutdown';

const orders = pgTable('orders', { id: serial().primaryKey(), customer: text(), item: text(), cancelled: boolean() });

export const semel = new Semel();
clients.push(semel);
const db = drizzle({ connection: { connectionString: process.env.DATABASE_URL } });
db.$client.on('error', (error) => console.error(error.message)); // An idle connection may be lost.
export const receipts = drizzleReceipts(semel, db);

async function pay(order: number, card: string, key: string): Promise<void> {
  const response = await fetch(`${process.env.PROVIDER_URL}/charges`, {
    method: 'POST',
    headers: { 'idempotency-key': key },
    body: JSON.stringify({ order, card }),
    signal: AbortSignal.timeout(10_000),
  });
  if (response.status === 402) throw new DeclinedError('card_declined');
  if (!response.ok) throw new Error(`The provider answered ${response.status}.`);
  const { status } = await response.json();
  if (status === 'requires_action') throw new DeclinedError('authentication_required');
  if (status !== 'succeeded') throw new Error(`The charge is ${status}.`);
}

type Cart = { customer: string; item: string; card: string };

export const checkout = semel.durable('checkout', async (steps, { customer, item, card }: Cart) => {
  const [{ id }] = await steps.transaction('order', receipts, (tx) =>
    tx.insert(orders).values({ customer, item }).returning({ id: orders.id }),
  );
  try {
    await steps.resend('charge', (key) => pay(id, card, key), { withinSeconds: 82_800 });
  } catch (error) {
    if (error instanceof DeclinedError) {
      await steps.transaction('cancel', receipts, async (tx) => {
        await tx.update(orders).set({ cancelled: true }).where(eq(orders.id, id));
      });
    }
    throw error;
  }
  return id;
});
