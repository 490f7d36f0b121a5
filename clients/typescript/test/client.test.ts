import assert from 'node:assert/strict';
import { once } from 'node:events';
import { describe, it } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import {
  ConfigurationError,
  ConflictError,
  consume,
  IndeterminateError,
  InProgressError,
  InvalidInputError,
  LeaseLostError,
  NoEffectError,
  NotStoredError,
  Outcome,
  UnrecordedError,
} from 'semel';
import { dropping, fresh, gate, intercept, mustNotRun, RESEND, SHORT_LEASE_MS } from './faults.js';
import { cli, startNode, until } from './server.js';

const node = await startNode();
const semel = node.client();

describe('run', { concurrency: true }, () => {
  it('takes three calls for a new key and one for a replay', async () => {
    const calls: string[] = [];
    const client = node.client({
      fetch: intercept((method, send) => {
        calls.push(method);
        return send();
      }),
    });
    const params = { ...fresh(), leaseMs: 60_000 };
    const first = await client.run(params, async () => ({ at: new Date(0), cents: 5n, tags: new Set(['a']) }));
    const typed: { at: string; cents: string; tags: string[] } = first.value;
    assert.deepEqual(typed, { at: '1970-01-01T00:00:00.000Z', cents: '5', tags: ['a'] });
    assert.equal(first.replayed, false);
    assert.deepEqual(await client.run(params, mustNotRun), { ...first, replayed: true });
    assert.deepEqual(calls, ['claim', 'begin', 'complete', 'claim']);
    await assert.rejects(semel.run({ ...params, request: 2 }, mustNotRun), ConflictError);
  });

  it('replays an outcome that is not JSON', async () => {
    const params = fresh();
    const outcome = new Outcome(Buffer.from([0xff, 0]), { status: 201, contentType: 'image/png', headers: { a: 'b' } });
    await semel.run(params, () => outcome);
    const replay = await semel.run(params, mustNotRun);
    assert.deepEqual(replay.outcome, outcome);
    assert.throws(() => replay.value, { code: 'not_json' });
  });

  it('completes the key when the result cannot be stored', async () => {
    const cycle: unknown[] = [];
    cycle.push(cycle);
    for (const value of [cycle, 'x'.repeat(1 << 20), 'x'.repeat(5 << 20)]) {
      const params = fresh();
      assert.ok((await semel.run(params, (): unknown => value)).value === value);
      await assert.rejects(semel.run(params, mustNotRun), NotStoredError);
      assert.deepEqual(await consume(semel, params, mustNotRun), { action: 'ack', duplicate: true });
    }
  });

  it('keeps a result that the handler recorded itself', async () => {
    const { value } = await semel.run(fresh(), async (claim) => {
      await claim.complete(7);
    });
    assert.equal(value, 7);
  });

  it('lets many calls share a signal without a warning', async (t) => {
    const warn = t.mock.method(process, 'emitWarning');
    const { signal } = new AbortController();
    await Promise.all(Array.from({ length: 12 }, () => semel.run({ ...fresh(), signal }, () => 1)));
    assert.equal(warn.mock.callCount(), 0);
  });

  it('rejects bad input before claiming', async () => {
    const params = fresh();
    await assert.rejects(semel.run({ ...params, key: 'clé' }, mustNotRun), InvalidInputError);
    await assert.rejects(semel.run({ ...params, request: Number.NaN }, mustNotRun), InvalidInputError);
    await assert.rejects(semel.run({ ...params, request: undefined }, mustNotRun), ConfigurationError);
    await assert.rejects(semel.run({ ...params, waitMs: -1 }, mustNotRun), ConfigurationError);
    await assert.rejects(
      semel.run(params, function* () {
        yield 1;
      }),
      ConfigurationError,
    );
    assert.equal(await semel.records.get(params), undefined);
  });

  it('names the time-out of an AbortSignal as the reason', async () => {
    const params = fresh();
    await assert.rejects(semel.run(params, () => Promise.reject(new DOMException('secret', 'TimeoutError'))));
    assert.equal((await semel.records.get(params))?.reason, 'TimeoutError');
  });

  it('holds the key after an error, until it is resolved', async () => {
    const params = { ...fresh(), waitMs: 30_000 };
    const failure = new Error(`timeout\n${'é'.repeat(2000)}`);
    await assert.rejects(
      node.client({ storeErrorText: true }).run(params, () => Promise.reject(failure)),
      failure,
    );
    await assert.rejects(semel.run(params, mustNotRun), IndeterminateError);
    const record = await semel.records.investigate(params);
    assert.match(String(record.reason), /^timeout é+$/);
    await assert.rejects(semel.records.resolve(record, { verdict: 'no_effect', evidence: 'not found' }), {
      code: 'owner_may_act',
    });
    await semel.records.resolve(record, { verdict: 'completed', evidence: 'found', result: 7 });
    assert.equal((await semel.run(params, mustNotRun)).value, 7);
  });

  it('frees only the innermost key on NoEffectError', async () => {
    const [outer, inner] = [fresh(), fresh()];
    await assert.rejects(
      semel.run(outer, () => semel.run(inner, () => Promise.reject(new NoEffectError('refused')))),
      NoEffectError,
    );
    assert.equal((await semel.run(inner, () => 1)).replayed, false);
    await assert.rejects(semel.run({ ...outer, waitMs: 30_000 }, mustNotRun), IndeterminateError);
  });

  it('renews the lease while a twin waits', async () => {
    const params = { ...fresh(), leaseMs: SHORT_LEASE_MS };
    const { claim } = await semel.claim(params);
    assert.ok(claim);
    const twin = semel.run({ ...params, waitMs: 30_000 }, mustNotRun);
    await sleep(SHORT_LEASE_MS * 1.2);
    claim.check();
    await assert.rejects(semel.run(params, mustNotRun), InProgressError);
    await claim.complete('done');
    assert.equal((await twin).value, 'done');
  });

  it('aborts the handler when the lease cannot be renewed, and hands its checkpoint to a retry', async () => {
    const params = { ...fresh(), ...RESEND, leaseMs: SHORT_LEASE_MS, waitMs: 30_000 };
    // A slow claim renews before it returns.
    let send = fetch;
    const { claim } = await node.client({ fetch: (url, init) => send(url, init) }).claim(params);
    send = dropping('renew');
    assert.ok(claim);
    const aborted = once(claim.signal, 'abort');
    await claim.checkpoint('sent', 'ch_1');
    await aborted;
    const { value } = await semel.run(params, (next) => [next.downstreamKey, String(next.lastCheckpoint?.data)]);
    assert.throws(() => claim.check(), LeaseLostError);
    await assert.rejects(
      claim.complete('late'),
      (error) => error instanceof UnrecordedError && error.outcome.json() === 'late',
    );
    assert.deepEqual(value, [claim.downstreamKey, 'ch_1']);
  });

  for (const step of ['claim', 'begin']) {
    it(`releases the key when cancelled during ${step}`, async () => {
      const controller = new AbortController();
      const client = node.client({
        drainTimeoutMs: 60_000,
        fetch: intercept(async (method, send) => {
          const response = await send();
          if (method === step) controller.abort();
          return response;
        }),
      });
      const params = fresh();
      await assert.rejects(client.run({ ...params, signal: controller.signal }, mustNotRun), { name: 'AbortError' });
      await client.flush();
      assert.equal(await semel.records.get(params), undefined);
    });
  }
});

describe('consume', { concurrency: true }, () => {
  it('acks a message, its duplicate and its expired duplicate', async () => {
    const params = fresh();
    assert.deepEqual(await consume(semel, params, (claim) => claim.fence), { action: 'ack', duplicate: false });
    assert.deepEqual(await consume(semel, params, mustNotRun), { action: 'ack', duplicate: true });
    await cli('forget', '--endpoint', node.endpoint, params.operation, params.key);
    assert.deepEqual(await consume(semel, params, mustNotRun), { action: 'ack', duplicate: true });
  });

  it('dead-letters what can never succeed', async () => {
    const params = fresh();
    await semel.run(params, () => 1);
    for (const change of [{ request: 2 }, { key: '' }, { ...fresh(), firstSentAt: new Date('2020-01-01') }]) {
      assert.equal((await consume(semel, { ...params, ...change }, mustNotRun)).action, 'dead-letter');
    }
    await assert.rejects(consume(semel, fresh(''), mustNotRun), ConfigurationError);
  });

  it('retries what is running, failed, indeterminate or unavailable', async (t) => {
    const params = fresh();
    const handler = t.mock.fn(mustNotRun);
    const finish = gate();
    const first = consume(semel, params, () => finish.opened.then(() => Promise.reject(new NotStoredError())));
    await until(() => semel.records.get(params));
    assert.equal((await consume(semel, params, handler)).action, 'retry');
    finish.open();
    assert.equal((await first).action, 'retry');
    assert.equal((await consume(semel, { ...params, waitMs: 30_000 }, handler)).action, 'retry');
    assert.equal((await consume(semel, { ...params, onIndeterminate: 'dead-letter' }, handler)).action, 'dead-letter');
    assert.equal(
      (await consume(node.client({ fetch: dropping('claim'), timeoutMs: 100 }), fresh(), handler)).action,
      'retry',
    );
    assert.equal(handler.mock.callCount(), 0);
  });
});
