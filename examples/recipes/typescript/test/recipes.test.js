// Submits the form of the production build as a browser without JavaScript does.
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { createServer, request } from 'node:http';
import { json } from 'node:stream/consumers';
import { after, beforeEach, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import pg from 'pg';
import { startTestKit } from 'semel/testing';

assert.ok(process.env.SEMEL_TEST_POSTGRES, 'Run the tests under scripts/with-postgres');
const [schema, database] = [`recipes_${randomUUID().slice(0, 8)}`, new URL(process.env.SEMEL_TEST_POSTGRES)];
database.searchParams.set('options', `-csearch_path=${schema}`);
const pool = new pg.Pool({ connectionString: database.href });
await pool.query(`CREATE SCHEMA ${schema}; CREATE TABLE orders (id serial, customer text, item text, cancelled bool)`);
const kit = await startTestKit();

/** The key of each request to the provider that was not declined. */
const sent = [];
let isRefusing = false;
const provider = createServer(async (req, res) => {
  const { card } = await json(req);
  if (card !== 'declined') sent.push(req.headers['idempotency-key']);
  if (card === 'slow') {
    if (!isRefusing) await once(provider, 'answer');
    return res.writeHead(isRefusing ? 503 : 201).end('{"status": "succeeded"}');
  }
  if (card === 'kill' && sent.length === 1) shop.child.kill('SIGKILL');
  else res.writeHead(card === 'declined' ? 402 : 201).end('{"status": "succeeded"}');
});
await once(provider.listen(0, '127.0.0.1'), 'listening');

async function until(check) {
  for (const deadline = Date.now() + 120_000; !(await check()); await sleep(100)) {
    assert.ok(Date.now() < deadline, `timed out waiting for ${check}`);
  }
}

async function start() {
  const PROVIDER_URL = `http://127.0.0.1:${provider.address().port}`;
  const child = spawn(process.execPath, ['node_modules/next/dist/bin/next', 'start', '-H', '127.0.0.1', '-p', '0'], {
    env: {
      ...process.env,
      NEXT_TELEMETRY_DISABLED: '1',
      SEMEL_ENDPOINT: kit.endpoint,
      DATABASE_URL: database.href,
      PROVIDER_URL,
    },
  });
  process.once('exit', () => child.kill('SIGKILL'));
  const log = [];
  for (const stream of [child.stdout, child.stderr]) stream.on('data', (data) => log.push(data));
  await until(() => (child.exitCode === null ? log.join('').includes('Ready') : assert.fail(log.join(''))));
  return { child, log, url: /http:\/\/127\.0\.0\.1:\d+/.exec(log.join(''))[0] };
}

let shop = await start();
process.once('SIGTERM', () => process.exit(1));
beforeEach(async () => {
  kit.reset();
  sent.length = 0;
  await pool.query('TRUNCATE orders RESTART IDENTITY');
});
after(async () => {
  shop.child.kill('SIGKILL');
  provider.close();
  await pool.query(`DROP SCHEMA ${schema} CASCADE`).finally(() => pool.end());
});

/** Loads the form. The returned function submits it, and returns the target of the redirect. */
async function openForm(path = '/') {
  const html = await (await fetch(shop.url + path)).text();
  return async (card = 'visa', session = 'a', signal = undefined) => {
    const body = new FormData();
    for (const [, name, value = ''] of html.matchAll(/type="hidden" name="(.*?)"(?: value="(.*?)")?/g))
      body.set(name, value);
    body.set('item', 'tea');
    body.set('card', card);
    // After an abort, fetch would open a spare connection, which delays the server's exit.
    const encoded = new Response(body);
    const headers = { ...Object.fromEntries(encoded.headers), cookie: `session=${session}`, origin: shop.url };
    const bytes = await encoded.text();
    const post = request(shop.url, { method: 'POST', headers, signal, agent: false }).end(bytes);
    const [response] = await once(post, 'response');
    assert.equal(response.resume().statusCode, 303, shop.log.join(''));
    return response.headers.location;
  };
}

/** Whether each order is cancelled, and the number of charges. */
const effects = async () => [(await pool.query('TABLE orders')).rows.map((row) => row.cancelled), new Set(sent).size];

test('a form that is sent again gets the same redirect, but only for its user', async () => {
  const submit = await openForm();
  assert.deepEqual([await submit(), await submit(), await submit('amex')], ['/?order=1', '/?order=1', '/?notice=sent']);
  assert.deepEqual(await effects(), [[null], 1]);
  assert.deepEqual([await submit('visa', ''), await submit('visa', 'b')], ['/?notice=login', '/?order=2']);
});

test('a declined card cancels its order, and the next form has a new key', async () => {
  const submit = await openForm();
  for (const _ of [1, 2]) assert.equal(await submit('declined'), '/?notice=declined');
  assert.deepEqual(await effects(), [[true], 0]);
  assert.equal(await (await openForm('/?notice=declined'))(), '/?order=2');
});

test("a retry reads Drizzle's receipt after a crash that followed the commit", async () => {
  kit.crashAfterEffect();
  const target = await (await openForm())();
  assert.match(target, /notice=pending/);
  const submit = await openForm(target);
  await until(async () => (await submit()) === '/?order=1');
  assert.deepEqual(await effects(), [[null], 1]);
  assert.match(shop.log.join(''), /PendingError/, 'the minifier has renamed the error');
});

test('a transaction runs again after a serialization failure', async (t) => {
  await pool.query(`CREATE FUNCTION conflict() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE serialization_failure; END';
    CREATE TRIGGER conflict AFTER INSERT ON orders FOR EACH ROW WHEN (new.id = 1) EXECUTE FUNCTION conflict()`);
  t.after(() => pool.query('DROP FUNCTION conflict CASCADE'));
  assert.deepEqual([await (await openForm())(), await effects()], ['/?order=2', [[null], 1]]);
});

test("the worker deletes old receipts, although only the action's copy of the client has written them", async () => {
  // A worker does so a minute after its start, and then once an hour.
  shop.child.kill('SIGKILL');
  shop = await start();
  await pool.query('TRUNCATE semel_receipts');
  assert.equal(await (await openForm())(), '/?order=1');
  await pool.query("UPDATE semel_receipts SET touched_at = '2001-01-01'");
  await until(async () => (await pool.query('TABLE semel_receipts')).rowCount === 0);
});

test('the worker finishes an order after a kill, without any request', async () => {
  const submit = await openForm();
  await assert.rejects(submit('kill'), { code: 'ECONNRESET' });
  shop = await start();
  await until(() => sent.length > 1);
  await until(async () => (await submit('kill')) === '/?order=1');
  assert.deepEqual(await effects(), [[null], 1]);
});

for (const owner of ['a request', 'a request whose caller has left', 'the worker']) {
  test(`SIGTERM waits for the step of ${owner}`, async () => {
    const [submit, caller] = [await openForm(), new AbortController()];
    isRefusing = owner === 'the worker';
    const response = submit('slow', 'a', caller.signal).catch((error) => error.name);
    if (isRefusing) await response;
    isRefusing = false;
    await until(() => provider.listenerCount('answer'));
    if (owner.endsWith('left')) caller.abort();
    const [requests, exit] = [sent.length, once(shop.child, 'exit')];
    shop.child.kill('SIGTERM');
    const hasLeftEarly = await Promise.race([exit.then(() => true), sleep(1000, false)]);
    // Next.js listens until the drain is over, and a closed client must still serve such a request.
    if (!hasLeftEarly) assert.equal(await (await openForm())('declined'), '/?notice=declined');
    provider.emit('answer');
    await exit;
    shop = await start();
    assert.equal(hasLeftEarly, false);
    if (owner === 'a request') assert.equal(await response, '/?order=1');
    await until(async () => (await submit('slow', 'a', AbortSignal.timeout(10_000))) === '/?order=1');
    assert.equal(sent.length, requests, 'the charge was sent again');
  });
}
