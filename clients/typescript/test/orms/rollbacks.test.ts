// The database ends a transaction, and the handler swallows the error and goes on.
import assert from 'node:assert/strict';
import { after, describe, it } from 'node:test';
import type { Knex } from 'knex';
import { Receipts } from 'semel/knex';
import { fresh, gate } from '../faults.js';
import { isMariaDb, skipWithoutMysql, startMysql } from '../mysql.js';
import { skipWithoutPostgres } from '../postgres.js';
import { startKit } from '../server.js';
import { createShop, ORMS, openKnex, type Shop } from './layers.js';

const kit = await startKit();
const order = () => ({ ...fresh(), leaseMs: 60_000 });
const insert = ({ key }: { key: string }) => `INSERT INTO orders (cart) VALUES ('${key}')`;
const lock = (id: number) => `UPDATE orders SET cart = 'locked' WHERE id = ${id}`;
const ignore = () => {};
// MySQL can't set the time-out for one statement, so its server has a short one.
const TIME_OUT = isMariaDb ? `SET STATEMENT innodb_lock_wait_timeout = 0 FOR ${lock(1000)}` : lock(1000);

/** Runs `work` while another transaction has row 1000 locked, unless `work` ends that one. */
async function whileLocked(shop: Shop, work: (blocker: Knex.Transaction) => Promise<unknown>) {
  const blocker = await shop.db.transaction();
  await blocker.raw(lock(1000));
  await work(blocker).finally(() => blocker.isCompleted() || blocker.rollback());
}

for (const [title, dialect, skip, rollsBack] of [
  ['PostgreSQL', 'postgres', skipWithoutPostgres, false],
  ['MySQL or MariaDB', 'mysql', skipWithoutMysql, false],
  ['MySQL or MariaDB with innodb_rollback_on_timeout', 'mysql', skipWithoutMysql, true],
] as const) {
  describe(title, { skip }, async () => {
    const options = rollsBack ? ['--innodb-rollback-on-timeout'] : [];
    if (dialect === 'mysql' && !isMariaDb) options.push('--innodb-lock-wait-timeout=1');
    else if (rollsBack) options.push('--innodb-snapshot-isolation');
    const server = options.length > 0 ? await startMysql(...options) : undefined;
    const shop = await createShop(dialect, server?.url);
    await shop.db('orders').insert([{ id: 1000 }, { id: 1001 }]);
    const layers = await Promise.all(
      Object.entries({ Knex: openKnex, ...ORMS }).map(async ([name, open]) => ({
        name,
        ...(await open(kit.client, shop)),
      })),
    );
    await layers[0]?.receipts.createTable();
    after(() =>
      Promise.all(layers.map(({ close }) => close()))
        .then(shop.drop)
        .finally(server?.stop),
    );

    for (const { name, run } of layers) {
      it(`${name} repeats the victim of a deadlock`, async () => {
        const locked = [gate(), gate()];
        let calls = 0;
        const runs = [order(), order()].map(async (params, at) => {
          await run(params, async (sql) => {
            calls++;
            await sql(lock(1000 + at));
            locked[at]?.open();
            await locked[1 - at]?.opened;
            await sql(lock(1001 - at)).catch(ignore);
            await sql(insert(params));
          });
          return shop.rows(params);
        });
        assert.deepEqual([await Promise.all(runs), calls >= 3], [[1, 1], true]);
      });

      if (dialect !== 'mysql') continue;

      for (const when of ['after', 'beside', 'before'] as const) {
        it(`${name} writes one row ${when} a lock time-out`, () =>
          whileLocked(shop, async (blocker) => {
            const params = order();
            let calls = 0;
            await run(params, async (sql) => {
              if (++calls === 2) await blocker.rollback();
              if (when === 'before') await sql(insert(params));
              const timedOut = sql(TIME_OUT).catch(ignore);
              if (when !== 'beside') await timedOut;
              if (when !== 'before') await sql(insert(params));
            });
            assert.deepEqual([await shop.rows(params), calls], [1, rollsBack ? 2 : 1]);
          }));
      }

      if (!rollsBack) continue;

      it(`${name} gives up after five time-outs, and frees the key`, () =>
        whileLocked(shop, async () => {
          const params = order();
          await assert.rejects(
            run(params, (sql) => sql(TIME_OUT).catch(() => sql(insert(params)))),
            /Lock wait timeout/,
          );
          assert.deepEqual([await shop.rows(params), await kit.client.records.get(params)], [0, undefined]);
        }));

      if (!isMariaDb) continue;

      it(`${name} repeats after a write to a row that has changed since the snapshot`, async () => {
        const [params, hasRead] = [order(), gate()];
        const changed = hasRead.opened.then(() => shop.db('orders').where({ id: 1001 }).update({ cart: order().key }));
        let calls = 0;
        await run(params, async (sql) => {
          calls++;
          await sql('SELECT id FROM orders');
          hasRead.open();
          await changed;
          await sql(lock(1001)).catch(ignore);
          await sql(insert(params));
        });
        assert.deepEqual([await shop.rows(params), calls], [1, 2]);
      });
    }

    if (!rollsBack) return;

    for (const when of ['before', 'in', 'after']) {
      it(`Knex commits nothing of a joined transaction that times out ${when} the handler`, () =>
        whileLocked(shop, async () => {
          const params = order();
          const transaction = shop.db.transaction(async (trx) => {
            const timeOutIf = (now: string) => when === now && trx.raw(TIME_OUT).catch(ignore);
            await timeOutIf('before');
            await new Receipts(kit.client, shop.db).transacting(trx).run(params, async (tx) => {
              await timeOutIf('in');
              await tx.raw(insert(params));
            });
            await timeOutIf('after');
            await trx.raw(insert(params)).catch(ignore);
          });
          await assert.rejects(transaction, when === 'before' ? /rolled back/ : /Lock wait timeout/);
          await kit.client.flush();
          assert.deepEqual([await shop.rows(params), await kit.client.records.get(params)], [0, undefined]);
        }));
    }
  });
}
