// The Express application that benches/routes/run measures.
import { createHash } from 'node:crypto';
import express from 'express';
import pg from 'pg';
import { Semel, stepsOf } from 'semel';
import { idempotency } from 'semel/express';

const POOL_CONNECTIONS = 32;
const RESEND = { withinSeconds: 23 * 3600 };
const SESSIONS = new Map([['Bearer a', 'user-a']]);

// pg prepares only the statements that have a name. The other languages' drivers do so by default.
const STATEMENTS = {
  insertKey: 'INSERT INTO idempotency_keys (principal, key, fingerprint) VALUES ($1, $2, $3) ON CONFLICT DO NOTHING',
  storeResponse: 'UPDATE idempotency_keys SET status = 200, body = $1 WHERE principal = $2 AND key = $3',
  readResponse:
    'SELECT body FROM idempotency_keys WHERE principal = $1 AND key = $2 AND fingerprint = $3 AND status = 200',
};

const semel = new Semel();
// The connections must stay open while the other routes are measured.
const pool = new pg.Pool({ connectionString: process.env.POSTGRES_URL, max: POOL_CONNECTIONS, idleTimeoutMillis: 0 });
const query = (name: keyof typeof STATEMENTS, ...values: unknown[]) =>
  pool.query({ name, text: STATEMENTS[name], values });

let effects = 0;
const effect = () => ++effects;
const userOf = (req: express.Request) => SESSIONS.get(req.get('authorization') ?? '');
const checkout = (req: express.Request) => ({ item: req.body.item, order: effect(), charge: effect(), mail: effect() });

const app = express();
app.get('/effects', (_, res) => res.json(effects));
app.use((req, res, next) => (userOf(req) ? next() : res.sendStatus(401)), express.json());

app.post('/plain', (req, res) => res.json(checkout(req)));

app.post('/table', async (req, res) => {
  const [user, key] = [userOf(req), req.get('idempotency-key')];
  const fingerprint = createHash('sha256').update(JSON.stringify(req.body)).digest();
  if ((await query('insertKey', user, key, fingerprint)).rowCount === 0) {
    const [stored] = (await query('readResponse', user, key, fingerprint)).rows;
    return stored ? res.type('json').send(stored.body) : res.sendStatus(409);
  }
  const body = JSON.stringify(checkout(req));
  await query('storeResponse', body, user, key);
  return res.type('json').send(body);
});

app.post('/claim', idempotency(semel, { principal: userOf }), (req, res) => res.json(checkout(req)));

app.post('/steps', idempotency(semel, { principal: userOf, steps: true }), async (req, res) => {
  const steps = stepsOf(req);
  const order = await steps.resend('order', effect, RESEND);
  const charge = await steps.resend('charge', effect, RESEND);
  const mail = await steps.once('mail', effect);
  res.json({ item: req.body.item, order, charge, mail });
});

app.listen(Number(process.env.PORT), '127.0.0.1');
