// The effect that all consumers share: one ledger row for each payment message.
import pg from 'pg';
import { consume, type Disposition, Semel } from 'semel';
import { Receipts } from 'semel/pg';

interface Payment {
  id: string;
  account: string;
  cents: number;
  /** When the producer created it, in RFC 3339. After a restore of Semel, this proves that it is new. */
  createdAt?: string;
}

if (!process.env.DATABASE_URL) throw new Error('Set DATABASE_URL, such as postgresql://localhost/shop');
const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL, allowExitOnIdle: true });
pool.on('error', (error) => console.error(`idle database connection lost: ${error.message}`));
export const semel = new Semel();
const receipts = new Receipts(semel, pool);
await receipts.createTable();
// No unique constraint, so that a second effect would show as a second row.
await pool.query('CREATE TABLE IF NOT EXISTS ledger (payment text, account text, cents bigint)');

function parse(body: string): Payment {
  const { id, account, cents, createdAt } = JSON.parse(body.trim()) ?? {};
  if (typeof id !== 'string' || typeof account !== 'string' || account.includes('\0') || !Number.isSafeInteger(cents)) {
    throw new TypeError('expected {"id": string, "account": string, "cents": integer}');
  }
  return { id, account, cents, createdAt };
}

/** `wait`: the handler did not run, because the key is busy or a server is down. That must not count as a delivery. */
export type Result = Disposition | { action: 'wait'; delayMs: number; error: unknown };

const PAUSE_MS_MAX = 10_000;

/** How long to pause after `waits` earlier pauses. */
export function backoffMs(delayMs: number, waits: number): number {
  return Math.min(Math.max(delayMs, 250 * 2 ** waits), PAUSE_MS_MAX);
}

export async function credit(body: string, signal?: AbortSignal): Promise<Result> {
  let payment: Payment;
  try {
    payment = parse(body);
  } catch (error) {
    return { action: 'dead-letter', error };
  }
  // The key is the producer's id. The broker's own id and timestamp change when the producer publishes twice.
  const { createdAt, ...request } = payment;
  const params = { operation: 'ledger.credit', key: payment.id, request, createdAt, signal };
  let started = false;
  // A held key waits for a person, for longer than a consumer can keep its message.
  const result = await consume(receipts, { ...params, onIndeterminate: 'dead-letter' }, async (tx) => {
    started = true;
    await tx.query('INSERT INTO ledger VALUES ($1, $2, $3)', [payment.id, payment.account, payment.cents]);
  });
  return result.action === 'retry' && !started ? { ...result, action: 'wait' } : result;
}
