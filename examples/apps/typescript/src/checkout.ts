// A checkout in three steps: the order, the charge and the mail.
import { randomUUID } from 'node:crypto';
import { appendFile } from 'node:fs/promises';
import { ConflictException } from '@nestjs/common';
import type { Knex } from 'knex';
import { Outcome, type Steps } from 'semel';
import { mailFile, providerUrl, receipts, semel } from './services.js';

const PROVIDER_TIMEOUT_MS = 10_000;

export interface Order {
  id: string;
  user_id: string;
  item: string;
  charge?: string;
}

async function placeOrder(trx: Knex.Transaction, userId: string, item: string): Promise<Order> {
  const order = { id: randomUUID(), user_id: userId, item };
  await trx('orders').insert(order);
  const taken = await trx('products').where({ item }).where('stock', '>', 0).decrement('stock');
  if (!taken) throw new ConflictException('Out of stock');
  return order;
}

async function pay(order: Order, key: string): Promise<string> {
  const response = await fetch(`${providerUrl}/charges`, {
    method: 'POST',
    headers: { 'idempotency-key': key },
    body: JSON.stringify({ order: order.id }),
    signal: AbortSignal.timeout(PROVIDER_TIMEOUT_MS),
  });
  if (!response.ok) throw new Error(`The provider answered ${response.status}`);
  return ((await response.json()) as { id: string }).id;
}

export async function checkOut(userId: string, item: string, steps: Steps): Promise<Order> {
  const order = await steps.transaction('order', receipts, (trx) => placeOrder(trx, userId, item));
  const charge = await steps.resend('charge', (key) => pay(order, key), { withinSeconds: 82_800 });
  await steps.once('mail', () => appendFile(mailFile, `Thank you for order ${order.id}\n`), { optional: true });
  return { ...order, charge };
}

/** Finishes the checkouts whose customers have not retried. */
export function finishAbandoned(olderThanSeconds?: number): Promise<number> {
  return semel.finish(
    'POST /orders',
    async (left, steps) => {
      const order = await checkOut(String(left.principal), left.json<Order>().item, steps);
      return Outcome.json(order, { status: 201 });
    },
    { olderThanSeconds },
  );
}
