// What a program or a record of an earlier release meets in this one.
import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { it } from 'node:test';
import Fastify from 'fastify';
import type pg from 'pg';
import { consume, Fingerprint, importRows } from 'semel';
import { idempotency as forExpress } from 'semel/express';
import { idempotency as forFastify } from 'semel/fastify';
import { idempotency as forHono } from 'semel/hono';
import { SemelModule } from 'semel/nestjs';
import { Receipts } from 'semel/pg';
import { SemelPersistenceLayer } from 'semel/powertools';
import { fresh, mustNotRun } from './faults.js';
import { startNode } from './server.js';

const node = await startNode();
const semel = node.client();

it('refuses a removed option before any claim, and names its replacement', async () => {
  const client = node.client({ fetch: mustNotRun, timeoutMs: 50 });
  for (const [options, message] of [
    [{ steps: true }, /`steps` was removed: only durable functions have steps/],
    [{ steps: ['/orders'] }, /`steps` was removed/],
    [{ onLapse: 'retake' }, /`onLapse` was removed: use `onFailure: 'retry'`/],
    [{ upgrade: 'rolling' }, /`upgrade: 'rolling'` was removed: stop every instance/],
  ] as [object, RegExp][]) {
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
        await app.register(forFastify(client, { principal: 'shared' }));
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

/** Claims a request with steps and its first step, as release 0.6.0 does. */
async function startWithSteps() {
  const params = fresh();
  const record = { operation: params.operation, key: params.key };
  const claim = (members: object) =>
    send('claim', { fingerprints: [Fingerprint.json(params.request)], attempt_id: randomUUID(), ...members });
  const { fence, downstream_key: key } = await claim({ record, steps: true });
  const step = { record: { operation: 'ship', key } };
  const granted = await claim({ ...step, on_failure: 'hold', step_of: { record, fence } });
  return { params, request: { record, fence }, step: { ...step, fence: granted.fence } };
}

it('does not run an open request with steps again', async () => {
  const { params, request, step } = await startWithSteps();
  await send('complete', { ...step, outcome: { status: 200 } });
  await send('suspend', { ...request, reason: 'failed', in_flight: true, ended: true });
  for (const onFailure of [undefined, 'retry'] as const) {
    await assert.rejects(semel.run({ ...params, onFailure }, mustNotRun), {
      code: 'indeterminate',
      mayRunAgain: false,
    });
  }
});

it('replays the refusal of a request with steps as a refusal', async () => {
  const { params, request, step } = await startWithSteps();
  const outcome = { status: 422, headers: { 'semel-declined': 'true' }, body: btoa('"card"') };
  for (const owner of [step, request]) await send('complete', { ...owner, outcome });
  await assert.rejects(semel.run(params, mustNotRun), { code: 'declined', data: 'card' });
  assert.deepEqual(await consume(semel, params, mustNotRun), { action: 'ack', duplicate: true });
});
