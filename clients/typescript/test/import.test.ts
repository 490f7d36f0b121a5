import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { describe, it } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { type ImportItem, InProgressError, importRows, NoEffectError, UnrecordedError } from 'semel';
import { gate, intercept, mustNotRun, RESEND, SHORT_LEASE_MS, timeOut } from './faults.js';
import { startKit } from './server.js';
import { CHANGING_SOURCES, GROUPS, type Group } from './sources.js';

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

describe('importRows with rows that a later read changes', () => {
  const key = ({ id }: { id: number }) => id;

  for (const [name, rows] of Object.entries(CHANGING_SOURCES)) {
    it(`refuses ${name}, unless it takes one row at a time`, async () => {
      const sent: number[][] = [];
      const send = ([item]: ImportItem<Group>[]) => sleep(0).then(() => sent.push([...(item?.row.numbers ?? [])]));
      // An iterator has no fingerprint.
      const params = { operation: randomUUID(), key, ignore: name === 'lazy groups' ? ['/numbers'] : [] };
      await assert.rejects(importRows(semel, { ...params, rows: rows() }, send), {
        code: 'configuration',
        message: /changes row 0.*Yield a copy of each row, or pass batchSize: 1/,
      });
      assert.equal(sent.length, 0);
      for (const concurrency of [1, 4]) {
        await importRows(semel, { ...params, operation: randomUUID(), rows: rows(), batchSize: 1, concurrency }, send);
        assert.deepEqual(sent.splice(0), GROUPS);
      }
    });
  }

  for (const concurrency of [1, 4]) {
    it(`refuses a source that reuses an object only later, with the concurrency ${concurrency}`, async () => {
      function* rows() {
        for (let id = 0; id < 2; id++) yield { id };
        for (const row = { id: 2 }; row.id < 20; row.id++) yield row;
      }
      const sent: number[] = [];
      const params = { operation: randomUUID(), rows: rows(), key, batchSize: 1, concurrency };
      await assert.rejects(
        importRows(semel, params, (items) => sent.push(...items.map(({ row }) => row.id))),
        /changes row \d.*Yield a copy of each row\.$/,
      );
      assert.equal(new Set(sent).size, sent.length);
    });
  }

  it('still reads ahead in a stream of separate rows, which its handler changes', async () => {
    let [read, ahead] = [0, 0];
    function* rows() {
      while (read < 20) yield { id: read++, isSent: false };
    }
    await importRows(semel, { operation: randomUUID(), rows: rows(), key, batchSize: 1 }, (items) => {
      for (const { row } of items) [row.isSent, ahead] = [true, Math.max(ahead, read - 1 - row.id)];
    });
    assert.ok(ahead > 0);
  });
});

describe('importRows with one row in a batch', { concurrency: true }, () => {
  type Item = ImportItem<{ id: string; cents: number }>;
  const byRow = (length: number) => ({ ...job(length), batchSize: 1, waitMs: 0 });
  const range = (from: number, to: number) => Array.from({ length: to - from }, (_, at) => from + at);

  /** A handler that notes its rows. Rows 8 to 15 are claimed together, and `atTen` runs inside row 10. */
  function noting(atTen: () => unknown = () => {}) {
    const seen: number[] = [];
    const handler = (items: Item[]) => {
      seen.push(...items.map(({ row }) => row.cents));
      return seen.at(-1) === 10 ? atTen() : undefined;
    };
    return { seen, handler };
  }

  async function resume(params: ReturnType<typeof byRow>): Promise<number[]> {
    const { seen, handler } = noting();
    await importRows(semel, params, handler);
    return seen;
  }

  it('makes about one request a row, and has only the running row begun', async () => {
    const open = new Set<string>();
    const progress: number[] = [];
    let requests = 0;
    const fetch = intercept(async (_, send, body) => {
      requests++;
      const response = await send();
      for (const { begin, complete } of JSON.parse(body).items) {
        if (begin) open.add(begin.record.key);
        if (complete) open.delete(complete.record.key);
      }
      return response;
    });
    const params = { ...byRow(100), onProgress: ({ imported }: { imported: number }) => progress.push(imported) };
    await importRows(kit.connect({ fetch }), params, (items) => {
      assert.deepEqual(
        [...open],
        items.map(({ row }) => row.id),
      );
    });
    assert.deepEqual(progress, range(1, 101));
    assert.ok(requests <= 130, `${requests} requests`);
  });

  it('frees the rows that were claimed ahead after an error', async () => {
    const params = byRow(20);
    await assert.rejects(importRows(semel, params, noting(timeOut).handler), /timeout/);
    assert.deepEqual(await resume(params), range(11, 20));
  });

  for (const where of ['handler', 'onProgress']) {
    it(`starts no row after an abort in ${where}`, async () => {
      const [params, controller] = [byRow(20), new AbortController()];
      const { seen, handler } = noting(() => where === 'handler' && controller.abort());
      const onProgress = () => seen.length === 11 && controller.abort();
      await assert.rejects(importRows(semel, { ...params, signal: controller.signal, onProgress }, handler), {
        name: 'AbortError',
      });
      assert.deepEqual([seen, await resume(params)], [range(0, 11), range(11, 20)]);
    });
  }

  it('starts no row after another worker has failed', async () => {
    const [params, failed] = [{ ...byRow(200), concurrency: 2 }, gate()];
    let calls = 0;
    const handler = async () => {
      if (++calls === 50) await failed.opened.then(() => sleep(0));
      else if (calls === 51) await timeOut().finally(failed.open);
    };
    await assert.rejects(importRows(semel, params, handler), /timeout/);
    assert.deepEqual([calls, (await resume(params)).length], [51, 149]);
  });

  it('fails a row that is cancelled while it waits, and skips a repeated one', async () => {
    const params = byRow(20);
    params.rows[14] = { id: 'row-13', cents: 13 };
    const { seen, handler } = noting(() => semel.cancel({ operation: params.operation, key: 'row-11' }));
    const { failures, ...counts } = await importRows(semel, params, handler);
    assert.deepEqual(seen, [...range(0, 11), 12, 13, ...range(15, 20)]);
    assert.deepEqual(counts, { imported: 18, skipped: 1, failed: 1 });
    assert.deepEqual([failures[0]?.index, Object(failures[0]?.error).reason], [11, 'cancelled']);
  });

  it('takes up the rows whose claims have lapsed behind a slow row, unless another run has', async () => {
    const params = { ...byRow(20), leaseMs: SHORT_LEASE_MS };
    const other = { ...params, rows: params.rows.slice(12, 13), waitMs: 60_000 };
    const { seen, handler } = noting(() => resume(other));
    const { imported, skipped } = await importRows(semel, params, handler);
    assert.deepEqual([seen, imported, skipped], [[...range(0, 12), ...range(13, 20)], 19, 1]);
  });

  it('holds no recovering row while another runs', async () => {
    const params = { ...byRow(20), ...RESEND };
    await assert.rejects(importRows(semel, { ...params, rows: params.rows.slice(9), batchSize: 20 }, timeOut));
    const { seen, handler } = noting(async () => {
      const record = await semel.records.get({ operation: params.operation, key: 'row-11' });
      assert.equal(record?.state, 'indeterminate');
    });
    await importRows(semel, params, handler);
    assert.deepEqual(seen, range(0, 20));
  });

  it('handles the rows that it has read when the source waits or fails', async () => {
    const params = byRow(14);
    const reached = gate();
    async function* rows() {
      yield* params.rows.slice(0, 11);
      await reached.opened;
      yield* params.rows.slice(11);
      throw new Error('a broken file');
    }
    const { seen, handler } = noting(reached.open);
    await assert.rejects(importRows(semel, { ...params, rows: rows() }, handler), /a broken file/);
    assert.deepEqual(seen, range(0, 14));
  });

  it('throws without waiting for the source, and closes it', async () => {
    const params = byRow(12);
    const [more, closed] = [gate(), gate()];
    async function* rows() {
      try {
        yield* params.rows.slice(0, 11);
        await more.opened;
        yield* params.rows.slice(11);
      } finally {
        closed.open();
      }
    }
    await assert.rejects(importRows(semel, { ...params, rows: rows() }, noting(timeOut).handler), /timeout/);
    more.open();
    await closed.opened;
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
