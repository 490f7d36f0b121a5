import assert from 'node:assert/strict';
import { execFile, spawn, spawnSync } from 'node:child_process';
import { randomInt, randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { createServer } from 'node:net';
import { createInterface } from 'node:readline';
import { after, beforeEach, describe, it } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import { createSchema, skipWithoutPostgres } from '../../../clients/typescript/build/test/postgres.js';
import { listen, skipUnless, startNode, until } from '../../../clients/typescript/build/test/server.js';
import { ACK_WAIT_MS, CONSUMER, DEAD_LETTERS, openStream, STREAM } from '../build/stream.js';

const PAYMENTS = 200;
const KILLS = 8;
const skipWithoutNats = skipUnless(!spawnSync('nats-server', ['-v']).error, 'nats-server is not installed');

const skipUnlessLong = !process.env.SEMEL_TEST_LONG && 'needs --long';

const payment = (id, cents = 100, account = 'shop') => JSON.stringify({ id, account, cents });

/** Starts a process and collects the lines of one of its outputs. */
function start(t, output, command, ...args) {
  const child = spawn(command, args, { stdio: ['ignore', 'pipe', output === 'stderr' ? 'pipe' : 'inherit'] });
  const exited = once(child, 'exit');
  const lines = [];
  const reader = createInterface({ input: child[output] }).on('line', (line) => lines.push(line));
  const kill = () => child.kill('SIGKILL') && exited;
  t.after(kill);
  return { lines, reader, kill };
}

describe('queue consumers', { skip: skipWithoutPostgres }, async () => {
  const node = await startNode();
  const { pool, url, drop } = await createSchema();
  after(drop);
  Object.assign(process.env, { SEMEL_ENDPOINT: node.endpoint, DATABASE_URL: url });
  const { handler } = await import('../build/sqs-handler.js');
  const credited = async () => (await pool.query('SELECT payment FROM ledger')).rows.map((row) => row.payment).sort();
  beforeEach(() => pool.query('TRUNCATE ledger'));

  /** Invokes the handler with a batch, as Lambda does, and returns the ids of the messages that stay in the queue. */
  async function deliver(queue, bodies, timeoutMs = 120_000) {
    const eventSourceARN = `arn:aws:sqs:us-east-1:000000000000:${queue}`;
    const Records = Object.entries(bodies).map(([messageId, body]) => ({
      messageId,
      body,
      eventSourceARN,
      attributes: { MessageGroupId: messageId.split('.')[0] },
    }));
    return (await handler({ Records }, { getRemainingTimeInMillis: () => timeoutMs })).batchItemFailures.map(
      (failure) => failure.itemIdentifier,
    );
  }

  const keys = async (state) => {
    const found = [];
    for await (const { record } of node.client().records.list({ state })) found.push(record.key);
    return found;
  };

  /** Kills consumers in the middle of their work, and leaves a last one running. */
  async function killAtRandom(t, startConsumer) {
    const interrupted = new Set();
    for (let kills = 0; kills < KILLS && (await credited()).length < PAYMENTS; kills++) {
      const consumer = startConsumer();
      const messages = randomInt(1, 10);
      // Fewer messages than that may be left.
      const limit = sleep(20_000, 'idle', { ref: false });
      while (
        consumer.lines.length < messages &&
        (await Promise.race([once(consumer.reader, 'line'), limit])) !== 'idle'
      );
      await sleep(randomInt(10));
      await consumer.kill();
      for (const key of await keys('in_progress')) interrupted.add(key);
    }
    t.diagnostic(`the kills interrupted ${interrupted.size} payments`);
    assert.ok(interrupted.size > 0);

    startConsumer();
  }

  async function startRedis(t) {
    const { Queue } = await import('bullmq');
    // Redis can't choose a free port itself.
    const probe = createServer();
    const { port } = new URL(await listen(probe));
    await once(probe.close(), 'close');
    const redis = start(
      t,
      'stdout',
      'redis-server',
      '--bind',
      '127.0.0.1',
      '--port',
      port,
      '--save',
      '',
      '--dir',
      node.directory,
    );
    await until(() => redis.lines.some((line) => line.includes('Ready to accept')));
    process.env.REDIS_URL = `redis://127.0.0.1:${port}`;
    return new Queue('payments', { connection: { url: process.env.REDIS_URL } });
  }

  async function startNats(t) {
    const broker = start(
      t,
      'stderr',
      'nats-server',
      '-js',
      '-a',
      '127.0.0.1',
      '-p',
      '-1',
      '-sd',
      `${node.directory}/${randomUUID()}`,
    );
    process.env.NATS_URL = await until(() => /client connections on (\S+)/.exec(broker.lines.join('\n'))?.[1]);
    const { connection, manager } = await openStream();
    t.after(() => connection.close());
    const drained = () =>
      until(async () => {
        const { num_pending, num_ack_pending } = await manager.consumers.info(STREAM, CONSUMER);
        return num_pending + num_ack_pending === 0;
      });
    const deadLetters = async () =>
      (await manager.streams.info(STREAM, { subjects_filter: DEAD_LETTERS })).state.subjects?.[DEAD_LETTERS];
    return { drained, deadLetters };
  }

  /** Another consumer's claim on a payment. */
  const own = async (key) =>
    (await node.client().claim({ operation: 'ledger.credit', key, request: JSON.parse(payment(key)), leaseMs: 60_000 }))
      .claim;

  async function freeze(t) {
    await pool.query("ALTER TABLE ledger ADD CONSTRAINT frozen CHECK (account <> 'frozen')");
    t.after(() => pool.query('ALTER TABLE ledger DROP CONSTRAINT frozen'));
  }

  it('SQS: reports only the failed messages, and a repeated batch credits nothing twice', async (t) => {
    t.mock.method(console, 'warn', () => {});
    const batch = {
      good: payment('a'),
      frozen: payment('b', 5, 'frozen'),
      duplicate: payment('a'),
      changed: payment('a', 999),
      broken: '{',
      last: `\ufeff${payment('c')}\r\n`,
    };
    await pool.query("ALTER TABLE ledger ADD CONSTRAINT frozen CHECK (account <> 'frozen')");
    assert.deepEqual(await deliver('payments', batch), ['frozen', 'changed', 'broken']);
    assert.deepEqual(await credited(), ['a', 'c']);
    await pool.query('ALTER TABLE ledger DROP CONSTRAINT frozen');
    assert.deepEqual(await deliver('payments', batch), ['changed', 'broken']);
    assert.deepEqual(await credited(), ['a', 'b', 'c']);
  });

  it('SQS: stops a FIFO group at its first failure, and no other group', async (t) => {
    t.mock.method(console, 'warn', () => {});
    const batch = { 'a.first': payment('d'), 'a.broken': 'null', 'a.last': payment('e'), 'b.first': payment('f') };
    assert.deepEqual(await deliver('payments.fifo', batch), ['a.broken', 'a.last']);
    assert.deepEqual(await credited(), ['d', 'f']);
  });

  it('SQS: waits for a busy key until the invocation is about to end', async (t) => {
    const warn = t.mock.method(console, 'warn', () => {});
    const busy = await own('g');
    const batch = { 'a.busy': payment('g'), 'a.next': payment('h') };
    assert.deepEqual(await deliver('payments.fifo', batch, 1500), ['a.busy', 'a.next']);
    warn.mock.resetCalls();
    const delivered = deliver('payments.fifo', { ...batch, 'b.other': payment('i') });
    await until(() => warn.mock.callCount() > 1);
    assert.deepEqual(await credited(), ['i']);
    await busy.release('never started');
    assert.deepEqual([await delivered, await credited()], [[], ['g', 'h', 'i']]);
  });

  it("BullMQ: waiting does not use a job's one attempt, and a held job fails", { skip: skipUnlessLong }, async (t) => {
    const queue = await startRedis(t);
    try {
      const [busy, held] = [await own('bull-busy'), await own('bull-held')];
      await held.suspend('timeout');
      for (const id of ['bull-busy', 'bull-held']) await queue.add('credit', JSON.parse(payment(id)));
      const { lines } = start(t, 'stdout', process.execPath, 'build/bullmq-worker.js');
      await until(() => lines.filter((line) => line.startsWith('1 wait')).length > 1);
      await busy.release('never started');
      await until(async () => (await queue.getJobCountByTypes('completed', 'failed')) === 2);
      const failed = (await queue.getFailed()).map((job) => job.data.id);
      assert.deepEqual([await credited(), failed], [['bull-busy'], ['bull-held']]);
      await held.release('never started');
    } finally {
      await queue.close();
    }
  });

  it('BullMQ: a worker killed at random credits each payment once', { skip: skipUnlessLong }, async (t) => {
    const queue = await startRedis(t);
    try {
      const ids = Array.from({ length: PAYMENTS }, (_, index) => `Köln-${index}`);
      const createdAt = new Date().toISOString();
      const jobs = ids.flatMap((id, index) =>
        Array(index % 10 ? 1 : 2).fill({ id, account: 'shop', cents: 100, createdAt }),
      );
      await queue.addBulk([{ broken: true }, ...jobs].map((data) => ({ name: 'credit', data })));
      await killAtRandom(t, () => start(t, 'stdout', process.execPath, 'build/bullmq-worker.js'));
      await until(async () => (await queue.getJobCountByTypes('completed', 'failed')) === jobs.length + 1);
      assert.deepEqual(await credited(), ids.sort());
      assert.deepEqual(
        (await queue.getFailed()).map((job) => job.data),
        [{ broken: true }],
      );
      assert.deepEqual([await keys('in_progress'), await keys('indeterminate')], [[], []]);
    } finally {
      await queue.close();
    }
  });

  it('NATS: a consumer killed at random credits each payment once', { skip: skipWithoutNats }, async (t) => {
    const { drained, deadLetters } = await startNats(t);
    const ids = Array.from({ length: PAYMENTS }, (_, index) => `pay-${index}`);
    const bodies = ids.flatMap((id, index) => Array(index % 10 ? 1 : 2).fill(payment(id)));
    await promisify(execFile)(process.execPath, ['build/nats-publish.js', 'not JSON', ...bodies]);

    const startConsumer = () => start(t, 'stdout', process.execPath, 'build/nats-consumer.js');
    await killAtRandom(t, startConsumer);
    await drained();
    assert.deepEqual(await credited(), ids.sort());
    assert.deepEqual([await keys('in_progress'), await keys('indeterminate')], [[], []]);
    assert.equal(await deadLetters(), 1);
  });

  it('NATS: waiting uses no delivery, and a held or failing message becomes a dead letter', {
    skip: skipWithoutNats,
  }, async (t) => {
    process.env.MAX_DELIVER = '1';
    t.after(() => delete process.env.MAX_DELIVER);
    const { drained, deadLetters } = await startNats(t);
    const [busy, held] = [await own('nats-busy'), await own('nats-held')];
    await held.suspend('timeout');
    await freeze(t);
    const bodies = [payment('nats-busy'), payment('nats-held'), payment('nats-frozen', 1, 'frozen')];
    await promisify(execFile)(process.execPath, ['build/nats-publish.js', ...bodies]);
    const { lines } = start(t, 'stdout', process.execPath, 'build/nats-consumer.js');
    await until(() => lines.some((line) => line.startsWith('1 wait')));
    await sleep(ACK_WAIT_MS * 1.5);
    await busy.release('never started');
    await drained();
    assert.deepEqual([await credited(), await deadLetters()], [['nats-busy'], 2]);
    await held.release('never started');
  });
});
