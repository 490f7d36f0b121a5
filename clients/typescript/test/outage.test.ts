// What is particular to this SDK. conformance/clients has the rules of late reports and restores.
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { describe, it } from 'node:test';
import { setImmediate } from 'node:timers/promises';
import { promisify } from 'node:util';
import Fastify from 'fastify';
import { Hono } from 'hono';
import { consume, importRows } from 'semel';
import { idempotency as plugin } from 'semel/fastify';
import { idempotency } from 'semel/hono';
import { dropping, fresh, gate, intercept, mustNotRun } from './faults.js';
import { CALLERS, caller } from './http.js';
import { startKit } from './server.js';

const kit = await startKit();
const semel = kit.client;

it('takes the store for down after refusals that must not be repeated, and probes it', async (t) => {
  const { now } = performance;
  let [skewMs, claims] = [0, 0];
  t.mock.method(performance, 'now', () => now.call(performance) + skewMs);
  const client = kit.connect({ fetch: intercept((_, send) => send().finally(() => claims++)) });
  const refused = () => assert.rejects(client.run(fresh(), mustNotRun), { code: 'unavailable' });
  await kit.storeDown(async () => {
    await refused();
    skewMs = 4000;
    await refused();
    await Promise.all([refused(), refused(), refused()]);
  });
  assert.equal(claims, 3);
  assert.equal((await client.run(fresh(), () => 7)).value, 7);
});

describe('background reports', () => {
  it('records the rows of an import after an outage', async () => {
    const [client, row, up] = [kit.connect({ drainTimeoutMs: 60_000 }), fresh(), gate()];
    const job = { operation: row.operation, rows: [1], key: () => row.key };
    await assert.rejects(
      importRows(client, job, () => void kit.storeDown(() => up.opened)),
      { code: 'unrecorded' },
    );
    up.open();
    await client.close();
    assert.equal((await semel.records.get(row))?.state, 'completed');
  });

  it('lets no release overtake a queued outcome', async () => {
    const params = fresh();
    const { claim } = await semel.claim(params);
    assert.ok(claim);
    await kit.storeDown(async () => {
      await assert.rejects(claim.complete(7), { code: 'unrecorded' });
      await assert.rejects(claim.release('a mistake'), { code: 'wrong_state' });
    });
    await semel.flush();
    assert.equal((await semel.records.get(params))?.state, 'completed');
    assert.equal((await semel.run(params, mustNotRun)).value, 7);
  });

  it('waits only once for an outage during a shutdown', async () => {
    const client = kit.connect({ fetch: dropping('complete'), reportTimeoutMs: 50, drainTimeoutMs: 300 });
    await assert.rejects(
      client.run(fresh(), () => 7),
      { code: 'unrecorded' },
    );
    const app = Fastify();
    await app.register(plugin(client, CALLERS));
    await app.close();
    assert.equal(await Promise.race([client.close(), setImmediate('still waiting')]), undefined);
  });

  for (const recovers of [true, false]) {
    it(`a process that ends ${recovers ? 'drains its queue' : 'gives up after the drain time'}`, async () => {
      const params = fresh();
      const program = `import { Semel } from 'semel';
        let down = false;
        process.once('beforeExit', () => { down = ${!recovers} });
        const semel = new Semel({ endpoint: '${kit.endpoint}', reportTimeoutMs: 50, ${recovers ? '' : 'drainTimeoutMs: 50,'}
          fetch: (...args) => (down ? Promise.reject(new Error('down')) : fetch(...args)) });
        await semel.run(${JSON.stringify(params)}, () => { down = true }).catch(() => {});`;
      const { stderr } = await promisify(execFile)(process.execPath, ['--input-type=module', '--eval', program]);
      assert.equal((await semel.records.get(params))?.state === 'completed', recovers);
      assert.equal(stderr.includes('was not recorded'), !recovers);
    });
  }
});

describe('the time of a request', () => {
  it("sends the sender's time, and never one of its own", async () => {
    const sent: unknown[] = [];
    const fetch = intercept(async (method, _send, body) => {
      const { first_sent_at, created_at } = JSON.parse(body);
      if (method === 'claim') sent.push([first_sent_at, created_at]);
      return Response.json({ index: '1', answer: 'conflict' });
    });
    const client = kit.connect({ fetch });
    const time = '2026-03-04T05:06:07.000Z';
    const post = caller('', new Hono().use(idempotency(client, CALLERS)).request);
    await post({ headers: { 'idempotency-first-sent': new Date(time).toUTCString() } });
    for (const createdAt of [time, new Date(time), Date.parse(time), -1, undefined])
      await consume(client, { ...fresh(), createdAt }, mustNotRun);
    await post();
    // After a conflict, the middleware claims once more.
    const [header, option, none] = [
      [time, undefined],
      [undefined, time],
      [undefined, undefined],
    ];
    assert.deepEqual(sent, [header, header, option, option, option, none, none, none, none]);
  });
});
