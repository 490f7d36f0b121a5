// What a program or a record of an earlier release meets in this one.
import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { describe, it } from 'node:test';
import Fastify from 'fastify';
import { Hono } from 'hono';
import type pg from 'pg';
import { consume, Fingerprint, importRows } from 'semel';
import { idempotency as forExpress } from 'semel/express';
import { idempotency as forFastify } from 'semel/fastify';
import { idempotency as forHono } from 'semel/hono';
import { SemelModule } from 'semel/nestjs';
import { Receipts } from 'semel/pg';
import { SemelPersistenceLayer } from 'semel/powertools';
import type { FormerIdentity } from '../src/values/wire.js';
import { fresh, intercept, mustNotRun } from './faults.js';
import { JSON_TYPE, result } from './http.js';
import { startNode } from './server.js';

const node = await startNode();
const semel = node.client();

it('refuses a removed option before any claim, and names it', async () => {
  const client = node.client({ fetch: mustNotRun, timeoutMs: 50 });
  for (const options of [
    { steps: true },
    { steps: ['/orders'] },
    { onLapse: 'retake' },
    { upgrade: 'rolling' },
  ] as object[]) {
    const message = new RegExp(`\\b${Object.keys(options)}\\b`);
    const params = { ...fresh(), ...options };
    const uses = [
      () => client.run(params, mustNotRun),
      () => client.claim(params),
      () => consume(client, params, mustNotRun),
      () => importRows(client, { ...params, rows: [], key: String }, mustNotRun),
      () => new Receipts(client, {} as pg.Pool).run(params, mustNotRun),
      () => new SemelPersistenceLayer({ client, ...options }),
      () => forExpress(client, options),
      () => forHono(client, options),
      () => forFastify(client, options),
      async () => {
        const app = Fastify();
        await app.register(forFastify(client, { principal: 'shared', release: [401] }));
        app.post('/', { config: { idempotency: options } }, mustNotRun);
      },
      () => SemelModule.forRoot({ client, ...options }),
    ];
    for (const use of uses) await assert.rejects(async () => use(), { code: 'configuration', message }, String(use));
  }
});

async function send(method: string, body: object) {
  const init = { method: 'POST', headers: { 'content-type': 'application/json' }, body: JSON.stringify(body) };
  const response = await fetch(`${node.endpoint}/v1/${method}`, init);
  assert.equal(response.status, 200, await response.clone().text());
  return Object(await response.json());
}

describe('middleware that may meet a record of release 0.2.0', () => {
  /** `claims` has the schemes that each claim lists for the request's names of that release. */
  function route(options: { upgrade?: 'done'; operation?: string; formerly?: string[] } = {}) {
    const [key, claims, events] = [randomUUID(), [] as number[][], [] as string[]];
    const client = node.client({
      fetch: intercept((method, send, body) => {
        const names: FormerIdentity[] = JSON.parse(body).formerly ?? [];
        const listed = names.filter((one) => one.reserve === false).flatMap((one) => one.fingerprints ?? []);
        if (method === 'claim') claims.push(listed.map(({ scheme }) => scheme));
        return send();
      }),
      onEvent: ({ kind, result }) => kind === 'run' && events.push(result),
    });
    const guard = forHono(client, { principal: () => 'ann', ...options });
    const app = new Hono().use(guard).post('/orders', (context) => context.text('ran'));
    const post = (body: string) =>
      result(app.request('/orders', { method: 'POST', headers: { ...JSON_TYPE, 'idempotency-key': key }, body }));
    return { record: { operation: 'POST /orders', principal: 'ann', key }, claims, events, post };
  }

  async function plant(record: object): Promise<void> {
    const request = { method: 'POST', path: '/orders', query: null, headers: [], body: Fingerprint.json({ a: 1 }) };
    const { fence } = await send('claim', {
      record,
      fingerprints: [Fingerprint.http(request)],
      attempt_id: randomUUID(),
    });
    await send('complete', { record, fence, outcome: { status: 201 } });
  }

  it('computes no old fingerprint for a new key or its retry', async () => {
    const { claims, post } = route();
    assert.deepEqual([await post('{"a":1}'), await post('{"a":1}'), claims], [200, 'replayed', [[], []]]);
  });

  it('replays that record after a second claim, and only to its own request', async () => {
    const { record, claims, events, post } = route();
    await plant(record);
    assert.deepEqual([await post('{"a":1}'), claims, events], ['replayed', [[], [1]], ['replayed']]);
    assert.equal(await post('{"a":2}'), 'key_reused');
  });

  it('replays it beside a cancellation of its key', async () => {
    const { record, claims, post } = route({ operation: 'order', formerly: ['POST /orders'] });
    await plant(record);
    assert.equal((await semel.cancel({ ...record, operation: 'order', formerly: ['order'] })).state, 'cancelled');
    assert.deepEqual([await post('{"a":1}'), claims.length], ['replayed', 2]);
  });

  it('claims once if the upgrade is done', async () => {
    const { claims, post } = route({ upgrade: 'done' });
    assert.deepEqual([await post('{"a":1}'), await post('{"a":2}'), claims.length], [200, 'key_reused', 2]);
  });
});

// Requests with steps of release 0.6.0 stored such outcomes. tests/compat/test_steps.py has real ones that are open.
it('replays a stored refusal as a refusal', async () => {
  const params = fresh();
  const record = { operation: params.operation, key: params.key };
  const fingerprints = [Fingerprint.json(params.request)];
  const { fence } = await send('claim', { record, fingerprints, attempt_id: randomUUID() });
  const outcome = { status: 422, headers: { 'semel-declined': 'true' }, body: btoa('"card"') };
  await send('complete', { record, fence, outcome });
  await assert.rejects(semel.run(params, mustNotRun), { code: 'declined', data: 'card' });
  assert.deepEqual(await consume(semel, params, mustNotRun), { action: 'ack', duplicate: true });
});
