// The public database interface on MySQL or MariaDB. durable.test.ts has PostgreSQL.
import assert from 'node:assert/strict';
import { it } from 'node:test';
import knex, { type Knex } from 'knex';
import { DeclinedError } from 'semel';
import { Receipts } from 'semel/database';
import { createDatabase, skipWithoutMysql } from './mysql.js';
import { startKit } from './server.js';

it('finds a receipt after a crash, and undoes a refusal', { skip: skipWithoutMysql }, async (t) => {
  const [kit, { url, drop }] = [await startKit(), await createDatabase()];
  const db = knex({ client: 'mysql2', connection: url });
  t.after(() => db.destroy().then(drop));
  let counted = 'changedRows';
  const receipts = new Receipts<Knex.Transaction>(kit.client, {
    dialect: 'mysql',
    transaction: (work) => db.transaction(work),
    execute: (tx, strings, values) =>
      tx.raw(strings.join('?'), values).then(([rows]) => ({ rows, rowCount: rows[counted] ?? 0 })),
  });
  await Promise.all([receipts.createTable(), db.raw('CREATE TABLE orders (id int)')]);
  const order = kit.client.durable('order', async (steps) => {
    await steps.transaction('first', receipts, async (tx) => void (await tx('orders').insert({ id: 1 })));
    await steps.transaction('second', receipts, async (tx) => {
      await tx('orders').insert({ id: 2 });
      throw new DeclinedError();
    });
  });
  await assert.rejects(order(null, { key: 'k', principal: 1 }), /Return MySQL's affectedRows/);
  counted = 'affectedRows';
  kit.crashAfterEffect();
  for (const code of ['pending', 'declined']) await assert.rejects(order(null, { key: 'k', principal: 1 }), { code });
  assert.deepEqual(await db('orders'), [{ id: 1 }]);
});
