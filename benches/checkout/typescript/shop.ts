// The effects and the server that the TypeScript variants share.
import express from 'express';
import pg from 'pg';
import { Pool } from 'undici';

const PORT = Number(process.env.PORT);
export const POOL_SIZE = Number(process.env.POOL_SIZE);
export const POSTGRES_URL = String(process.env.POSTGRES_URL);
export const KEEP_ALIVE_MS = 600_000;

// The connections stay open while the other variants are measured.
export const pool = new pg.Pool({ connectionString: POSTGRES_URL, max: POOL_SIZE, idleTimeoutMillis: 0 });
const provider = new Pool(String(process.env.PROVIDER_URL), {
  connections: POOL_SIZE,
  keepAliveTimeout: KEEP_ALIVE_MS,
});

export async function insert(db: pg.PoolClient, cart: string): Promise<number> {
  // pg prepares only the statements that have a name. The other drivers do so by default.
  const text = 'INSERT INTO orders (cart) VALUES ($1) RETURNING id';
  return (await db.query({ name: 'order', text, values: [cart] })).rows[0].id;
}

export async function commitOrder(cart: string): Promise<number> {
  const db = await pool.connect();
  try {
    await db.query('BEGIN');
    const order = await insert(db, cart);
    await db.query('COMMIT');
    return order;
  } finally {
    db.release(); // An error fails the run, so nothing rolls back.
  }
}

export async function post(path: string, cart: string, key = ''): Promise<number> {
  const { body } = await provider.request({ method: 'POST', path, body: cart, headers: { 'idempotency-key': key } });
  return (await body.json()) as number;
}

export function serve(checkout: (cart: string, key: string) => Promise<object>): void {
  express()
    .post('/checkout', express.json(), async (req, res) => {
      res.json(await checkout(req.body.id, req.get('idempotency-key') ?? ''));
    })
    .listen(PORT, '127.0.0.1');
}
