// Durable functions. The generated handlers of conformance/handlers.md cover kills, deploys and branches.
import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { createServer, type Server } from 'node:http';
import { after, describe, it } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { createAdaptorServer } from '@hono/node-server';
import { Exclude } from 'class-transformer';
import express from 'express';
import Fastify from 'fastify';
import { Hono } from 'hono';
import knex from 'knex';
import type { PoolClient } from 'pg';
import { DeclinedError, LaterError, NoEffectError, type Semel, type Steps } from 'semel';
import { Receipts as AnyReceipts, type Database } from 'semel/database';
import { answerErrors, idempotency } from 'semel/express';
import { idempotency as forFastify } from 'semel/fastify';
import { answerErrors as forHono } from 'semel/hono';
import { Receipts as KnexReceipts } from 'semel/knex';
import { Receipts } from 'semel/pg';
import { durableCall, gate, intercept, mustNotRun, timeOut } from './faults.js';
import { CALLERS, caller, result } from './http.js';
import { createSchema, skipWithoutPostgres } from './postgres.js';
import { listen, startKit, startNode, until } from './server.js';

const node = await startNode();
const semel = node.client();
const ann = () => ({ key: randomUUID(), principal: 'ann' });
const HOUR = { withinSeconds: 3600 };
const decline = (): Promise<never> => Promise.reject(new DeclinedError({ reason: 'card' }));
const DECLINED = { code: 'declined', data: { reason: 'card' } };

const define = (body: (steps: Steps) => unknown, client = semel) => durableCall(client, body);

it('replays a typed result to its own user, and refuses another input', async () => {
  const order = semel.durable('typed', (steps, { item }: { item: string }) =>
    steps.once('order', () => ({ item, id: randomUUID(), at: new Date(0) })),
  );
  const call = ann();
  const first: { id: string; at: string } = await order({ item: 'tea' }, call);
  assert.equal(first.at, '1970-01-01T00:00:00.000Z');
  assert.deepEqual(await order({ item: 'tea' }, call), first);
  assert.notEqual((await order({ item: 'tea' }, { ...call, principal: 'bob' })).id, first.id);
  await assert.rejects(order({ item: 'coffee' }, call), { code: 'conflict' });
});

it('refuses bad definitions and calls before any claim', async () => {
  const client = node.client({ fetch: mustNotRun });
  await assert.rejects(client.finishDue(), /no durable function/);
  const call = client.durable('any', mustNotRun);
  for (const input of [new Date(), new Map(), [undefined], { a: Number.NaN }, 1n, new (class Cart {})(), mustNotRun]) {
    await assert.rejects(call(input, ann()), /input cannot be stored/);
  }
  for (const input of [Temporal.PlainDate.from('2027-01-08'), { id: JSON.rawJSON('9007199254740993') }]) {
    await assert.rejects(call(input, ann()), /input cannot be stored/);
  }
  // @ts-expect-error A retry would get a string.
  await assert.rejects(client.durable('date', (_, at: Date) => at)(new Date(), ann()), /input cannot be stored/);
  await assert.rejects(call('x'.repeat(65_536), ann()), { code: 'arguments_too_large' });
  await assert.rejects(call(1, undefined as never), { code: 'key_missing' });
  await assert.rejects(call(1, { key: 'k', principal: String({}) }), { code: 'principal_missing' });
  assert.throws(() => client.durable('new', mustNotRun, { formerly: ['any'] }), /already has/);
  assert.throws(() => client.durable('new', mustNotRun, { formerly: ['POST /carts/:id'] }), /off the route/);
});

it('refuses bad arguments of a step before any effect, and a result by its type', async () => {
  await assert.rejects(
    define((steps) => steps.resend('charge', mustNotRun, undefined as never))(),
    /needs withinSeconds/,
  );
  await assert.rejects(
    define((steps) => steps.once('mail', Promise.resolve() as never))(),
    /needs a plain or async function, not a promise/,
  );
  const bodies: ((steps: Steps) => Promise<unknown>)[] = [
    // @ts-expect-error A response cannot be stored.
    (steps) => steps.once('mail', async () => new Response('sent')),
    // @ts-expect-error Nor can an error, such as that of a declined card.
    (steps) => steps.once('mail', async (): Promise<number | RangeError> => new RangeError('declined')),
  ];
  for (const body of bodies)
    await assert.rejects(define((steps) => body(steps).then(String))(), /so it was not stored/);
});

it('gives the caller the error itself if nothing has acted', async () => {
  const call = define((steps) =>
    steps.retry('read', () => 1).then(() => steps.once('mail', () => Promise.reject(new NoEffectError()))),
  );
  for (const _ of [1, 2]) await assert.rejects(call(), { code: 'no_effect' });
});

it('starts no fallback after an error, and says when a person is needed', async (t) => {
  const fallback = t.mock.fn();
  const call = define((steps) =>
    steps
      .once('ship', timeOut)
      .catch(() => steps.once('refund', fallback))
      .catch(() => 'failed'),
  );
  await assert.rejects(call(), { code: 'pending', cause: new Error('timeout') });
  await assert.rejects(call(), { code: 'pending', held: 'step', retryable: false });
  assert.equal(fallback.mock.callCount(), 0);
});

it('finishes with the first read, and sends an optional mail later', async (t) => {
  const [client, effects] = [node.client(), [] as unknown[]];
  t.after(() => client.close());
  let [price, sends, mails] = [0, 0, 0];
  const call = define(async (steps) => {
    const cents = await steps.retry('price', () => ++price);
    await steps.resend('charge', async (_key) => (sends++ ? effects.push(cents) : timeOut()), HOUR);
    return steps.once(
      'mail',
      async () => (mails++ ? effects.push('mail') : Promise.reject(new NoEffectError('refused'))),
      { optional: true },
    );
  }, client);
  await assert.rejects(call(), { code: 'pending' });
  client.startWorker();
  await until(() => effects.length === 2);
  assert.deepEqual([await call(), effects], [null, [1, 'mail']]);
});

it('leaves an optional step to a person if a required one has followed it', async (t) => {
  const client = node.client();
  const book = t.mock.fn((_name: string) => Promise.reject(new NoEffectError('refused')));
  const call = define(async (steps) => {
    await steps.once('book', () => book('book'), { optional: true });
    await steps.once('cancel', () => 1);
    await steps.once('mail', () => (book.mock.callCount() > 1 ? undefined : book('mail')), { optional: true });
    return 'done';
  }, client);
  assert.equal(await call(), 'done');
  await until(async () => (await client.finishDue()) > 0);
  assert.deepEqual(
    book.mock.calls.flatMap((one) => one.arguments),
    ['book', 'mail'],
  );
});

it("logs a failed step's causes once, and names the fix for a wrapped refusal", async () => {
  const warnings: string[] = [];
  const client = node.client({ logger: { warn: (text) => warnings.push(text) } });
  const failing = (cause: Error) =>
    define((steps) => steps.once('charge', () => Promise.reject(new Error('outer', { cause }))), client);
  await assert.rejects(failing(new Error('middle: inner', { cause: new Error('inner') }))(), { code: 'pending' });
  assert.deepEqual(warnings.join().match(/outer|middle|inner/g), ['outer', 'middle', 'inner']);
  await assert.rejects(failing(new DeclinedError('card'))(), { code: 'pending', message: /DeclinedError/ });
});

it('asks for a retry if the store refuses to read the key', async (t) => {
  const log = t.mock.method(console, 'error', () => {});
  const refusal = { code: 'unauthenticated', detail: 'the token has expired', retryable: false, effect: 'none' };
  const client = node.client({ fetch: async () => Response.json(refusal, { status: 401 }) });
  const order = client.durable('unread', mustNotRun);
  for (const use of [() => order(null, ann()), () => order.start(null, ann()), () => order.result(ann())]) {
    const response = await new Hono()
      .onError((_, c) => c.text('', 500))
      .use(forHono)
      .post('/', async (c) => c.json((await use()) ?? null))
      .request('/', { method: 'POST' });
    assert.deepEqual([response.status, response.headers.get('x-should-retry')], [503, 'true']);
  }
  assert.equal(log.mock.callCount(), 3);
});

describe('a retry step without a claim', () => {
  it('has its event, and is sent only until a claim has recorded it', async () => {
    const [sent, runs] = [[] as number[], [] as string[]];
    const client = node.client({
      fetch: intercept((method, send, body) => {
        if (method === 'claim') sent.push(JSON.parse(body).reads?.length ?? 0);
        return send();
      }),
      onEvent: ({ kind, operation, result }) => kind === 'run' && operation === 'read' && runs.push(result),
    });
    const call = define(async (steps) => {
      await steps.retry('read', () => 1);
      await steps.once('order', () => 1);
      await steps.once('mail', () => 1);
      await steps.retry('read', timeOut, { id: 2 });
    }, client);
    await assert.rejects(call(), { code: 'pending', message: /`read`/ });
    assert.deepEqual({ sent, runs }, { sent: [0, 1, 0], runs: ['ran', 'failed'] });
  });

  it('needs a unique name, and may contain no step', async () => {
    await assert.rejects(
      define((steps) => steps.retry('a', () => 1).then(() => steps.retry('a', mustNotRun)))(),
      /two steps/,
    );
    await assert.rejects(define((steps) => steps.retry('a', () => steps.once('b', mustNotRun)))(), /inside the step/);
  });

  it('is replayed after a crash in the test kit, also with more beside it than one write takes', async () => {
    const kit = await startKit();
    let reads = 0;
    const call = define(async (steps) => {
      const isFirst = reads === 0;
      await Promise.all(Array.from({ length: 18 }, (_, id) => steps.retry('read', () => ++reads, { id })));
      if (isFirst) kit.crashAfterEffect();
      await steps.resend('charge', (_key) => 1, HOUR);
    }, kit.connect());
    await assert.rejects(call(), { code: 'pending' });
    await call();
    assert.equal(reads, 18);
  });
});

it('lets a second click wait for the first', async () => {
  const waiting = gate();
  const fetch = intercept(async (_, send, body) => {
    if (body.includes('wait_ms')) {
      waiting.open();
      await Promise.race(calls);
    }
    return send();
  });
  const call = define((steps) => steps.once('order', () => waiting.opened.then(() => 7)), node.client({ fetch }));
  const calls: Promise<unknown>[] = [call(), call()];
  assert.deepEqual(await Promise.all(calls), [7, 7]);
});

it('fails only code that uses a result that is not stored, even if it catches that', async (t) => {
  class User {
    password = 'secret';
  }
  Exclude()(User.prototype, 'password');
  const backup = t.mock.fn();
  for (const value of [new Response(), 'x'.repeat(2 << 20), new User()] as unknown[]) {
    assert.equal(await define((steps) => steps.once('charge', () => value).then(() => 1))(), 1);
    const call = define((steps) =>
      steps
        .once('charge', () => value)
        .then((charge) => Object(charge).id)
        .catch(() => steps.once('backup', backup)),
    );
    for (const _ of [1, 2])
      await assert.rejects(call(), { code: 'pending', message: /"charge".*not stored\. Return an id/ });
  }
  assert.equal(backup.mock.callCount(), 0);
  await assert.rejects(define(() => Number.NaN)(), { code: 'not_stored', message: /return an id or plain data/ });
});

it('sends a held completion alone if the store refuses its size, and keeps a refusal', async () => {
  await node.policy('small', 'outcome_bytes_max=1024');
  let runs = 0;
  const refuse = () => Promise.reject(new DeclinedError('x'.repeat(4096)));
  const call = define(async (steps) => {
    const code = await steps.once('small', refuse).catch((error) => error.code);
    return steps.resend('next', async (_key) => (runs++ ? code : timeOut()), HOUR);
  });
  await assert.rejects(call(), { code: 'pending' });
  assert.equal(await call(), 'declined');
});

it('waits for the other mails when one is declined', async () => {
  const [sent, returned] = [[] as number[], gate()];
  async function send(steps: Steps, id: number): Promise<void> {
    await steps.retry('address', () => (id ? returned.opened : undefined), { id });
    await steps.once('mail', async () => (id ? sent.push(id) : decline().finally(returned.open)), { id });
  }
  const call = define((steps) => Promise.all(Array.from({ length: 20 }, (_, id) => send(steps, id))));
  for (const _ of [1, 2]) await assert.rejects(call(), DECLINED);
  assert.equal(sent.length, 19);
});

it('survives a step without await, and records no success after its error', async () => {
  for (const effect of [decline, timeOut]) {
    for (const use of [() => {}, (step: Promise<unknown>) => void step.then(() => {})]) {
      const call = define((steps) => steps.once('order', () => 1).then(() => use(steps.once('charge', effect))));
      await assert.rejects(call(), { code: 'pending', message: effect === decline ? /"charge".*Await/ : /`charge`/ });
      if (effect === decline) await assert.rejects(call(), { code: 'pending', held: 'code' });
    }
  }
});

it('holds a call whose refusal is wrapped', async () => {
  const call = define((steps) => steps.once('order', () => 1).then(() => Promise.any([steps.once('charge', decline)])));
  await assert.rejects(call(), { code: 'pending', held: 'code' });
});

it('refuses a resend whose function cannot take the key', async () => {
  let sends = 0;
  const pay = (key?: string) => {
    sends++;
    return key?.length ?? 0;
  };
  const resend = (send: (key: string) => unknown) => define((steps) => steps.resend('charge', send, HOUR))();
  for (const send of [
    () => pay(),
    async () => pay(),
    function named() {
      return pay();
    },
  ]) {
    await assert.rejects(resend(send), { code: 'configuration', message: /"charge".*\(key\) =>/ });
  }
  assert.equal(sends, 0);
  const withRest = (...all: [string]) => pay(...all);
  const compiled = new Function('pay', 'return function () { return pay(arguments[0]); }')(pay);
  for (const send of [pay, (key = '') => pay(key), withRest, withRest.bind(null), compiled]) {
    assert.ok(Number(await resend(send)) > 0, String(send));
  }
});

it('finds a call under every name of its function', async () => {
  const [old, renamed, before, after] = [node.client(), node.client(), randomUUID(), randomUUID()];
  const wait = (steps: Steps) => steps.retry('paid', () => Promise.reject(new LaterError({ retryAfterMs: 3_600_000 })));
  const charge = (steps: Steps, waits: boolean) => steps.once('charge', () => 1).then(() => waits && wait(steps));
  const functions = {
    [after]: old.durable(before, charge),
    [before]: renamed.durable(after, charge, { formerly: [before] }),
  };
  for (const [operation, call] of Object.entries(functions)) {
    const [charged, waiting] = [ann(), ann()];
    await call(false, charged);
    await assert.rejects(call(true, waiting), { code: 'pending' });
    assert.equal((await renamed.status({ operation, ...charged })).state, 'completed');
    assert.equal((await renamed.cancel({ operation, ...charged })).state, 'completed');
    assert.equal(await renamed.wake({ operation, ...waiting }), 1);
  }
});

it('lets the function await a refusal later', async () => {
  const declined = gate();
  const call = define(async (steps) => {
    const charge = steps.once('charge', () => decline().finally(declined.open));
    await steps.once('order', () => declined.opened);
    await steps.once('mail', () => 1);
    try {
      return await charge;
    } catch {
      return 'unpaid';
    }
  });
  assert.equal(await call(), 'unpaid');
});

it('leaves an unanswered claim to a worker', async () => {
  await node.policy('unanswered', 'lease_ms_default=1000');
  const methods = new Set<string>();
  const fetch = intercept(async (method, send) => {
    methods.add(method);
    const response = await send();
    return method === 'claim' ? timeOut() : response;
  });
  const [client, worker] = [node.client({ fetch, timeoutMs: 2000 }), node.client()];
  const error = await client.durable('unanswered', mustNotRun)(null, ann()).catch(String);
  await client.flush();
  assert.deepEqual([...methods], ['claim']);
  assert.match(error, /Only a retry with the same key/);
  worker.durable('unanswered', () => 1);
  await until(async () => (await worker.finishDue()) === 1);
});

it('names the cause when JSON has changed or lost a result', async () => {
  const use = (value: unknown) => define(async (steps) => [...Object(await steps.once('read', () => value))])();
  await assert.rejects(use(new Map([[1, 2]])), /"read".*a Map/);
  await assert.rejects(use({ total: Number.NaN }), /"read".*it holds NaN/);
});

it('shares its keys with the route that it replaces', async () => {
  let runs = 0;
  const protect = idempotency(semel, { principal: () => 'ann', storeTimeoutMs: 60_000 });
  const app = express().post('/placeOrder/', protect, (req, res) => {
    runs++;
    res.sendStatus(req.get('idempotency-key') === 'open' ? 500 : 201);
  });
  const post = caller(await listen(createServer(app)));
  const route = (key: string) => result(post({ headers: { 'idempotency-key': key } }, '/placeOrder/'));
  const order = semel.durable('moved', (steps) => steps.once('order', () => ++runs), {
    formerly: ['POST /placeOrder/'],
  });
  assert.deepEqual([await route('"done"'), await route('open')], [201, 500]);
  for (const key of ['"done"', 'open'])
    await assert.rejects(order(null, { key, principal: 'ann' }), { code: 'conflict' });
  await order(null, { key: 'new', principal: 'ann' });
  assert.notEqual(await route('new'), 201);
  assert.equal(runs, 3);
});

it('has its errors answered by the adapters', async () => {
  const durable = semel.durable('answers', (steps, kind: string) =>
    steps.once('charge', kind === 'declined' ? decline : timeOut),
  );
  const handle = (kind: string) =>
    durable(kind === 'bug' ? Object(1n) : kind, { ...ann(), ...(kind === 'keyless' && { key: '' }) });
  const fastify = Fastify();
  await fastify.register(forFastify(semel, CALLERS));
  fastify.addContentTypeParser('application/x-www-form-urlencoded', async () => ({}));
  await fastify.post('/:kind', { config: { idempotency: false } }, (req) => handle(req.url.slice(1))).ready();
  const inExpress = express()
    .set('env', 'test')
    .post('/:kind', (req) => handle(req.params.kind))
    .use(answerErrors);
  const hono = new Hono()
    .onError((_, c) => c.text('', 500))
    .use(forHono)
    .post('/:kind', (c) => handle(c.req.param('kind')));
  for (const server of [createServer(inExpress), fastify.server, createAdaptorServer(hono) as Server]) {
    const url = await listen(server);
    const form = { method: 'POST', headers: { accept: 'text/html' }, body: new URLSearchParams({ item: 'tea' }) };
    assert.match(await (await fetch(`${url}/keyless`, form)).text(), /<p>key_missing/);
    const post = caller(url);
    const answers = ['declined', 'pending', 'keyless', 'bug'].map((kind) => result(post({}, `/${kind}`)));
    assert.deepEqual(await Promise.all(answers), ['declined', 'outcome_indeterminate', 'key_missing', 500]);
  }
});

describe('transactions', { skip: skipWithoutPostgres }, async () => {
  const { url, pool, drop } = await createSchema();
  after(drop);
  const receipts = new Receipts(semel, pool);
  await Promise.all([receipts.createTable(), pool.query('CREATE TABLE orders (id serial)')]);
  const insert = (tx: PoolClient) => tx.query('INSERT INTO orders DEFAULT VALUES');
  const takeOrders = async () => (await pool.query('DELETE FROM orders')).rowCount;
  const library: Database<PoolClient> = {
    dialect: 'postgres',
    async transaction(work) {
      const tx = await pool.connect();
      try {
        await tx.query('BEGIN');
        await work(tx);
        await tx.query('COMMIT');
      } finally {
        tx.release(true);
      }
    },
    execute: (tx, strings, values) =>
      tx.query(
        strings.reduce((sql, part, at) => `${sql}$${at}${part}`),
        values,
      ),
  };

  it('undo the writes of a refusal, and commit its receipt', async () => {
    for (const table of [receipts, new AnyReceipts(semel, library)]) {
      const call = define(async (steps) => {
        await steps.transaction('first', table, insert);
        await steps.transaction('second', table, (tx) => insert(tx).then(decline));
      });
      for (const _ of [1, 2]) await assert.rejects(call(), DECLINED);
      const { rowCount } = await pool.query('DELETE FROM semel_receipts WHERE outcome IS NOT NULL');
      assert.deepEqual([await takeOrders(), rowCount], [1, 2]);
    }
  });

  it('are read from their receipt after a crash', async () => {
    const kit = await startKit();
    const call = define((steps) => steps.transaction('order', receipts, (tx) => insert(tx).then(() => 7)), kit.client);
    kit.crashAfterEffect();
    await assert.rejects(call(), { code: 'pending' });
    assert.deepEqual([await call(), await takeOrders()], [7, 1]);
  });

  it('roll back a result whose class hides fields from a serializer', async () => {
    class User {
      password = 'secret';
    }
    Exclude()(User.prototype, 'password');
    const attempt = (value: unknown) =>
      define((steps) => steps.transaction('order', receipts, (tx) => insert(tx).then(() => value)).then(() => 1))();
    await assert.rejects(attempt({ users: [new User()] }), /returns a User, which would lose its @Exclude/);
    await attempt({ at: new Date(0), other: new (class Other {})() });
    assert.equal(await takeOrders(), 1);
  });

  it('refuse a write that would outlive a rollback, and a transaction that they cannot commit', async (t) => {
    const db = knex({ client: 'pg', connection: url });
    t.after(() => db.destroy());
    const inKnex = new KnexReceipts(semel, db);
    for (const [body, message] of [
      [(steps) => steps.transaction('order', receipts, () => insert(pool as never)), /would not commit/],
      [
        (steps) => steps.transaction('order', inKnex, async () => void (await db('orders').insert({}))),
        /would not commit/,
      ],
      [
        (steps) => db.transaction((trx) => steps.transaction('a', inKnex.transacting(trx) as never, mustNotRun)),
        /commits by itself/,
      ],
      [
        (steps) => steps.transaction('order', receipts, mustNotRun, { optional: true as never }),
        /transaction, so it cannot be optional/,
      ],
    ] as [(steps: Steps) => unknown, RegExp][]) {
      await assert.rejects(define(body)(), { code: 'configuration', message });
    }
    const ids = await define((steps) => steps.transaction('order', inKnex, (trx) => trx('orders').insert({}, 'id')))();
    assert.deepEqual([Object(ids).length, await takeOrders()], [1, 1]);
  });

  it('refuse a write through the pool after a refusal, also on the connection that they had', async () => {
    const ended = gate();
    const late: Promise<unknown>[] = [];
    const work = () => {
      late.push(ended.opened.then(() => pool.query('INSERT INTO orders DEFAULT VALUES')));
      return decline();
    };
    // The pool lends the connection that was returned last.
    await assert.rejects(define((steps) => steps.transaction('order', receipts, work))(), DECLINED);
    ended.open();
    const [error] = await Promise.all(late).catch((error) => [error]);
    assert.equal(await takeOrders(), 0);
    assert.match(String(error), /outlived/);
  });

  describe('of any library', () => {
    /** Like Drizzle's and Kysely's, it still sends statements when its connection is back in the pool. */
    class Tx {
      readonly #client: PoolClient;
      constructor(client: PoolClient) {
        this.#client = client;
      }
      get client() {
        return this.#client;
      }
      insert() {
        return insert(this.#client);
      }
      async savepoint(work: (tx: Tx) => Promise<unknown>) {
        await work(new Tx(this.#client));
      }
    }
    /** Its transactions are functions, as in postgres.js. */
    const callable = (client: PoolClient) => Object.assign(() => insert(client), { client });
    const tableOf = <T extends { client: PoolClient }>(wrap: (client: PoolClient) => T) =>
      new AnyReceipts<T>(semel, {
        dialect: 'postgres',
        async transaction(work) {
          const client = await pool.connect();
          await client.query('BEGIN');
          await work(wrap(client))
            .then(
              () => client.query('COMMIT'),
              (error) => client.query('ROLLBACK').then(() => Promise.reject(error)),
            )
            .finally(() => client.release());
        },
        execute: (tx, ...rest) => library.execute(tx.client, ...rest),
      });

    /** The first attempt fails while `write` is under way. */
    async function countOrders<T>(table: AnyReceipts<T>, write: (tx: T, pause: Promise<void>) => Promise<unknown>) {
      const writes: Promise<unknown>[] = [];
      const work = async (tx: T) => {
        writes.push(write(tx, sleep(200)));
        await Promise.all([writes.at(-1), writes.length === 1 && timeOut()]);
      };
      const call = define((steps) => steps.transaction('order', table, work));
      await assert.rejects(call(), /timeout/);
      await Promise.allSettled(writes);
      await call();
      return takeOrders();
    }

    const table = tableOf((client) => new Tx(client));

    it('are not written to after their rollback', async () => {
      assert.equal(await countOrders(table, (tx, pause) => pause.then(() => tx.insert())), 1);
      assert.equal(await countOrders(tableOf(callable), (tx, pause) => pause.then(() => tx())), 1);
    });

    it('never run again after they have sent ROLLBACK and written on', async () => {
      for (const end of [() => 1, timeOut, decline]) {
        const work = (tx: Tx) =>
          tx.client
            .query('ROLLBACK')
            .then(() => tx.insert())
            .then<unknown>(end);
        const call = define((steps) => steps.transaction('order', table, work));
        for (const _ of [1, 2, 3]) await assert.rejects(call(), { code: 'pending', held: 'code' });
        assert.equal(await takeOrders(), 1);
      }
    });

    it('roll back only when a savepoint has ended', async () => {
      const write = (tx: Tx, pause: Promise<void>) => tx.savepoint((inner) => pause.then(() => inner.insert()));
      assert.equal(await countOrders(table, write), 1);
    });
  });

  it('refuse a call of a durable function', async () => {
    await assert.rejects(
      define((steps) => steps.transaction('outer', receipts, define(mustNotRun)))(),
      /outside the transaction/,
    );
  });

  it('notice a library that works outside its transaction, or misses a rollback', async () => {
    const attempt = (faults: Partial<typeof library>) =>
      define((steps) => steps.transaction('order', new AnyReceipts(semel, { ...library, ...faults }), insert))();
    await assert.rejects(
      attempt({ execute: (_, ...rest) => library.execute(pool as never, ...rest) }),
      /transaction blocks/,
    );
    const spoil = (tx: PoolClient) => tx.query('SELECT 1/0').then(mustNotRun, () => {});
    await assert.rejects(
      attempt({ transaction: (work) => library.transaction((tx) => work(tx).then(() => spoil(tx))) }),
      { code: 'rolled_back' },
    );
    assert.equal(await takeOrders(), 0);
  });

  const introductions: Record<string, (client: Semel) => unknown> = {
    'that has run their step': (client) => define((steps) => steps.transaction('order', receipts, () => 1), client)(),
    'that never runs a step'(client) {
      const own = new Receipts(client, pool);
      return define((steps) => steps.transaction('order', own, mustNotRun), client);
    },
  };
  for (const [which, introduce] of Object.entries(introductions)) {
    it(`have their old receipts deleted by a worker ${which}`, async (t) => {
      const client = node.client();
      t.after(() => client.close());
      await introduce(client);
      const id = ['a'.repeat(64)];
      await pool.query("INSERT INTO semel_receipts (id, fence, touched_at) VALUES ($1, 1, '2001-01-01')", id);
      const count = async () => Number((await pool.query('SELECT FROM semel_receipts')).rowCount);
      const [before, { now }] = [await count(), Date];
      client.startWorker();
      t.mock.method(Date, 'now', () => now() + 60_000);
      await until(async () => (await count()) === before - 1);
    });
  }
});
