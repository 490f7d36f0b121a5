// What every ORM must do alike.
import assert from 'node:assert/strict';
import { after, describe, it } from 'node:test';
import { ConfigurationError } from 'semel';
import { Receipts as KnexReceipts } from 'semel/knex';
import { durableCall, fresh, gate, mustNotRun, timeOut } from '../faults.js';
import { startKit } from '../server.js';
import { createShop, DIALECTS, ORMS } from './layers.js';

const kit = await startKit();
const order = () => ({ ...fresh(), leaseMs: 60_000 });

for (const [dialect, skip] of DIALECTS) {
  for (const [name, open] of Object.entries(ORMS)) {
    describe(`${name} on ${dialect}`, { skip }, async () => {
      const shop = await createShop(dialect);
      const { run, step, insert, receipts, close } = await open(kit.client, shop);
      after(() => close().then(shop.drop));
      await Promise.all([receipts.createTable(), receipts.createTable()]);

      it('writes one row when a service writes, fails and is retried', async () => {
        const params = order();
        await assert.rejects(
          run(params, () => insert(params.key).then(timeOut)),
          /timeout/,
        );
        assert.deepEqual([await shop.rows(params), await shop.db('order_lines')], [0, []]);
        const first = await run(params, () => insert(params.key));
        assert.deepEqual((await run(params, mustNotRun)).value, first.value);
        assert.equal(await shop.rows(params), 1);
      });

      it("joins a service's write to a step", async () => {
        const params = order();
        let current: () => Promise<unknown>;
        const call = durableCall(kit.client, (steps) => step(steps, current));
        const attempt = (work: typeof current) => {
          current = work;
          return call();
        };
        await assert.rejects(
          attempt(() => insert(params.key).then(timeOut)),
          /timeout/,
        );
        assert.equal(await shop.rows(params), 0);
        kit.crashAfterEffect();
        await assert.rejects(
          attempt(() => insert(params.key)),
          { code: 'pending' },
        );
        assert.equal(Object(await attempt(mustNotRun)).cart, params.key);
        assert.equal(await shop.rows(params), 1);
      });

      it('shares its receipts with Knex, in both directions', async () => {
        const other = new KnexReceipts(kit.client, shop.db);
        const stored: unknown[] = [];
        for (const [writer, reader] of [
          [run, other.run.bind(other)],
          [other.run.bind(other), run],
        ] as (typeof run)[][]) {
          const params = order();
          kit.crashAfterEffect();
          await assert.rejects(async () => writer?.(params, async () => 'Köln'), { code: 'unrecorded' });
          assert.equal((await reader?.(params, mustNotRun))?.value, 'Köln');
          const id = (await kit.client.records.get(params))?.downstream_key;
          stored.push(await shop.db('semel_receipts').where({ id }).first('fingerprint', 'outcome'));
        }
        assert.deepEqual(stored[0], stored[1]);
      });

      it('keeps concurrent handlers and other callers apart', async () => {
        const [bystander, all] = [order(), Array.from({ length: 24 }, order)];
        const runs = all.map((params, at) =>
          run(params, async () => {
            await Promise.all([insert(params.key), insert(params.key)]);
            if (at % 2) await timeOut();
          }).catch((error) => assert.match(error.message, /^timeout$/)),
        );
        await Promise.all([...runs, ...all.map(() => insert(bystander.key))]);
        assert.deepEqual(await Promise.all([bystander, ...all].map(shop.rows)), [
          all.length,
          ...all.map((_, at) => (at % 2 ? 0 : 2)),
        ]);
      });

      it('refuses to end the transaction, even if the handler swallows the error', async () => {
        for (const statement of ['COMMIT', 'rollback', ...(dialect === 'mysql' ? ['DROP TABLE order_lines'] : [])]) {
          const params = order();
          await assert.rejects(
            run(params, (sql) => insert(params.key).then(() => sql(statement).catch(() => {}))),
            ConfigurationError,
          );
          assert.equal(await shop.rows(params), 0);
        }
      });

      for (const fails of [true, false]) {
        it(`${fails ? 'refuses' : 'allows'} a later write of a handler that ${fails ? 'failed' : 'returned'}`, async () => {
          const [params, ended] = [order(), gate()];
          const late: Promise<unknown>[] = [];
          await run(params, async () => {
            late.push(ended.opened.then(() => insert(params.key)));
            if (fails) await timeOut();
          }).catch(() => {});
          ended.open();
          if (fails) await assert.rejects(Promise.all(late), /outlived/);
          else await Promise.all(late);
          assert.equal(await shop.rows(params), fails ? 0 : 1);
        });
      }

      it('does not commit while a query is running', async () => {
        const params = order();
        const sleep = dialect === 'mysql' ? 'SELECT sleep(0.3)' : 'SELECT pg_sleep(0.3)::text';
        const handler = async (sql: (text: string) => Promise<unknown>) => {
          await insert(params.key);
          sql(sleep).catch(() => {});
          await new Promise(setImmediate);
        };
        await assert.rejects(run(params, handler), /Await every query/);
        assert.equal(await shop.rows(params), 0);
      });

      it('refuses a nested run, which would commit by itself', async () => {
        const [outer, inner] = [order(), order()];
        await assert.rejects(
          run(outer, () => run(inner, () => insert(inner.key))),
          /would not commit/,
        );
        assert.equal(await shop.rows(inner), 0);
      });

      it('writes one row after its connection was killed', async () => {
        const params = order();
        const kill = dialect === 'mysql' ? 'KILL connection_id()' : 'SELECT pg_terminate_backend(pg_backend_pid())';
        await assert.rejects(run(params, (sql) => sql(kill).catch(() => insert(params.key))));
        await run(params, () => insert(params.key));
        assert.equal(await shop.rows(params), 1);
      });

      it('fences off a missing receipt, and cleans up', async () => {
        const id = 'f'.repeat(32);
        const { verdict } = await receipts.resolve({
          downstreamKey: id,
          version: '9007199254740993',
          fingerprints: [],
        });
        assert.equal(verdict, 'no_effect');
        const fence = shop.db.raw('9007199254740993');
        await shop.db('semel_receipts').where({ id, fence }).update({ touched_at: '2020-01-01' });
        assert.equal(await receipts.cleanUp({ olderThanSeconds: 3600 }), 1);
      });
    });
  }
}
