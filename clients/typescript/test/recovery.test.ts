import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { describe, it } from 'node:test';
import {
  ConfigurationError,
  ConflictError,
  consume,
  downstreamUuid,
  InProgressError,
  importRows,
  NoEffectError,
} from 'semel';
import { idempotency } from 'semel/hono';
import { SemelPersistenceLayer } from 'semel/powertools';
import { dropping, fresh, intercept, mustNotRun, RESEND, timeOut } from './faults.js';
import { ROOT, startNode } from './server.js';

const node = await startNode();
const semel = node.client();
const refuse = () => Promise.reject(new NoEffectError('refused'));
const job = (...rows: string[]) => ({ operation: randomUUID(), rows, key: (row: string) => row.slice(0, 36) });

it('downstreamUuid matches the published vectors', () => {
  const vectors = JSON.parse(readFileSync(`${ROOT}tests/vectors/downstream-uuid.json`, 'utf8'));
  assert.ok(vectors.length > 0);
  for (const { downstream_key, step, uuid } of vectors) assert.equal(downstreamUuid(downstream_key, step), uuid);
});

describe('onFailure', { concurrency: true }, () => {
  for (const options of [RESEND, { onFailure: 'retry' } as const]) {
    it(`${options.onFailure} runs the same request again, and no other`, async () => {
      const params = { ...fresh(), ...options };
      await assert.rejects(semel.run(params, timeOut), /timeout/);
      await assert.rejects(semel.run(params, refuse), NoEffectError);
      await assert.rejects(semel.run({ ...params, request: 2 }, mustNotRun), ConflictError);
      const { value } = await semel.run(params, (claim) => [claim.onFailure, claim.attempt, claim.recovering]);
      assert.deepEqual(value, [options.onFailure, 3, true]);
    });

    it(`${options.onFailure} resumes an import with the same downstream keys`, async () => {
      const failed: number[] = [];
      const params = { ...job('a', ''), ...options };
      let uuid: string | undefined;
      await assert.rejects(
        importRows(semel, params, ([item]) => {
          uuid = item?.downstreamUuid('write');
          return timeOut();
        }),
        /timeout/,
      );
      const report = await importRows(
        semel,
        { ...params, onRowFailure: ({ index }) => failed.push(index) },
        ([item]) => {
          assert.deepEqual([item?.downstreamUuid('write'), item?.attempt, item?.recovering], [uuid, 2, true]);
        },
      );
      assert.deepEqual([report.imported, failed], [1, [1]]);
    });
  }

  it('resumes a renamed import under the old name', async () => {
    const old = { ...job('a'), ...RESEND };
    await assert.rejects(importRows(semel, old, timeOut), /timeout/);
    const renamed = { ...job('a', 'b'), ...RESEND, formerly: [old.operation] };
    const attempts: number[] = [];
    await importRows(semel, renamed, (items) => attempts.push(...items.map((item) => item.attempt)));
    assert.deepEqual(attempts, [2, 1]);
    assert.equal((await importRows(semel, { ...old, rows: renamed.rows }, mustNotRun)).skipped, 2);
  });

  it('may be the callback of an import', async () => {
    const failed: number[] = [];
    await importRows(semel, { ...job('a', ''), onFailure: ({ index }) => failed.push(index) }, () => {});
    assert.deepEqual(failed, [1]);
  });

  it('retry waits for a cancelled handler', async () => {
    const params = { ...fresh(), onFailure: 'retry' } as const;
    const controller = new AbortController();
    await assert.rejects(
      semel.run({ ...params, signal: controller.signal }, (claim) => {
        controller.abort();
        claim.signal.throwIfAborted();
      }),
    );
    await assert.rejects(semel.run(params, mustNotRun), InProgressError);
  });

  it('from the policy redelivers a message until the store holds it', async (t) => {
    await node.policy('email', 'on_failure=retry', 'attempts_max=2');
    const params = { ...fresh('email'), onIndeterminate: 'dead-letter' } as const;
    const handler = t.mock.fn(timeOut);
    for (const action of ['retry', 'retry', 'dead-letter'])
      assert.equal((await consume(semel, params, handler)).action, action);
    assert.equal(handler.mock.callCount(), 2);
    await assert.rejects(semel.run(params, mustNotRun), /IndeterminateError.*attempts_max/);
  });

  it('hands back a recovering attempt that never started', async () => {
    const params = { ...fresh(), ...RESEND, leaseMs: 60_000 };
    await assert.rejects(semel.run(params, timeOut), /timeout/);
    const controller = new AbortController();
    const client = node.client({
      drainTimeoutMs: 60_000,
      fetch: intercept((_, send) => send().finally(() => controller.abort())),
    });
    await assert.rejects(client.run({ ...params, signal: controller.signal }, mustNotRun), { name: 'AbortError' });
    await client.flush();
    assert.equal((await semel.run(params, (claim) => claim.attempt)).value, 3);
  });
});

describe('recovery options', () => {
  it('are rejected without a server if no policy could make them right', async () => {
    const client = node.client({ fetch: dropping('claim', 'batch'), timeoutMs: 50 });
    const mistakes: object[] = [
      { onFailure: 'again' },
      { onFailure: 'receipt' },
      { onFailure: 'resend' },
      { ...RESEND, onFailure: 'retry' },
      { ...RESEND, resendForSeconds: '24h' },
      { service: 'my shop' },
      { keepRequest: 'false' },
      { formerly: 'old' },
    ];
    for (const options of mistakes) {
      await assert.rejects(client.run({ ...fresh(), ...options }, mustNotRun), ConfigurationError);
      await assert.rejects(importRows(client, { ...job(), ...options }, mustNotRun), ConfigurationError);
      assert.throws(() => idempotency(client, { principal: 'shared', release: [401], ...options }), ConfigurationError);
      assert.throws(() => new SemelPersistenceLayer({ client, ...options }), ConfigurationError);
    }
    assert.throws(() => idempotency(client, { keepRequest: true, keepHeaders: ['X-Api-Key'] }), /x-api-key/);
    assert.throws(() => idempotency(client, { keepHeaders: ['x-region'] }), /keepRequest/);
    assert.throws(() => node.client({ service: '*' }), ConfigurationError);
  });

  it('that the server rejects make no dead letter or failed row', async () => {
    const options = { ...RESEND, resendForSeconds: 1 };
    const rejected = { code: 'configuration', message: /resend_for_s/ };
    await assert.rejects(consume(semel, { ...fresh(), ...options }, mustNotRun), rejected);
    await assert.rejects(importRows(semel, { ...job('a'), ...options }, mustNotRun), rejected);
  });

  it('give the request only to a resolver of its service', async () => {
    process.env.SEMEL_SERVICE = 'billing';
    const client = node.client();
    delete process.env.SEMEL_SERVICE;
    const params = { ...fresh(), ...RESEND, request: { id: 2n ** 63n }, keepRequest: true };
    await assert.rejects(client.run(params, timeOut), /timeout/);
    await assert.rejects(semel.records.investigate(params, { services: ['shop'] }), { code: 'wrong_state' });
    const record = await semel.records.investigate(params, { services: ['billing'], resend: true });
    assert.equal(record.kept_request, '{"id":"9223372036854775808"}');
    assert.ok(record.resend_ms_left);
    const listed: string[] = [];
    for await (const found of semel.records.list({ services: ['bill*'] })) listed.push(found.record.key);
    assert.deepEqual(listed, [params.key]);
    const verdict = { verdict: 'completed', evidence: 'sent again', result: 1 } as const;
    await assert.rejects(semel.records.resolve(record, verdict, { services: [''] }), { code: 'wrong_state' });
  });

  it('bound each kept request and each batch of them', async () => {
    const request = 'x'.repeat(1 << 16);
    assert.equal((await consume(semel, { ...fresh(), request, keepRequest: true }, mustNotRun)).action, 'dead-letter');
    const rows = Array.from({ length: 20 }, () => randomUUID().padEnd(60_000));
    const sizes: number[] = [];
    const { failures } = await importRows(semel, { ...job(request, ...rows), keepRequest: true }, (items) =>
      sizes.push(items.length),
    );
    assert.deepEqual([sizes, failures.map(({ error }) => error.code)], [[18, 2], ['request_too_large']]);
  });
});
