import assert from 'node:assert/strict';
import { after, describe, it } from 'node:test';
import { Hono } from 'hono';
import knex, { type Knex } from 'knex';
import {
  ConfigurationError,
  ConflictError,
  consume,
  Fingerprint,
  LeaseLostError,
  NotStoredError,
  type RecordId,
} from 'semel';
import { idempotency } from 'semel/hono';
import { Receipts } from 'semel/knex';
import { apps } from './apps.js';
import { fresh, gate, mustNotRun, RESEND, timeOut } from './faults.js';
import { CALLERS, caller, JSON_TYPE, result } from './http.js';
import { createDatabase, skipWithoutMysql } from './mysql.js';
import { createSchema, skipWithoutPostgres } from './postgres.js';
import { startKit, until } from './server.js';

for (const [client, skip, create] of [
  ['pg', skipWithoutPostgres, createSchema],
  ['mysql2', skipWithoutMysql, createDatabase],
] as const) {
  describe(`Knex receipts with ${client}`, { skip }, async () => {
    const { url, drop } = await create();
    const db = knex({ client, connection: url });
    const kit = await startKit();
    const semel = kit.client;
    after(() =>
      kit
        .close()
        .then(() => db.destroy())
        .then(drop),
    );
    const receipts = new Receipts(semel, db);
    await receipts.createTable();
    await db.raw('CREATE TABLE orders (id serial PRIMARY KEY, cart text)');
    const order = () => ({ ...fresh(), leaseMs: 60_000 });
    const insert =
      ({ key }: RecordId) =>
      (trx: Knex) =>
        trx('orders')
          .insert({ cart: key })
          .then(() => 'Köln');
    const rows = async ({ key }: RecordId) => (await db('orders').where({ cart: key })).length;
    const state = async (id: RecordId) => (await semel.records.get(id))?.state;
    const settled = (id: RecordId) => semel.flush().then(() => Promise.all([state(id), rows(id)]));
    const join = (trx: Knex.Transaction, params: ReturnType<typeof order>) =>
      receipts.transacting(trx).run(params, insert(params));

    it('lets a route recover from a crash after its commit', async () => {
      const params = order();
      const app = new Hono().onError((_, c) => c.body(null, 500)).use(idempotency(semel, { ...CALLERS, ...RESEND }));
      app.post('*', async (c) =>
        c.json(await receipts.run({ ...params, key: String(c.var.semel?.downstreamKey) }, insert(params))),
      );
      const post = caller('', app.request);
      kit.crashAfterEffect();
      for (const expected of [500, 200, 'replayed']) assert.equal(await result(post()), expected);
      assert.equal(await rows(params), 1);
    });

    const route = { ...CALLERS, ...RESEND, leaseMs: 60_000, storeTimeoutMs: 30_000 };
    for (const [name, app] of Object.entries(apps).slice(0, client === 'pg' ? undefined : 1)) {
      it(`answers with success in ${name} only for a joined receipt that commits`, async () => {
        const params = order();
        const rollBack = () => db.transaction((trx) => join(trx, params).then(() => trx.rollback()));
        const commitAfterResponding = async () => {
          const trx = await db.transaction();
          await join(trx, params);
          setTimeout(() => trx.commit(), 50);
        };
        const attempts = [rollBack, () => rollBack().then(commitAfterResponding)];
        const post = caller(
          await app(semel, route, async () => {
            await attempts.shift()?.();
            return {};
          }),
        );
        const send = async () => [await result(post({ headers: JSON_TYPE, body: '{}' })), await rows(params)];
        assert.deepEqual(await send(), ['outcome_indeterminate', 0]);
        await semel.flush();
        assert.deepEqual(
          [await send(), await send()],
          [
            [201, 1],
            ['replayed', 1],
          ],
        );
      });
    }

    it('crashes a route together with its joined receipt', async () => {
      const params = order();
      const app = new Hono().use(idempotency(semel, route)).post('*', async (c) => {
        const step = { ...params, key: `${c.var.semel?.downstreamKey}/1` };
        await db.transaction((trx) => receipts.transacting(trx).run(step, insert(params)));
        await semel.flush();
        return c.body(null, 201);
      });
      const post = caller('', app.request);
      await semel.flush();
      kit.crashAfterEffect();
      for (const expected of ['outcome_indeterminate', 201]) assert.equal(await result(post()), expected);
      assert.equal(await rows(params), 1);
    });

    if (client === 'pg') {
      it('does not wait for ever for a joined receipt that commits only after the response', async (t) => {
        const trx = await db.transaction();
        t.after(() => trx.rollback());
        const app = new Hono()
          .use(idempotency(semel, route))
          .post('*', (c) => join(trx, order()).then(() => c.body(null, 201)));
        assert.equal(await result(caller('', app.request)()), 'outcome_indeterminate');
      });

      it('fails the commit of a joined receipt after a swallowed error', async () => {
        const params = order();
        await assert.rejects(
          db.transaction((trx) => join(trx, params).then(() => trx.raw('SELECT 1/0').catch(() => {}))),
          { code: 'rolled_back' },
        );
        assert.deepEqual(await settled(params), [undefined, 0]);
      });
    }

    it('refuses to write beside the transaction or to end it, but allows reads', async () => {
      const params = order();
      const mistakes: ((trx: Knex.Transaction) => unknown)[] = [
        () => db.transaction(insert(params)),
        () => db('orders').insert({ cart: params.key }),
        () => insert(params)(db).catch(() => {}),
        (trx) => trx.commit(),
        (trx) => trx.rollback(),
        (trx) => trx.raw('COMMIT'),
      ];
      if (client === 'mysql2') mistakes.push((trx) => trx.schema.dropTableIfExists('other'));
      for (const mistake of mistakes) {
        await assert.rejects(
          receipts.run(params, (trx) => insert(params)(trx).then(() => mistake(trx))),
          ConfigurationError,
        );
        assert.deepEqual(await settled(params), [undefined, 0]);
      }
      assert.equal((await receipts.run(params, () => rows(params))).value, 0);
    });

    it('does not run again after a handler has committed the outer transaction', async () => {
      const [params, trx] = [order(), await db.transaction()];
      await assert.rejects(
        receipts.transacting(trx).run(params, (tx) =>
          insert(params)(tx)
            .then(() => trx.commit())
            .then(timeOut),
        ),
      );
      assert.deepEqual(await settled(params), ['completed', 1]);
      await assert.rejects(receipts.run(params, mustNotRun), NotStoredError);
    });

    it('completes a joined key only after the commit, also if it is used twice', async () => {
      const params = order();
      await db.transaction(async (trx) => {
        assert.equal((await trx.transaction((inner) => join(inner, params))).replayed, false);
        assert.deepEqual(await consume(receipts.transacting(trx), params, mustNotRun), {
          action: 'ack',
          duplicate: true,
        });
        await assert.rejects(join(trx, { ...params, request: { amount: 999 } }), ConflictError);
        assert.equal(await state(params), 'in_progress');
      });
      assert.deepEqual(await settled(params), ['completed', 1]);
    });

    it('runs again after every kind of rollback', async () => {
      const params = order();
      const rollbacks: ((trx: Knex.Transaction) => Promise<unknown>)[] = [
        (trx) =>
          join(trx, params)
            .then(() => join(trx, params))
            .then(timeOut),
        (trx) => join(trx, params).then(() => trx.rollback()),
        (trx) => trx.transaction((inner) => join(inner, params).then(timeOut)).catch(() => {}),
        (trx) =>
          receipts
            .transacting(trx)
            .run(params, (tx) => insert(params)(tx).then(timeOut))
            .catch(() => {}),
      ];
      for (const rollback of rollbacks) {
        await db.transaction(rollback).catch((error) => assert.match(error.message, /timeout/));
        assert.deepEqual(await settled(params), [undefined, 0]);
      }
      await assert.rejects(db.transaction((trx) => join(trx, params).then(timeOut)));
      await db.transaction((trx) => join(trx, params));
      assert.deepEqual(await settled(params), ['completed', 1]);
    });

    it("sees a receipt that is newer than the transaction's snapshot", async () => {
      const params = order();
      await db.transaction(async (trx) => {
        await trx('semel_receipts').count();
        kit.crashAfterEffect();
        await assert.rejects(receipts.run(params, insert(params)));
        assert.equal((await join(trx, params)).replayed, true);
      });
      assert.deepEqual(await settled(params), ['completed', 1]);
    });

    for (const end of ['commit', 'rollback'] as const) {
      it(`makes a resolver wait for the owner to ${end}`, async () => {
        const [params, trx] = [order(), await db.transaction()];
        await receipts.transacting(trx).run(params, async (tx, claim) => {
          await insert(params)(tx);
          await claim.suspend('paused');
        });
        const record = await until(() => semel.records.get(params));
        const verdict = receipts.resolve({ ...record, downstreamKey: record.downstream_key });
        setTimeout(() => trx[end](), 100);
        assert.equal((await verdict).verdict, end === 'commit' ? 'completed' : 'no_effect');
        await semel.flush();
      });
    }

    it('stops renewing the lease of a transaction that never ends', async () => {
      const [params, trx] = [order(), await db.transaction()];
      await Promise.allSettled([new Receipts(semel, db, { joinTimeoutMs: 100 }).transacting(trx).run(params, () => 1)]);
      assert.deepEqual(await settled(params).finally(() => trx.rollback()), ['indeterminate', 0]);
    });

    it('stops an owner behind a fence row, and cleans that up', async () => {
      const params = order();
      const { claim } = await semel.claim(params);
      assert.ok(claim);
      await claim.release('only its downstream key is needed');
      const { downstreamKey: id } = claim;
      await receipts.resolve({ downstreamKey: id, version: '9007199254740993', fingerprints: [Fingerprint.json(1)] });
      await assert.rejects(receipts.run(params, mustNotRun), LeaseLostError);
      await db('semel_receipts')
        .where({ id, fence: db.raw('9007199254740993') })
        .update({ touched_at: '2020-01-01' });
      assert.equal(await receipts.cleanUp({ olderThanSeconds: 3600 }), 1);
    });

    it('refuses a write that outlives a failed handler', async () => {
      const [params, failed] = [order(), gate()];
      const late: Promise<unknown>[] = [];
      const handler = () => {
        late.push(failed.opened.then(() => insert(params)(db)));
        return timeOut();
      };
      await assert.rejects(receipts.run(params, handler), /timeout/);
      failed.open();
      await assert.rejects(Promise.all(late), /outlived/);
      assert.equal(await rows(params), 0);
    });

    it('answers a joined route whose store dies after the handler has run', async () => {
      const [params, up] = [order(), gate()];
      const app = new Hono().use(idempotency(semel, route)).post('*', async (c) => {
        await db.transaction((trx) => join(trx, params).then(() => void kit.storeDown(() => up.opened)));
        return c.body(null, 201);
      });
      assert.equal(await result(caller('', app.request)()).finally(up.open), 201);
      assert.deepEqual(await settled(params), ['completed', 1]);
    });

    if (client !== 'mysql2') return;

    it('fails the commit of a joined receipt after a swallowed deadlock', async () => {
      const locked = [gate(), gate()];
      await db('orders').insert([{ id: 2000 }, { id: 2001 }]);
      const ends = [order(), order()].map(async (params, at) => {
        const transaction = db.transaction(async (trx) => {
          const lock = (id: number) => trx('orders').where({ id }).forUpdate();
          await join(trx, params);
          await lock(2000 + at);
          locked[at]?.open();
          await locked[1 - at]?.opened;
          await lock(2001 - at).catch(() => {});
        });
        const [{ status }] = await Promise.allSettled([transaction]);
        return `${status} ${await rows(params)}`;
      });
      assert.deepEqual((await Promise.all(ends)).sort(), ['fulfilled 1', 'rejected 0']);
    });

    it('refuses a table without transactions', async () => {
      await db.raw('CREATE TABLE plain LIKE semel_receipts');
      await db.raw('ALTER TABLE plain ENGINE=MyISAM');
      await assert.rejects(new Receipts(semel, db, { table: 'plain' }).run(order(), mustNotRun), /ENGINE=InnoDB/);
    });
  });
}
