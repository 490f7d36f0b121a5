import assert from 'node:assert/strict';
import { after, before, describe, it, type TestContext } from 'node:test';
import { Hono } from 'hono';
import knex from 'knex';
import pg from 'pg';
import {
  ConfigurationError,
  ConflictError,
  consume,
  createResolver,
  Fingerprint,
  InvalidInputError,
  LeaseLostError,
  type RecordId,
} from 'semel';
import { idempotency } from 'semel/hono';
import { Receipts } from 'semel/pg';
import {
  dropping,
  durableCall,
  fresh,
  gate,
  intercept,
  mustNotRun,
  RESEND,
  SHORT_LEASE_MS,
  timeOut,
} from './faults.js';
import { CALLERS, caller, result } from './http.js';
import { createSchema, skipWithoutPostgres } from './postgres.js';
import { startNode, until } from './server.js';

const node = await startNode();

describe('Receipts', { skip: skipWithoutPostgres, concurrency: true }, async () => {
  const { url, pool, drop } = await createSchema();
  const semel = node.client();
  const receipts = new Receipts(semel, pool);
  const order = () => ({ ...fresh('order'), waitMs: 30_000 });
  const insert =
    ({ key }: RecordId) =>
    async (tx: pg.PoolClient) =>
      (await tx.query('INSERT INTO orders (key) VALUES ($1) RETURNING id', [key])).rows[0].id;
  const ids = async ({ key }: RecordId) =>
    (await pool.query('SELECT id FROM orders WHERE key = $1', [key])).rows.map((row) => row.id);
  const crashing = () => new Receipts(node.client({ fetch: dropping('complete'), reportTimeoutMs: 50 }), pool);

  /** A pool whose first `count` commits never reach the database. */
  function losingCommits(t: TestContext, count: number): pg.Pool {
    const lossy = new pg.Pool({ connectionString: url }).on('connect', (client) => {
      const query = client.query.bind(client);
      const send = (sql: string, values: unknown[]) =>
        sql === 'COMMIT' && count-- > 0 ? timeOut() : query(sql, values);
      t.mock.method(client, 'query', send);
    });
    t.after(() => lossy.end());
    return lossy;
  }

  before(async () => {
    await pool.query('CREATE TABLE orders (id serial, key text)');
    await Promise.all([receipts.createTable(), receipts.createTable()]);
  });
  after(drop);

  it('commits once for concurrent calls, in the shared format', async () => {
    const params = order();
    const results = await Promise.all([1, 2, 3].map(() => receipts.run(params, insert(params))));
    for (const { value } of results) assert.deepEqual(await ids(params), [value]);
    const { rows } = await pool.query('SELECT * FROM semel_receipts WHERE id = $1', [
      (await semel.records.get(params))?.downstream_key,
    ]);
    assert.equal(rows[0].fingerprint.toString('hex'), Fingerprint.json(params.request).digest);
    assert.equal(atob(JSON.parse(rows[0].outcome).body), String(results[0]?.value));
  });

  it('finds the receipt of a request whose class has gained or lost a field', async () => {
    class Order {
      cents = 5;
      coupon = null;
    }
    class WithNote extends Order {
      note = null;
    }
    for (const [First, Second] of [
      [Order, WithNote],
      [WithNote, Order],
    ] as const) {
      const params = { ...order(), leaseMs: SHORT_LEASE_MS };
      const { value } = await crashing().run({ ...params, request: new First() }, insert(params));
      assert.equal((await receipts.run({ ...params, request: new Second() }, mustNotRun)).value, value);
    }
  });

  describe('with a record that has the fingerprints of an earlier attempt', () => {
    class Order {
      cents = 5;
      coupon = null;
    }
    class WithNote extends Order {
      note = null;
    }
    /** Like every request of release 0.3.0, a plain object has only scheme 1. */
    const plain = { ...new Order() };
    const crash = async (request: object) => {
      const params = { ...order(), request: new Order() };
      const { claim } = await semel.claim({ ...params, request, onFailure: 'receipt' });
      await claim?.suspend('crashed', { ended: true });
      return params;
    };

    it('writes a receipt that settles the record', async () => {
      const params = await crash(plain);
      await crashing().run(params, insert(params));
      const record = await semel.records.get(params);
      assert.ok(record);
      const { verdict } = await receipts.resolve({
        ...record,
        downstreamKey: record.downstream_key,
        onFailure: 'receipt',
      });
      assert.equal(verdict, 'completed');
    });

    it("finds a receipt with another of the record's digests", async () => {
      const params = await crash(new Order());
      const { value } = await crashing().run({ ...params, request: plain, leaseMs: SHORT_LEASE_MS }, insert(params));
      assert.equal((await receipts.run({ ...params, request: new WithNote() }, mustNotRun)).value, value);
    });

    it('finds the receipt however the retry spells the request', async () => {
      const spellings = [new Order(), { coupon: null, note: undefined, cents: 5n }, new Map(Object.entries(plain))];
      const retries = spellings.map(async (request, at) => {
        const params = { ...order(), request, leaseMs: SHORT_LEASE_MS };
        const { value } = await crashing().run(params, insert(params));
        assert.equal((await receipts.run({ ...params, request: spellings.at(at - 1) }, mustNotRun)).value, value);
      });
      await Promise.all(retries);
    });

    it('reads the record only in a retry, which does not run without it', async () => {
      const refusal = () => Response.json({ code: 'forbidden', detail: 'no reads' }, { status: 403 });
      const fetch = intercept(async (method, send) => (method === 'get' ? refusal() : send()));
      const blind = new Receipts(node.client({ fetch }), pool);
      assert.equal((await blind.run({ ...order(), request: new Order() }, () => 1)).value, 1);
      const params = await crash(plain);
      await assert.rejects(blind.run(params, insert(params)), { code: 'indeterminate', mayRunAgain: true });
      assert.deepEqual([await ids(params), (await semel.records.get(params))?.state], [[], 'indeterminate']);
      assert.equal((await receipts.run(params, () => 2)).value, 2);
    });
  });

  it('rolls back and frees the key on any failure before the commit', async () => {
    const params = order();
    const failures: [(tx: pg.PoolClient) => unknown, object][] = [
      [(tx) => tx.query('SELECT 1/0').catch(() => 1), { code: '25P02' }],
      [(tx) => tx.query('SELECT pg_terminate_backend(pg_backend_pid())'), { code: '57P01' }],
      [(tx) => tx.query('ROLLBACK').then(() => 1), ConfigurationError],
      [(tx) => tx.query("SELECT ';'; /* done */ commit").catch(() => 1), ConfigurationError],
      [
        (connection) =>
          knex({ client: 'pg' })
            .transaction(async () => {}, { connection })
            .then(timeOut),
        ConfigurationError,
      ],
      [() => ({ unawaited: Promise.resolve() }), InvalidInputError],
      [() => 'x'.repeat(1 << 20), InvalidInputError],
    ];
    for (const [fail, expected] of failures) {
      await assert.rejects(
        receipts.run(params, (tx) => insert(params)(tx).then(() => fail(tx))),
        expected,
      );
      assert.deepEqual([await ids(params), await semel.records.get(params)], [[], undefined]);
    }
    assert.throws(() => new Receipts(semel, pool, { table: 'a; b' }), ConfigurationError);
  });

  it('settles a held key of a renamed operation from its receipt', async () => {
    const params = order();
    const { claim } = await semel.claim(params);
    await pool.query('INSERT INTO semel_receipts VALUES ($1, $2, $3, $4, now())', [
      claim?.downstreamKey,
      claim?.fence,
      Buffer.from(Fingerprint.json(params.request).digest, 'hex'),
      JSON.stringify({ status: 200, body: btoa('7') }),
    ]);
    await claim?.suspend('crashed');
    const renamed = { ...params, operation: 'order.place', formerly: [params.operation] };
    assert.equal((await receipts.run(renamed, mustNotRun)).value, 7);
  });

  it('has its lock time-out while it waits for the row, and in a resolver', async (t) => {
    const [params, impatient] = [order(), new Receipts(semel, pool, { lockTimeoutMs: 20 })];
    const { claim } = await semel.claim({ ...params, onFailure: 'receipt' });
    await claim?.suspend('paused', { ended: true });
    const record = await until(() => semel.records.get(params));
    const owner = new pg.Client(url);
    t.after(() => owner.end());
    await owner.connect();
    await owner.query('BEGIN');
    await owner.query('INSERT INTO semel_receipts VALUES ($1, 1, NULL, NULL, now())', [record.downstream_key]);
    await assert.rejects(impatient.run(params, mustNotRun), /lock timeout/);
    await assert.rejects(impatient.resolve({ ...record, downstreamKey: record.downstream_key }), /lock timeout/);
  });

  it('has its lock time-out while the table is locked, and inside a durable step', async (t) => {
    const bounded = new pg.Pool({ connectionString: url, statement_timeout: 30_000 });
    const rival = new pg.Client(url);
    t.after(() => Promise.all([rival.end(), bounded.end()]));
    const impatient = new Receipts(semel, bounded, { table: 'locked', lockTimeoutMs: 20 });
    await Promise.all([impatient.createTable(), rival.connect()]);
    const show = async (tx: pg.PoolClient) => (await tx.query('SHOW lock_timeout')).rows[0].lock_timeout;
    const durable = semel.durable('show', (steps) => steps.transaction('show', impatient, show));
    assert.equal(await durable(null, { key: 'k', principal: 1 }), '20ms');

    await rival.query('BEGIN; LOCK TABLE locked IN SHARE MODE');
    await assert.rejects(impatient.run(order(), mustNotRun), /lock timeout/);
  });

  it('allows savepoints and keywords in text, and stores a query result', async () => {
    const { value } = await receipts.run(order(), async (tx) => {
      await tx.query("SAVEPOINT a; ROLLBACK TO a; SELECT E'\\'; end', $x$; commit$x$ -- ; begin");
      return tx.query("SELECT '; commit' AS text");
    });
    assert.deepEqual(value.rows, [{ text: '; commit' }]);
  });

  it('repeats after a serialization failure that the handler swallows', async () => {
    const params = order();
    let calls = 0;
    const { value } = await receipts.run(params, async (tx) => {
      if (++calls === 1) await tx.query('DO $$ BEGIN RAISE serialization_failure; END $$').catch(() => {});
      return insert(params)(tx);
    });
    assert.deepEqual(await ids(params), [value]);
  });

  it('refuses a step inside its transaction', async () => {
    const request = durableCall(semel, (steps) => receipts.run(order(), () => steps.once('charge', mustNotRun)));
    await assert.rejects(request(), /would not undo the step "charge"/);
  });

  it('refuses a step on a client whose writes it cannot watch', async () => {
    const connect = () =>
      pool
        .connect()
        .then((client) => ({ query: client.query.bind(client), release: client.release, on() {}, off() {} }));
    const wrapped = new Receipts(semel, { connect } as unknown as pg.Pool);
    const request = durableCall(semel, (steps) => steps.transaction('order', wrapped, mustNotRun));
    await assert.rejects(request(), /cannot guard/);
  });

  it('repeats a transaction whose COMMIT never arrived', async (t) => {
    const params = order();
    let calls = 0;
    const { value } = await new Receipts(semel, losingCommits(t, 1)).run(params, (tx) => {
      calls++;
      return insert(params)(tx);
    });
    assert.deepEqual([await ids(params), calls], [[value], 2]);
  });

  it('opens five transactions at most under one grant, whatever has failed', async (t) => {
    const runs = [
      (table: Receipts, work: (tx: pg.PoolClient) => unknown) => table.run(order(), work),
      (table: Receipts, work: (tx: pg.PoolClient) => unknown) =>
        durableCall(semel, (steps) => steps.transaction('order', table, work))(),
    ];
    for (const run of runs) {
      let calls = 0;
      const work = async (tx: pg.PoolClient) => {
        if (++calls % 2 === 0) await tx.query('DO $$ BEGIN RAISE serialization_failure; END $$');
      };
      await assert.rejects(run(new Receipts(semel, losingCommits(t, 100)), work), {
        effect: 'unknown',
        retryable: true,
      });
      assert.equal(calls, 5);
    }
  });

  it('refuses a write on another connection, even if the handler swallows the error', async (t) => {
    const other = new pg.Pool({ connectionString: url });
    t.after(() => other.end());
    const write = 'INSERT INTO orders (key) VALUES ($1)';
    const ways: ((key: string) => Promise<unknown>)[] = [
      (key) => pool.query(write, [key]),
      (key) => other.query({ text: write, values: [key] }),
      (key) => new Promise((resolve) => pool.query('SELECT 1', () => pool.query(write, [key], resolve))),
    ];
    await receipts.run(order(), (tx) => pool.query('SELECT 1').then(() => insert(order())(tx)));
    for (const way of ways) {
      const params = order();
      await assert.rejects(
        receipts.run(params, () => way(params.key).catch(() => {})),
        /would not commit/,
      );
      assert.deepEqual(await ids(params), []);
    }
  });

  it("does not take another caller's write for the handler's when the pool is full", async (t) => {
    const small = new pg.Pool({ connectionString: url, max: 2 });
    t.after(() => small.end());
    const [params, isFull, isWaiting] = [order(), gate(), gate()];
    const write = isFull.opened.then(() =>
      Promise.all([small.query('INSERT INTO orders (key) VALUES ($1)', [params.key]), isWaiting.open()]),
    );
    await new Receipts(semel, small).run(params, async () => {
      const reader = await small.connect();
      isFull.open();
      await isWaiting.opened;
      reader.release();
      await write;
    });
    assert.equal((await ids(params)).length, 1);
  });

  it('refuses a query of the transaction that outlives a failed handler', async () => {
    const [params, failed] = [order(), gate()];
    const late: Promise<unknown>[] = [];
    const handler = (tx: pg.PoolClient) => {
      late.push(failed.opened.then(() => insert(params)(tx)));
      return timeOut();
    };
    await assert.rejects(receipts.run(params, handler), /timeout/);
    failed.open();
    await assert.rejects(Promise.all(late), /outlived/);
    assert.deepEqual(await ids(params), []);
  });

  for (const [onFailure, options, expected] of [
    ['resend', RESEND, 201],
    ['hold', {}, 'not recorded'],
  ] as const) {
    it(`gives a ${onFailure} route whose store dies before the commit: ${expected}`, async () => {
      const params = order();
      let isDown = false;
      const fetch = intercept((_, send) => (isDown ? Promise.reject(new Error('down')) : send()));
      // Whoever waits for the longer limit fails the test by its time-out.
      const reportTimeoutMs = onFailure === 'hold' ? 50 : 3_600_000;
      const client = node.client({ fetch, reportTimeoutMs, drainTimeoutMs: 60_000 });
      const app = new Hono()
        .use(idempotency(client, { ...CALLERS, ...options, leaseMs: 60_000 }))
        .post('*', async (c) => {
          await new Receipts(client, pool).run(params, (tx) => {
            isDown = true;
            return insert(params)(tx);
          });
          return c.body(null, 201);
        });
      const post = caller('', app.request);
      const response = await post();
      assert.equal(response.headers.get('semel-effect') === 'unknown' ? 'not recorded' : response.status, expected);
      isDown = false;
      await client.flush();
      assert.equal((await semel.records.get(params))?.state, 'completed');
      assert.deepEqual([await result(post()), (await ids(params)).length], ['replayed', 1]);
    });
  }

  it("throws a handler's error without waiting for a store that is down", async () => {
    const client = node.client({ fetch: dropping('release'), reportTimeoutMs: 3_600_000 });
    await assert.rejects(new Receipts(client, pool).run(order(), timeOut), /timeout/);
    await client.close();
  });

  it('settles a crash after the commit, and keeps that receipt during the clean-up of another tenant', async () => {
    const params = { ...order(), tenant: 'other', leaseMs: SHORT_LEASE_MS };
    await crashing().run(params, insert(params));
    await pool.query("UPDATE semel_receipts SET touched_at = '2020-01-01' WHERE id = $1", [
      (await semel.records.get(params))?.downstream_key,
    ]);
    await pool.query(
      "INSERT INTO semel_receipts (id, fence, touched_at) SELECT generate_series(1, 2500), 1, '2020-01-01'",
    );
    const offline = new Receipts(node.client({ fetch: dropping('open-keys'), timeoutMs: 50 }), pool);
    await assert.rejects(offline.cleanUp({ olderThanSeconds: 3600 }), { code: 'unavailable' });
    assert.equal(await receipts.cleanUp({ olderThanSeconds: 3600 }), 2500);
    const retries = await Promise.all([1, 2, 3].map(() => receipts.run(params, mustNotRun)));
    for (const { value } of retries) assert.deepEqual(await ids(params), [value]);
  });

  it('trusts the receipt when Semel has lost the record', async () => {
    const params = order();
    await receipts
      .run(params, async (tx, claim) => claim.release('simulates a lost record').then(() => insert(params)(tx)))
      .catch(() => {});
    await assert.rejects(receipts.run({ ...params, request: 2 }, mustNotRun), ConflictError);
    assert.deepEqual([(await receipts.run(params, mustNotRun)).value], await ids(params));
  });

  it('stops a paused owner, even after the receipt of its successor was deleted', async () => {
    const params = { ...order(), leaseMs: SHORT_LEASE_MS };
    const resume = gate();
    let paused = false;
    const connect = () => {
      paused = true;
      return resume.opened.then(() => pool.connect());
    };
    const fetch = intercept((method, send) => (paused && method === 'renew' ? resume.opened.then(send) : send()));
    const owner = new Receipts(node.client({ fetch }), { connect } as pg.Pool).run(params, insert(params));
    await until(() => paused);
    const { downstream_key } = await until(() => semel.records.get(params));
    const { value } = await receipts.run(params, insert(params));
    await pool.query('DELETE FROM semel_receipts WHERE id = $1', [downstream_key]).finally(resume.open);
    await assert.rejects(owner, LeaseLostError);
    assert.deepEqual(await ids(params), [value]);
  });

  it('holds a key that promised no receipt, unless it is adopted', async () => {
    await node.policy('undeclared', 'effect_ms_max=0');
    const [undeclared, declared] = [fresh('undeclared'), fresh('undeclared')];
    await assert.rejects(semel.run(undeclared, timeOut), /timeout/);
    await assert.rejects(semel.run({ ...declared, onFailure: 'hold' }, timeOut), /timeout/);
    const adopting = new Receipts(semel, pool, { adopt: true });
    const record = await until(() => semel.records.get(undeclared));
    await assert.rejects(receipts.run(undeclared, mustNotRun), { code: 'indeterminate', mayRunAgain: false });
    await assert.rejects(adopting.run(declared, mustNotRun), { code: 'indeterminate', mayRunAgain: false });

    const question = new Request('http://localhost/', { method: 'POST', body: JSON.stringify(record) });
    const answer = await createResolver({ secret: false }, receipts.resolve).fetch(question);
    assert.match(await answer.text(), /"unknown".*did not promise/);
    const verdict = await receipts.resolve({ ...record, downstreamKey: record.downstream_key });
    await assert.rejects(semel.records.resolve(record, verdict), { code: 'wrong_state' });

    assert.deepEqual([(await adopting.run(undeclared, insert(undeclared))).value], await ids(undeclared));
  });

  it('lets semel reconcile free a key at once, behind a fence row', async () => {
    const params = fresh('abandoned');
    const { claim } = await semel.claim({ ...params, onFailure: 'receipt' });
    await claim?.suspend('crashed');
    await node.reconcile('abandoned', createResolver({ secret: false }, receipts.resolve));
    assert.equal(await semel.records.get(params), undefined);
    const { rowCount } = await pool.query('SELECT FROM semel_receipts WHERE id = $1 AND fence > $2', [
      claim?.downstreamKey,
      claim?.fence,
    ]);
    assert.equal(rowCount, 1);
  });

  it('redelivers a message whose receipt cannot be read', async () => {
    const params = { ...order(), keepRequest: true, onIndeterminate: 'dead-letter' } as const;
    await (await semel.claim({ ...params, onFailure: 'receipt' })).claim?.suspend('crashed');
    const offline = new Receipts(semel, { connect: timeOut } as unknown as pg.Pool);
    await assert.rejects(offline.run(params, mustNotRun), { code: 'indeterminate', mayRunAgain: true });
    assert.equal((await consume(offline, params, mustNotRun)).action, 'retry');
    await assert.rejects(consume(receipts, { ...params, onFailure: 'retry' }, mustNotRun), ConfigurationError);
    assert.deepEqual(await consume(receipts, params, insert(params)), { action: 'ack', duplicate: false });
  });
});

it('Receipts renews the lease first if only the wall clock has moved', { skip: skipWithoutPostgres }, async (t) => {
  const { pool, drop } = await createSchema();
  t.after(drop);
  const rejected = { code: 'stale_fence', effect: 'none' };
  const fetch = intercept(async (method, send) =>
    method === 'renew' ? Response.json(rejected, { status: 409 }) : send(),
  );
  const receipts = new Receipts(node.client({ fetch }), pool);
  await receipts.createTable();
  const later = Date.now() + 3_600_000;
  pool.once('acquire', () => t.mock.method(Date, 'now', () => later));
  await assert.rejects(receipts.run({ ...fresh(), leaseMs: 60_000 }, mustNotRun), LeaseLostError);
});
