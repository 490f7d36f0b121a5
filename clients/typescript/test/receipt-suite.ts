// Runs conformance/receipts for a database layer. Its README describes the cases.
import assert from 'node:assert/strict';
import { AsyncResource } from 'node:async_hooks';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { type AddressInfo, connect, createServer } from 'node:net';
import { after, describe, it } from 'node:test';
import knex from 'knex';
import { type Claim, NotStoredError, type Semel } from 'semel';
import type { Receipts } from 'semel/database';
import { skipWithoutMysql } from './mysql.js';
import { skipWithoutPostgres } from './postgres.js';
import { ROOT } from './server.js';

export type DatabaseName = 'postgresql' | 'mysql';
export type Target = { semel: Semel; database: DatabaseName; url: string; isolation?: string };
type Work<Tx> = (tx: Tx) => Promise<unknown>;

export interface Layer<Tx> {
  receipts: Receipts<Tx>;
  hasGuard: boolean;
  bare(work: Work<Tx>): Promise<unknown>;
  savepoint(tx: Tx, work: Work<Tx>): Promise<unknown>;
  insert(tx: Tx, name: string): Promise<unknown>;
  sql(tx: Tx, sql: string): Promise<object[]>;
  beside(sql: string): Promise<unknown>;
  /** The library's own ways to end what a step was lent. */
  endings: Partial<Record<string, (tx: Tx) => unknown>>;
  afterCommit?(tx: Tx, hook: () => Promise<unknown>): void;
  close(): Promise<unknown>;
}

type Action =
  | ['insert' | 'sql' | 'read' | 'beside' | 'outside' | 'end', string]
  | ['try' | 'savepoint' | 'after_commit', Action[]]
  | ['peek' | 'fail'];
type Mode = 'bare' | 'receipt' | 'durable';
type Expected = { rows: string[]; events: string[]; error: string };

interface TransactionCase {
  name: string;
  do: Action[];
  expect: Expected;
  with_semel?: Partial<Expected>;
  isolation?: string;
  needs?: 'guard' | 'after_commit';
  modes?: Mode[];
}

interface ProtocolStep extends Record<'do' | 'name' | 'sql' | 'fingerprint' | 'outcome', string> {
  request?: number;
  then?: Action[];
  on_failure?: 'receipt' | 'hold';
  gives?: string;
}

class PlannedError extends Error {}

export const load = (name: string) => JSON.parse(readFileSync(`${ROOT}conformance/receipts/${name}.json`, 'utf8'));
export const casesFor = <T>(database: DatabaseName, name: string): T[] =>
  load(name).filter((one: { databases?: string[] }) => one.databases?.includes(database) ?? true);
const firstValue = ([row = {}]: object[]) => String(Object.values(row)[0]);
const causes = (error: unknown): Error[] => (error instanceof Error ? [error, ...causes(error.cause)] : []);

/** The statements that a client's messages execute. A prepared one has no text. */
function* statementsIn(data: Buffer, isMysql: boolean): Generator<string> {
  for (let at = 0, end = 0; at + 5 <= data.length; at = end) {
    end = at + (isMysql ? 4 + data.readUIntLE(at, 3) : 1 + data.readUInt32BE(at + 1));
    const type = String.fromCharCode(data.readUInt8(isMysql ? at + 4 : at));
    // MySQL's COM_STMT_EXECUTE and COM_QUERY, or PostgreSQL's Execute and Query.
    if (type === (isMysql ? '\x17' : 'E')) yield '';
    if (type === (isMysql ? '\x03' : 'Q')) yield* data.toString('latin1', at + 5, end).match(/[a-z][^;]*/gi) ?? [];
  }
}

/** A TCP relay to the database that counts the statements before each COMMIT, and can drop the answer to one. */
async function startRelay(target: URL) {
  const relay = { url: '', losesCommit: false, counts: [] as number[], close: () => server.close() };
  const server = createServer({ noDelay: true }, (client) => {
    const upstream = connect({ port: Number(target.port), host: target.hostname, noDelay: true });
    let count = 0;
    client.on('data', (data: Buffer) => {
      for (const sql of statementsIn(data, target.protocol === 'mysql:')) {
        if (sql.startsWith('COMMIT')) relay.counts.push(count);
        count = /^(BEGIN|START TRANSACTION)/.test(sql) ? 0 : count + 1;
      }
      if (!relay.losesCommit || !/\bCOMMIT\b/.test(data.toString('latin1'))) return;
      relay.losesCommit = false;
      upstream
        .unpipe(client)
        .once('data', () => client.destroy())
        .resume();
    });
    client
      .on('error', () => {})
      .on('close', () => upstream.destroy())
      .pipe(upstream);
    upstream.on('error', () => client.destroy()).pipe(client);
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  relay.url = Object.assign(new URL(target), { port: (server.address() as AddressInfo).port }).href;
  return relay;
}

async function createDatabase(database: DatabaseName) {
  const isMysql = database === 'mysql';
  const server = isMysql ? process.env.SEMEL_TEST_MYSQL : process.env.SEMEL_TEST_POSTGRES;
  const open = (connection?: string) => knex({ client: isMysql ? 'mysql2' : 'pg', connection });
  const name = `test_${randomUUID().slice(0, 8)}`;
  const url = new URL(name, server);
  const [admin, observer, schema] = [open(server), open(url.href), load('schema')[database]];
  await admin.raw(`CREATE DATABASE ${name}`);
  for (const sql of schema.create) await observer.raw(sql);
  const relay = await startRelay(url);
  // Without the caller's context, Semel takes the observer for another request.
  const observe = AsyncResource.bind(async (sql: string): Promise<object[]> => {
    const answer = await observer.raw(sql);
    return [answer.rows ?? answer[0]].flat();
  });
  return {
    relay,
    observe,
    receiptSql: String(schema.receipt),
    reset: () => Promise.all(schema.reset.map(observe)),
    rows: async () => (await observer('items').pluck('name')).sort(),
    async drop() {
      relay.close();
      await observer.destroy();
      await admin.raw(`DROP DATABASE ${name}`).finally(() => admin.destroy());
    },
  };
}

/** One run of a case, under a new key. */
class Run<Tx> {
  readonly events: string[] = [];
  readonly #params = { operation: 'suite', key: randomUUID(), request: 1, waitMs: 30_000, leaseMs: 60_000 };
  #crashed: Claim | undefined;

  constructor(
    private readonly semel: Semel,
    private readonly layer: Layer<Tx>,
    private readonly db: Awaited<ReturnType<typeof createDatabase>>,
  ) {}

  /** Returns a function that performs actions in one transaction. */
  caller(mode: Mode): (actions: Action[]) => Promise<unknown> {
    const [semel, layer, params] = [this.semel, this.layer, this.#params];
    let current: Action[];
    const work = (tx: Tx) => this.#perform(tx, current).then(() => 'done');
    const durable = semel.durable(params.key, (steps) => steps.transaction('work', layer.receipts, work));
    const call = {
      bare: () => layer.bare(work),
      receipt: async () => (await layer.receipts.run(params, work)).value,
      durable: () => durable(null, { key: params.key, principal: 1 }),
    }[mode];
    return (actions) => {
      current = actions;
      return call();
    };
  }

  async #perform(tx: Tx, actions: Action[]): Promise<void> {
    const { layer, db, events } = this;
    for (const [name, argument] of actions) {
      if (name === 'insert') await layer.insert(tx, argument);
      else if (name === 'sql') await layer.sql(tx, argument);
      else if (name === 'read') events.push(firstValue(await layer.sql(tx, argument)));
      else if (name === 'beside') await layer.beside(argument);
      else if (name === 'outside') await db.observe(argument);
      else if (name === 'peek') events.push(firstValue(await db.observe('SELECT count(*) FROM items')));
      else if (name === 'try') await this.#perform(tx, argument).catch(() => events.push('caught'));
      else if (name === 'savepoint') await layer.savepoint(tx, (inner) => this.#perform(inner, argument));
      else if (name === 'after_commit') layer.afterCommit?.(tx, () => this.#perform(tx, argument));
      else if (name === 'end') await layer.endings[argument]?.(tx);
      else if (name === 'fail') throw new PlannedError();
      // A case could take an error for the one that it expects.
      else events.push(`unknown action ${name}`);
    }
  }

  async take(step: ProtocolStep): Promise<unknown> {
    const [{ semel, db }, { receipts }, params] = [this, this.layer, this.#params];
    const values = {
      id: this.#crashed?.downstreamKey,
      fence: this.#crashed?.fence,
      fingerprint: step.fingerprint,
      outcome: Buffer.from(step.outcome ?? '').toString('hex'),
    };
    switch (step.do) {
      case 'run': {
        const work = (tx: Tx) => this.#perform(tx, [['insert', step.name], ...(step.then ?? [])]).then(() => step.name);
        return receipts.run({ ...params, request: step.request ?? 1 }, work).then(
          ({ value }) => value,
          ({ code }) => (['conflict', 'indeterminate'].includes(code) ? code : 'error'),
        );
      }
      case 'crash':
        this.#crashed = (await semel.claim({ ...params, onFailure: step.on_failure })).claim;
        return this.#crashed?.suspend('crashed', { ended: true });
      case 'receipt':
      case 'sql':
        return firstValue(
          await db.observe((step.sql ?? db.receiptSql).replace(/\{(\w+)\}/g, (_, name) => Reflect.get(values, name))),
        );
      case 'resolve': {
        const record = (await semel.records.get(params)) ?? assert.fail();
        return receipts.resolve({ ...record, downstreamKey: record.downstream_key, onFailure: record.on_failure }).then(
          ({ verdict }) => verdict,
          (error) => (error.code === 'indeterminate' ? 'unknown' : error),
        );
      }
      case 'state':
        return (await semel.records.get(params))?.state ?? 'absent';
      case 'lose_commit_answer':
        db.relay.losesCommit = true;
        return undefined;
      case 'clean_up':
        return receipts.cleanUp({ olderThanSeconds: 86_400 });
      default:
        return assert.fail(`unknown step ${step.do}`);
    }
  }
}

/** Whether the layer can't refuse a ROLLBACK, and so must assume that later writes have committed. */
function hidesRollback({ hasGuard }: { hasGuard: boolean }, actions: Action[]): boolean {
  return !hasGuard && actions.some(([verb, sql]) => verb === 'sql' && sql === 'ROLLBACK');
}

function checkEnd(mode: Mode, expected: string, end: unknown, bare: unknown): void {
  const message = `${mode}: ${causes(end).join(', caused by ') || end}`;
  if (expected === 'none' || (expected === 'as_bare' && bare === 'done')) assert.equal(end, 'done', message);
  else
    assert.ok(
      causes(end).some((one) => expected === 'any' || one.constructor === Object(bare).constructor),
      message,
    );
}

export function receiptSuite<Tx>(
  name: string,
  database: DatabaseName,
  semel: Semel,
  open: (target: Target) => Promise<Layer<Tx>>,
): void {
  describe(`${name} on ${database}`, {
    skip: database === 'mysql' ? skipWithoutMysql : skipWithoutPostgres,
  }, async () => {
    const db = await createDatabase(database);
    const usual = await open({ semel, database, url: db.relay.url });
    after(() => usual.close().then(db.drop));
    await usual.receipts.createTable();
    const lacks = { guard: !usual.hasGuard, after_commit: !usual.afterCommit };

    it("adds two statements to a durable step, and also PostgreSQL's settings to other calls", async () => {
      for (const mode of ['bare', 'receipt', 'durable'] as const) {
        db.relay.counts = [];
        await new Run(semel, usual, db).caller(mode)([['sql', 'SELECT 1']]);
        const settings = database === 'postgresql' && mode !== 'durable' ? 1 : 0;
        assert.deepEqual([mode, db.relay.counts[0]], [mode, mode === 'bare' ? 1 : 3 + settings]);
      }
    });

    for (const one of casesFor<TransactionCase>(database, 'transactions')) {
      if (one.needs && lacks[one.needs]) continue;
      it(one.name, async (t) => {
        const layer = one.isolation
          ? await open({ semel, database, url: db.relay.url, isolation: one.isolation })
          : usual;
        if (layer !== usual) t.after(layer.close);
        let bare: unknown;
        for (const mode of one.modes ?? (['bare', 'receipt', 'durable'] as const)) {
          await db.reset();
          const run = new Run(semel, layer, db);
          const call = run.caller(mode);
          const { rows, events, error } = { ...one.expect, ...(mode !== 'bare' && one.with_semel) };
          const end = await call(one.do).catch((thrown) => thrown);
          if (mode === 'bare') bare = end;
          checkEnd(mode, error, end, bare);
          assert.deepEqual([mode, await db.rows(), run.events], [mode, rows, events]);
          if (mode === 'bare') continue;
          if (hidesRollback(layer, one.do)) {
            await assert.rejects(call([['insert', 'retry']]), mode === 'durable' ? { held: 'code' } : NotStoredError);
            assert.deepEqual(await db.rows(), rows);
            continue;
          }
          assert.equal(await call([['insert', 'retry']]), 'done');
          assert.deepEqual([mode, await db.rows(), run.events], [mode, rows.length > 0 ? rows : ['retry'], events]);
        }
      });
    }

    for (const { name, do: actions } of casesFor<{ name: string; do: Action[] }>(database, 'lending')) {
      const words = (actions as unknown[]).flat(Number.POSITIVE_INFINITY);
      if (words.some((word, at) => word === 'end' && !usual.endings[String(words[at + 1])])) continue;
      it(name, async (t) => {
        const layer = await open({ semel, database, url: db.relay.url });
        t.after(layer.close);
        await db.reset();
        const call = new Run(semel, layer, db).caller('durable');
        const [first, rows] = [await call(actions).catch((error) => error), await db.rows()];
        const again = [await call([['insert', 'retry']]).catch((error) => error.held), await db.rows()];
        if (first === 'done') {
          const inserted = actions.flatMap(([verb, row]) => (verb === 'insert' ? [row] : []));
          assert.deepEqual([words.includes('fail'), rows, again], [false, inserted, ['done', inserted]]);
        } else if (rows.length === 0 && !hidesRollback(layer, actions)) {
          assert.deepEqual(again, ['done', ['retry']]);
        } else {
          // Only a layer that can't see its library lets a commit or a rollback through.
          assert.deepEqual([layer.hasGuard, Object(first).code, again], [false, 'pending', ['code', rows]]);
        }
      });
    }

    for (const one of casesFor<{ name: string; steps: ProtocolStep[]; rows: string[] }>(database, 'protocol')) {
      it(one.name, async () => {
        await db.reset();
        const run = new Run(semel, usual, db);
        for (const step of one.steps) {
          const given = await run.take(step);
          if (step.gives) assert.deepEqual({ ...step, gives: given }, step);
          await semel.flush();
        }
        assert.deepEqual([await db.rows(), run.events, db.relay.losesCommit], [one.rows, [], false]);
      });
    }
  });
}
