import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { describe, it } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { InProgressError, importRows, NoEffectError, UnrecordedError } from 'semel';
import { intercept, mustNotRun, RESEND, SHORT_LEASE_MS } from './faults.js';
import { startKit } from './server.js';

const kit = await startKit();
const semel = kit.connect();

function job(length: number) {
  const rows = Array.from({ length }, (_, index) => ({ id: `row-${index}`, cents: index }));
  return { operation: randomUUID(), rows, key: (row: { id: string }) => row.id };
}

describe('importRows', () => {
  it('resumes after a cancellation with no row twice', async () => {
    const params = { ...job(1100), concurrency: 2 };
    const controller = new AbortController();
    const seen: number[] = [];
    const handler = (items: { row: { cents: number } }[]) => seen.push(...items.map(({ row }) => row.cents));
    await assert.rejects(
      importRows(semel, { ...params, signal: controller.signal, onProgress: () => controller.abort() }, handler),
      { name: 'AbortError' },
    );
    const skipped = seen.length;
    assert.deepEqual(await importRows(semel, params, handler), {
      imported: 1100 - skipped,
      skipped,
      failed: 0,
      failures: [],
    });
    assert.deepEqual(
      seen.sort((a, b) => a - b),
      [...params.rows.keys()],
    );
    let listed = 0;
    for await (const _ of semel.records.list({ operation: params.operation, state: 'completed' })) listed++;
    assert.equal(listed, 1100);
  });

  it('skips a repeated row, and reports changed and invalid ones', async () => {
    const params = job(2);
    params.rows.push({ id: 'row-0', cents: 0 }, { id: '', cents: 1 }, { id: 'row-1', cents: 9 });
    const { failures, ...counts } = await importRows(semel, params, () => {});
    assert.deepEqual(counts, { imported: 2, skipped: 1, failed: 2 });
    assert.deepEqual(
      failures.map(({ index, error }) => `${index} ${error.code}`),
      ['3 invalid_input', '4 conflict'],
    );
  });

  it('repeats items whose result is unknown', async () => {
    let calls = 0;
    const fetch = intercept(async (_, send) => {
      const answer = (await (await send()).json()) as { items: object[] };
      if (calls++ % 2 === 0) answer.items[1] = { refused: { code: 'result_unknown', retryable: true } };
      return Response.json(answer);
    });
    assert.equal((await importRows(kit.connect({ fetch }), job(3), () => {})).imported, 3);
    assert.equal(calls, 6);
  });
});

describe('importRows and leases', { concurrency: true }, () => {
  const short = () => ({ ...job(3), leaseMs: SHORT_LEASE_MS, waitMs: 60_000 });

  it('frees a batch on NoEffectError and holds it on any other error', async () => {
    const params = short();
    for (const error of [new NoEffectError('rolled back'), new Error('timeout')]) {
      await assert.rejects(
        importRows(semel, params, () => Promise.reject(error)),
        error,
      );
    }
    const { failures } = await importRows(semel, params, mustNotRun);
    assert.deepEqual(
      failures.map(({ error }) => error.code),
      Array(3).fill('indeterminate'),
    );
  });

  it('leaves only the rows of running calls in doubt after a crash', async () => {
    const params = { ...short(), ...job(30), batchSize: 1, concurrency: 2 };
    const sent: number[] = [];
    const send = (items: { row: { cents: number } }[]) => sent.push(...items.map(({ row }) => row.cents));
    const fetch = intercept((_, send) => (sent.length >= 10 ? Promise.reject(new Error('crashed')) : send()));
    const crashing = kit.connect({ fetch, timeoutMs: 3000, reportTimeoutMs: 1000 });
    // On a busy machine a short lease can lapse, which ends the import before the crash.
    for (let run = 0; run < 10 && sent.length < 10; run++) await assert.rejects(importRows(crashing, params, send));
    await crashing.close();
    const { failures } = await importRows(semel, params, send);
    assert.ok(failures.length >= 1 && failures.length <= params.concurrency);
    assert.equal(new Set(sent).size, sent.length);
    assert.equal(new Set([...sent, ...failures.map(({ index }) => index)]).size, 30);
  });

  it('resends the batch of a crashed run with the same downstream keys', async () => {
    const params = { ...short(), ...RESEND };
    const keys: string[] = [];
    const handler = (items: { downstreamKey: string }[]) => keys.push(...items.map((item) => item.downstreamKey));
    const fetch = intercept((_, send) => (keys.length > 0 ? Promise.reject(new Error('crashed')) : send()));
    await assert.rejects(importRows(kit.connect({ fetch, reportTimeoutMs: 50 }), params, handler), UnrecordedError);
    assert.equal((await importRows(semel, params, handler)).imported, 3);
    assert.equal(new Set(keys).size, 3);
  });

  it('renews the leases of a slow batch', async () => {
    const params = short();
    await importRows(semel, params, async () => {
      await sleep(SHORT_LEASE_MS * 1.2);
      await assert.rejects(
        semel.claim({ operation: params.operation, key: 'row-2', request: params.rows[2] }),
        InProgressError,
      );
    });
  });
});
