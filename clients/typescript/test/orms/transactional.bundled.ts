// typeorm-transactional with and without Semel. Only in a bundle can the SDK import the packages of this directory.
import assert from 'node:assert/strict';
import { after, describe, it } from 'node:test';
import pg from 'pg';
import type { Steps } from 'semel';
import { Receipts } from 'semel/typeorm';
import { DataSource } from 'typeorm';
import * as transactional from 'typeorm-transactional';
import { durableCall, fresh, gate, mustNotRun, timeOut } from '../faults.js';
import { createSchema, skipWithoutPostgres } from '../postgres.js';
import { startKit } from '../server.js';

const { runInTransaction } = transactional;
transactional.initializeTransactionalContext({ storageDriver: transactional.StorageDriver.AUTO });

describe('typeorm-transactional', { skip: skipWithoutPostgres }, async () => {
  const [{ client }, { url, pool, drop }] = [await startKit(), await createSchema()];
  const source = await new DataSource({ type: 'postgres', url, driver: pg }).initialize();
  after(() => source.destroy().then(drop));
  transactional.addTransactionalDataSource(source);
  const receipts = new Receipts(client, source);
  await receipts.createTable();
  await pool.query('CREATE TABLE seats (n int UNIQUE DEFERRABLE INITIALLY DEFERRED)');
  const insert = () => source.query('INSERT INTO seats VALUES (1)');
  const withSteps = (work: (steps: Steps) => unknown) => durableCall(client, work)();
  const modes: ((work: () => Promise<void>) => Promise<unknown>)[] = [
    runInTransaction,
    (work) => receipts.run(fresh(), work),
    (work) => withSteps((steps) => steps.transaction('seat', receipts, work)),
  ];

  for (const [name, end, expected] of [
    ['a commit', () => {}, ['went on', 'commit', '1 row']],
    ['an error', timeOut, ['went on', 'rollback: timeout', '0 row']],
    ['a failed commit', insert, ['went on', 'rollback: 23505', '0 row']],
  ] as const) {
    it(`calls the same hooks after ${name}`, async () => {
      for (const mode of modes) {
        const [events, completed] = [[] as string[], gate()];
        await mode(async () => {
          await runInTransaction(async () => {
            await insert();
            transactional.runOnTransactionCommit(() => events.push('commit'));
            transactional.runOnTransactionRollback((error) =>
              events.push(`rollback: ${Object(error).code ?? error.message}`),
            );
            transactional.runOnTransactionComplete(async () => {
              events.push(
                `${(await source.query('DELETE FROM seats').finally(() => setImmediate(completed.open)))[1]} row`,
              );
            });
          });
          await new Promise(setImmediate);
          events.push('went on');
          await end();
        }).catch(() => {});
        await completed.opened;
        assert.deepEqual(events, expected);
      }
    });
  }

  it('refuses an effect inside @Transactional(), and allows one after it', async () => {
    const effects: ((steps: Steps) => Promise<unknown>)[] = [
      (steps) => steps.resend('charge', (_key) => mustNotRun(), { withinSeconds: 3600 }),
      (steps) => steps.once('mail', mustNotRun, { optional: true }),
      (steps) => steps.transaction('order', receipts, mustNotRun),
      () => client.durable('buy', mustNotRun)(null, { key: 'k', principal: 1 }),
    ];
    for (const effect of effects) {
      await assert.rejects(
        withSteps((steps) => runInTransaction(() => insert().then(() => effect(steps)))),
        /outside the transaction/,
      );
    }
    assert.equal(await withSteps((steps) => runInTransaction(insert).then(() => steps.once('mail', () => 7))), 7);
  });
});
