import assert from 'node:assert/strict';
import { after, describe, it } from 'node:test';
import pg from 'pg';
import { ConfigurationError, DeclinedError, NoEffectError, type Steps } from 'semel';
import { Receipts as PgReceipts } from 'semel/pg';
import { Receipts } from 'semel/typeorm';
import { DataSource, type EntitySubscriberInterface } from 'typeorm';
import { durableCall, fresh, mustNotRun, timeOut } from '../faults.js';
import { startKit } from '../server.js';
import { createShop, DIALECTS, type Order, openTypeOrm, TYPEORMS } from './layers.js';

const kit = await startKit();
const order = () => ({ ...fresh(), leaseMs: 60_000 });
const ignore = () => {};

it('refuses anything but a DataSource of a supported database', () => {
  for (const wrong of [undefined, {}, { options: { type: 'sqlite' } }, new DataSource({ type: 'postgres' }).manager]) {
    assert.throws(() => new Receipts(kit.client, wrong as unknown as DataSource), /Pass a TypeORM DataSource/);
  }
});

for (const [dialect, skip] of DIALECTS) {
  for (const [name, library] of Object.entries(TYPEORMS)) {
    describe(`${name} on ${dialect}`, { skip }, async () => {
      const shop = await createShop(dialect);
      const dataSource = await openTypeOrm(library, shop);
      after(() => dataSource.destroy().then(shop.drop));
      const orders = dataSource.getRepository<Order>('orders');
      const receipts = new Receipts(kit.client, dataSource);
      await receipts.createTable();

      async function subscribed(subscriber: EntitySubscriberInterface, work: () => Promise<unknown>) {
        dataSource.subscribers.push(subscriber);
        await work().finally(() => dataSource.subscribers.pop());
      }

      it('rolls back an entity as the result of a durable step', async (t) => {
        class Row {
          cart = order().key;
          toJSON() {
            return {};
          }
        }
        const row = new Row();
        const entity = new library.EntitySchema<Row>({
          name: 'Row',
          target: Row,
          tableName: 'orders',
          columns: { cart: { type: String, primary: true } },
        });
        const source = await new library.DataSource({ ...dataSource.options, entities: [entity] }).initialize();
        t.after(() => source.destroy());
        const save = kit.client.durable(row.cart, (steps) =>
          steps.transaction('save', new Receipts(kit.client, source), (tx) => tx.save(row)),
        );
        await assert.rejects(save(null, { key: 'k', principal: 1 }), /returns an entity/);
        assert.equal(await orders.countBy({ cart: row.cart }), 0);
      });

      it("does not overwrite bytes with the base64 of a step's result", async (t) => {
        const bytes = Buffer.from([0, 255]);
        await shop.db.schema.createTable('files', (table) => [table.increments(), table.binary('bytes')]);
        const entity = new library.EntitySchema<{ id: number; bytes: unknown }>({
          name: 'files',
          columns: { id: { type: Number, primary: true }, bytes: { type: dialect === 'postgres' ? 'bytea' : 'blob' } },
        });
        const source = new library.DataSource({ ...dataSource.options, entities: [entity] });
        const own = new Receipts(kit.client, source);
        await source.initialize();
        t.after(() => source.destroy());
        const files = source.getRepository(entity);
        const load = () => files.findOneByOrFail({ id: 1 });
        const save = (file: object) => files.save(file).then(ignore);
        const run = (work: (steps: Steps, copy: object) => Promise<unknown>) =>
          durableCall(kit.client, async (steps) => work(steps, await steps.retry('load', load)))();
        await save({ id: 1, bytes });
        await assert.rejects(
          run((steps, copy) => steps.transaction('save', own, () => save(copy))),
          /"bytes" with base64/,
        );
        await assert.rejects(
          run((steps, copy) => steps.once('save', () => save(copy))),
          (error: Error) => /"bytes" with base64/.test(String(error.cause)),
        );
        assert.deepEqual((await load()).bytes, bytes);
        await run((steps, copy) => steps.transaction('save', own, () => save({ ...copy, bytes: 'text' })));
        assert.deepEqual((await load()).bytes, Buffer.from('text'));
      });

      it("refuses a step's write in a transaction around it", async () => {
        const params = order();
        const cart = params.key;
        const around = (steps: Steps) =>
          dataSource.transaction((tx) => steps.once('save', () => tx.save('orders', { cart }).then(ignore)));
        const inside = (steps: Steps) => steps.once('save', () => orders.save({ cart }).then(ignore));
        const call = (body: typeof around) => kit.client.durable(order().key, body)(null, { key: 'k', principal: 1 });
        await assert.rejects(call(around), (error: Error) => /transaction around it/.test(String(error.cause)));
        assert.equal(await shop.rows(params), 0);
        await call(inside);
        assert.equal(await shop.rows(params), 1);
      });

      it('joins every way to write', async () => {
        const params = order();
        const cart = params.key;
        async function write() {
          await orders.insert({ cart });
          await dataSource.manager.save('orders', { cart });
          await dataSource.createQueryBuilder().insert().into('orders').values({ cart }).execute();
          await dataSource.query(`INSERT INTO orders (cart) VALUES ('${cart}')`);
          await dataSource.transaction(() => dataSource.transaction((inner) => inner.save('orders', { cart })));
          await Promise.all([1, 2].map(() => dataSource.transaction((manager) => manager.save('orders', { cart }))));
          const runner = dataSource.createQueryRunner();
          await runner.connect();
          await runner.startTransaction();
          await runner.manager.save('orders', { cart });
          await runner.commitTransaction();
          await runner.release();
          return (await orders.find({ where: { cart }, lock: { mode: 'pessimistic_write' } })).length;
        }
        await assert.rejects(
          receipts.run(params, () => write().then(timeOut)),
          /timeout/,
        );
        assert.deepEqual([(await receipts.run(params, write)).value, await shop.rows(params)], [8, 8]);
      });

      it('rolls back only a nested transaction that fails', async () => {
        const [params, undone] = [order(), order()];
        await receipts.run(params, async (manager) => {
          await orders.save({ cart: params.key });
          for (const one of [dataSource.manager, manager]) {
            await one
              .transaction((inner) =>
                inner.save('orders', { cart: undone.key }).then(() => inner.query('SELECT missing')),
              )
              .catch(ignore);
          }
        });
        assert.deepEqual([await shop.rows(params), await shop.rows(undone)], [1, 0]);
      });

      it('refuses what cannot join, even if the handler swallows the error', async (t) => {
        const params = order();
        const cart = params.key;
        const earlier = dataSource.createQueryRunner();
        t.after(() => earlier.release());
        const mistakes: [() => Promise<unknown>, RegExp][] = [
          [() => earlier.manager.save('orders', { cart }), /would not commit/],
          [() => dataSource.transaction('SERIALIZABLE', () => orders.save({ cart })), /SERIALIZABLE/],
          [() => dataSource.transaction(() => orders.save({ cart }).then(timeOut)), /undo other writes/],
          [() => dataSource.createQueryRunner().commitTransaction(), /must not begin or end/],
          [() => dataSource.createQueryRunner().startTransaction(), /release every query runner/],
        ];
        for (const [mistake, expected] of mistakes) {
          await assert.rejects(
            receipts.run(params, () => mistake().catch(ignore)),
            expected,
          );
        }
        assert.equal(await shop.rows(params), 0);
      });

      it('erases no column when a later step saves what an earlier one has returned', async () => {
        const params = order();
        await durableCall(kit.client, async (steps) => {
          const saved = await steps.transaction('first', receipts, async () => {
            const row = await orders.save({ cart: params.key });
            return Object.assign(row, { toJSON: () => ({ id: row.id }) });
          });
          await steps.transaction('second', receipts, () => orders.save(saved));
        })();
        assert.equal(await shop.rows(params), 1);
      });

      it("reports a subscriber's step or Semel error after the commit as a failure, and keeps the result", async () => {
        const hooks: [(steps: Steps) => Promise<unknown>, RegExp][] = [
          [(steps) => steps.once('mail', mustNotRun), /inside the step/],
          [() => Promise.reject(new NoEffectError('refused')), /after the commit: refused/],
          [() => Promise.reject(new DeclinedError()), /after the commit.*declined/],
        ];
        for (const [hook, expected] of hooks) {
          const params = order();
          const attempt = durableCall(kit.client, (steps) =>
            subscribed({ afterTransactionCommit: () => hook(steps) }, () =>
              steps.transaction('order', receipts, () => orders.save({ cart: params.key })),
            ),
          );
          await assert.rejects(attempt(), (error: Error) => expected.test(String(error.cause)));
          await attempt();
          assert.equal(await shop.rows(params), 1);
        }
      });

      it('refuses a nested transaction if the hooks of typeorm-transactional are out of reach', async (t) => {
        Reflect.set(dataSource, '@transactional/data-source', 'default');
        t.after(() => Reflect.deleteProperty(dataSource, '@transactional/data-source'));
        await assert.rejects(
          receipts.run(order(), () => dataSource.transaction(mustNotRun)),
          /cannot reach the hooks/,
        );
      });

      it('rolls back although subscribers fail before the commit and the rollback', async () => {
        const params = order();
        const save = () => receipts.run(params, () => orders.save({ cart: params.key }));
        await subscribed({ beforeTransactionCommit: timeOut, beforeTransactionRollback: timeOut }, () =>
          assert.rejects(save(), /timeout/),
        );
        assert.deepEqual([(await save()).replayed, await shop.rows(params)], [false, 1]);
      });

      if (dialect !== 'postgres') return;

      it('fails if a subscriber swallows an error before the commit', () =>
        subscribed({ beforeTransactionCommit: ({ manager }) => manager.query('SELECT 1/0').catch(ignore) }, () =>
          assert.rejects(
            receipts.run(order(), () => 1),
            /aborted/,
          ),
        ));

      it('is seen beside a receipt on a plain pool', async (t) => {
        const pool = new pg.Pool({ connectionString: shop.url });
        t.after(() => pool.end());
        const [plain, params] = [new PgReceipts(kit.client, pool), order()];
        await assert.rejects(
          plain.run(params, () => orders.save({ cart: params.key }).catch(ignore)),
          ConfigurationError,
        );
        assert.equal(await shop.rows(params), 0);
      });
    });
  }
}
