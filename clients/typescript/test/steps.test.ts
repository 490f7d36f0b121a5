// Steps in routes and with databases. conformance/clients has the rules that every SDK shares.
import assert from 'node:assert/strict';
import { createServer, type Server } from 'node:http';
import { after, beforeEach, describe, it } from 'node:test';
import { createAdaptorServer } from '@hono/node-server';
import { Exclude } from 'class-transformer';
import express from 'express';
import Fastify from 'fastify';
import { Hono } from 'hono';
import knex from 'knex';
import { consume, DeclinedError, httpAnswer, NoEffectError, Outcome, type Steps, stepsOf } from 'semel';
import { idempotency as forExpress, type IdempotencyOptions } from 'semel/express';
import { idempotency as forFastify } from 'semel/fastify';
import { idempotency as forHono } from 'semel/hono';
import { Receipts as KnexReceipts } from 'semel/knex';
import { Receipts } from 'semel/pg';
import { dropping, fresh, gate, intercept, mustNotRun, timeOut } from './faults.js';
import { caller, JSON_TYPE, result } from './http.js';
import { createSchema, skipWithoutPostgres } from './postgres.js';
import { listen, startKit, startNode, until } from './server.js';

type Handler = (steps: Steps) => Promise<object>;
type Options = Omit<IdempotencyOptions, 'principal' | 'tenant'>;

const kit = await startKit();
const semel = kit.connect();
const request = () => ({ ...fresh(), steps: true });
const as = (user = 'ann', headers = {}) => ({
  headers: { ...JSON_TYPE, 'x-user': user, ...headers },
  body: '{"tea":1}',
});
const slowStore = { storeTimeoutMs: 60_000 };
const statusOf = (error: unknown): number => Object(error).answer ?? 500;

/** Serves a handler with steps on `/orders`. */
const frameworks = {
  Express(handler: Handler, options: Options = {}, client = semel) {
    const protect = forExpress(client, {
      ...slowStore,
      steps: true,
      principal: (req) => req.get('x-user'),
      ...options,
    });
    const respond: express.ErrorRequestHandler = (error, _req, res, _next) => void res.sendStatus(statusOf(error));
    const app = express().post('/orders', protect, async (req, res) => void res.json(await handler(stepsOf(req))));
    return listen(createServer(app.use(respond)));
  },
  async Fastify(handler: Handler) {
    const app = Fastify().setErrorHandler((error, _, reply) => reply.code(statusOf(error)).send());
    const principal = ({ headers }: { headers: Record<string, unknown> }) => String(headers['x-user']);
    await app.register(forFastify(semel, { ...slowStore, principal, onFailure: 'hold' }));
    await app.post('/orders', { config: { idempotency: { steps: true } } }, (req) => handler(stepsOf(req))).ready();
    return listen(app.server);
  },
  Hono(handler: Handler) {
    const app = new Hono().onError((error) => new Response(null, { status: statusOf(error) }));
    const protect = forHono(semel, { ...slowStore, steps: true, principal: (c) => c.req.header('x-user') });
    app.post('/orders', protect, async (c) => c.json(await handler(stepsOf(c))));
    return listen(createAdaptorServer(app) as Server);
  },
};

describe('a checkout', { skip: skipWithoutPostgres }, async () => {
  const { url, pool, drop } = await createSchema();
  const db = knex({ client: 'pg', connection: url });
  after(() => db.destroy().then(drop));
  const receipts = new Receipts(semel, pool);
  await Promise.all([receipts.createTable(), pool.query('CREATE TABLE orders (id serial)')]);
  const INSERT = 'INSERT INTO orders DEFAULT VALUES RETURNING id';
  const faults = new Map<string, Error>();
  const charges = new Set<string>();
  const mails: number[] = [];
  const effects = async () => [(await pool.query('SELECT FROM orders')).rowCount, charges.size, mails.length];
  const answer = (status: number) => Object.assign(new Error('refused'), { answer: status, expose: true });

  async function reset(): Promise<void> {
    kit.reset();
    charges.clear();
    mails.length = 0;
    await pool.query('TRUNCATE orders RESTART IDENTITY');
  }
  beforeEach(reset);

  function at<T>(point: string, value?: T): T {
    const error = faults.get(point);
    if (faults.delete(point)) throw error;
    return value as T;
  }

  async function checkout(steps: Steps) {
    at('start');
    const order = await steps.transaction('order', receipts, async (tx) =>
      at('in order', Number((await tx.query(INSERT)).rows[0].id)),
    );
    at('after order');
    await steps.resend('charge', (key) => at('in charge', charges.add(key).size), { withinSeconds: 3600 });
    at('after charge');
    await steps.once('mail', () => at('in mail', mails.push(order)), { optional: true });
    return at('after mail', { order });
  }

  for (const [name, serve] of Object.entries(frameworks)) {
    it(`finishes in ${name} after a failure at any point`, async () => {
      const origin = await serve(checkout);
      const points = ['start', 'in order', 'after order', 'in charge', 'after charge', 'in mail', 'after mail'];
      for (const [index, point] of points.entries()) {
        // Without steps, a 429 frees the key.
        for (const status of name === 'Express' ? [500, 429] : [index % 2 ? 500 : 429]) {
          await reset();
          const post = caller(origin);
          faults.set(point, status === 429 ? answer(429) : new Error(point));
          assert.equal(await result(post(as())), point === 'in mail' ? 200 : status, point);
          assert.deepEqual([await (await post(as())).json(), await effects()], [{ order: mails[0] }, [1, 1, 1]], point);
        }
      }
    });
  }

  it('does not deny the other effects in the answer to an error of a step', async () => {
    const { value } = await (await startNode()).client().run(request(), async ({ steps }) => {
      await steps.once('charge', () => 1);
      const error = await steps.once('ship', () => Promise.reject(new NoEffectError('refused'))).catch((it) => it);
      await steps.once('ship', () => 2);
      return httpAnswer(error).headers['semel-effect'];
    });
    assert.equal(value, 'unknown');
  });

  it('sends a completion with the next claim, or alone if none follows', async () => {
    const sent: string[] = [];
    const fetch = intercept((method, send, body) => {
      if (method !== 'renew') sent.push(method === 'calls' ? String(body.match(/^\w+/gm)) : method);
      return send();
    });
    const client = (await startNode()).client({ fetch, shareRequests: true });
    await client.run(request(), async ({ steps }) => {
      await steps.transaction('order', new Receipts(client, pool), () => 1);
      await steps.resend('charge', () => 2, { withinSeconds: 3600 });
      await steps.resend('ship', () => 3, { withinSeconds: 3600 });
      await until(() => sent.at(-1) === 'complete');
    });
    assert.equal(sent.join(' '), 'claim claim complete,claim complete,claim complete complete');
  });

  it('reads a step from its receipt after a crash', async () => {
    const params = request();
    const run = () => semel.run(params, ({ steps }) => checkout(steps));
    kit.crashAfterEffect();
    await assert.rejects(run(), { code: 'unrecorded' });
    assert.deepEqual([(await run()).value, await effects()], [{ order: 1 }, [1, 1, 1]]);
  });

  it('gives no early answer for a committed receipt', async () => {
    const offline = kit.connect({ fetch: dropping('complete'), reportTimeoutMs: 50 });
    const late = new Receipts(offline, pool);
    const ending = semel.run(request(), ({ steps }) => steps.transaction('order', late, () => 1).then(mustNotRun));
    await assert.rejects(ending, { code: 'unrecorded' });
    const order: Handler = (steps) => steps.transaction('order', receipts, () => ({}));
    const post = caller(await frameworks.Express(order, {}, offline));
    const response = await post(as());
    assert.deepEqual([response.status, response.headers.get('semel-effect')], [503, 'unknown']);
    await offline.close();
  });

  it('records no refusal that skips an earlier step', async () => {
    const post = caller(
      await frameworks.Express(async (steps) => ((await effects())[0] ? Promise.reject(answer(400)) : checkout(steps))),
    );
    faults.set('after order', new Error('failed'));
    assert.equal(await result(post(as())), 500);
    for (const _ of [1, 2]) assert.match(await (await post(as())).text(), /"status":503.*not finished all its steps/);
  });

  it('records a refusal from a transaction that was cut short before', async () => {
    const post = caller(await frameworks.Express(checkout));
    kit.crashAfterEffect();
    assert.equal(await result(post(as())), 500);
    // As if the process had died before its commit.
    await pool.query('TRUNCATE orders, semel_receipts');
    faults.set('in order', answer(410));
    assert.deepEqual([await result(post(as())), await result(post(as()))], [410, 'replayed']);
    assert.deepEqual(await effects(), [0, 0, 0]);
    assert.equal((await pool.query('SELECT FROM semel_receipts WHERE outcome IS NULL AND fence > 0')).rowCount, 1);
  });

  it('needs a key and a principal, and counts the account', async () => {
    const origin = await frameworks.Express(checkout);
    const post = caller(origin);
    assert.equal(await result(fetch(`${origin}/orders`, { method: 'POST', ...as() })), 'key_missing');
    assert.equal((await post(as(''))).status, 401);
    const answers = [];
    for (const account of 'aba') answers.push(await result(post(as('ann', { 'stripe-account': account }))));
    assert.deepEqual(
      [answers, await effects()],
      [
        [200, 'key_reused', 'replayed'],
        [1, 1, 1],
      ],
    );
  });

  it('runs no key again when a route without a principal moves to steps', async () => {
    const before = express().use(forExpress(semel, slowStore), (_req, res) => void res.json(mails.push(0)));
    const origins = [await listen(createServer(before)), await frameworks.Express(checkout)];
    for (const order of [origins, origins.toReversed()]) {
      await reset();
      for (const origin of order) await result(caller(origin)(as('ann', { 'idempotency-key': 'k' })));
      assert.equal(mails.length, 1);
    }
  });

  it('is finished by the same function once it is abandoned', async () => {
    const post = caller(await frameworks.Express(checkout, { keepRequest: true }));
    faults.set('after order', new Error('failed'));
    await result(post(as()));
    assert.equal(await semel.finish('POST /orders', mustNotRun), 0);
    const finished = await semel.finish(
      'POST /orders',
      async (left, steps) => Outcome.json([left.principal, left.json(), await checkout(steps)], { status: 201 }),
      { olderThanSeconds: 0 },
    );
    const response = await post(as());
    assert.deepEqual([finished, response.status, await effects()], [1, 201, [1, 1, 1]]);
    assert.deepEqual(await response.json(), ['ann', { tea: 1 }, { order: 1 }]);
  });

  it('is redelivered until its steps have finished', async () => {
    const [params, actions] = [{ ...request(), tenant: 'acme' }, [] as string[]];
    faults.set('after charge', new Error('failed'));
    for (const _ of [1, 2, 3]) actions.push((await consume(semel, params, ({ steps }) => checkout(steps))).action);
    assert.deepEqual(
      [actions, await effects()],
      [
        ['retry', 'ack', 'ack'],
        [1, 1, 1],
      ],
    );
  });

  it('rolls back a result whose class hides fields from a serializer', async () => {
    class User {
      password = 'secret';
    }
    Exclude()(User.prototype, 'password');
    const attempt = (result: unknown) =>
      semel.run(request(), ({ steps }) =>
        steps.transaction('order', receipts, (tx) => tx.query(INSERT).then(() => result)),
      );
    await assert.rejects(attempt({ users: [new User()] }), /returns a User, which would lose its @Exclude/);
    await attempt({ at: new Date(0), other: new (class Other {})() });
    assert.deepEqual(await effects(), [1, 0, 0]);
  });

  it('refuses a write that would outlive a rollback, and a transaction that it cannot commit', async () => {
    const inKnex = new KnexReceipts(semel, db);
    const attempt = (handler: (steps: Steps) => unknown) => semel.run(request(), ({ steps }) => handler(steps));
    for (const [handler, message] of [
      [(steps) => steps.transaction('order', receipts, () => pool.query(INSERT).then(() => 1)), /would not commit/],
      [(steps) => steps.transaction('order', inKnex, async () => void (await db.raw(INSERT))), /would not commit/],
      [
        (steps) => db.transaction((trx) => steps.transaction('a', inKnex.transacting(trx) as never, mustNotRun)),
        /by itself/,
      ],
      [(steps) => steps.transaction('order', receipts, mustNotRun, { optional: true as never }), /cannot be optional/],
    ] as [(steps: Steps) => unknown, RegExp][]) {
      await assert.rejects(attempt(handler), { code: 'configuration', message });
    }
    const { value } = await attempt((steps) =>
      steps.transaction('order', inKnex, (trx) => trx('orders').insert({}, 'id')),
    );
    assert.deepEqual([Object(value).length, await effects()], [1, [1, 0, 0]]);
  });
});

it('names a held step in the response', async () => {
  const post = caller(await frameworks.Express((steps) => steps.once('ship', timeOut)));
  assert.equal(await result(post(as())), 500);
  assert.match(await (await post(as())).text(), /"status":409.*its step `ship`/);
});

it('runs steps side by side, with typed results', async () => {
  const [params, second, sent] = [request(), gate(), [] as number[]];
  async function mail(id: number) {
    if (id === 1) await second.opened;
    else second.open();
    return { sent: sent.push(id) > 0, at: new Date(0) };
  }
  const send = (steps: Steps): Promise<{ sent: boolean; at: string }[]> =>
    Promise.all([1, 2].map((id) => steps.once('mail', () => mail(id), { id })));
  await assert.rejects(
    semel.run(params, ({ steps }) => send(steps).then(timeOut)),
    /timeout/,
  );
  const { value } = await semel.run(params, ({ steps }) => send(steps));
  assert.deepEqual([value[1], sent], [{ sent: true, at: '1970-01-01T00:00:00.000Z' }, [2, 1]]);
});

it('lets no outcome overtake a step that was not awaited', async () => {
  const [params, ended, calls] = [request(), gate(), [] as string[]];
  const fetch = intercept((method, send) => {
    calls.push(`>${method}`);
    return send().finally(() => calls.push(method));
  });
  const client = kit.connect({ fetch });
  let step: Promise<unknown> | undefined;
  const run = client.run(params, ({ steps }) => {
    step = steps.once('mail', () => ended.opened);
  });
  await assert.rejects(run, { code: 'indeterminate', mayRunAgain: true });
  assert.deepEqual(calls.filter((call) => !call.endsWith('renew')).slice(2, 5), ['>claim', 'claim', '>complete']);
  ended.open();
  await step;
});

it('gives steps only to the listed paths of an application', async () => {
  const options = { ...slowStore, principal: 'anonymous', steps: ['/carts/:id/pay'] } as const;
  const once = (steps: Steps) => steps.once('mail', () => 7);
  const inExpress = (given: Options) =>
    createServer(
      express()
        .use(forExpress(semel, { ...options, ...given }), async (req, res) => res.json(await once(stepsOf(req))))
        .use(((error, _req, res, _next) => void res.status(500).send(error.message)) as express.ErrorRequestHandler),
    );
  const inHono = (given: Options) =>
    createAdaptorServer(
      new Hono()
        .onError((error, c) => c.text(error.message, 500))
        .use(forHono(semel, { ...options, ...given }), async (c) => c.json(await once(stepsOf(c)))),
    ) as Server;
  for (const create of [inExpress, inHono]) {
    const text = async (origin: string, path: string) => (await caller(origin)({}, path)).text();
    const origin = await listen(create({}));
    assert.equal(await text(origin, '/Carts/7/pay/'), '7');
    for (const path of ['/carts/7', '/carts/7/pay/later']) assert.match(await text(origin, path), /has no steps/);
    assert.match(await text(await listen(create({ steps: true })), '/orders'), /list the paths/);
    assert.throws(() => create({ steps: ['/carts/*'] }), /is not a path/);
  }
  assert.throws(() => forFastify(semel, { principal: 'anonymous', steps: true }), /on each route/);
});

it('refuses bad arguments before any effect', async () => {
  await assert.rejects(semel.run({ ...request(), onFailure: 'retry' }, mustNotRun), /does not apply with steps/);
  await assert.rejects(
    semel.run(fresh(), ({ steps }) => steps),
    /has no steps/,
  );
  await semel.run(request(), async ({ steps }) => {
    await assert.rejects(steps.resend('charge', mustNotRun, undefined as never), /needs withinSeconds/);
    await assert.rejects(steps.once('mail', Promise.resolve() as never), /not a promise/);
  });
});

it('refuses a result that cannot be stored by its type, and in the test kit', async () => {
  const handlers: ((steps: Steps) => Promise<unknown>)[] = [
    // @ts-expect-error A response cannot be stored.
    (steps) => steps.once('mail', async () => new Response('sent')),
    // @ts-expect-error Nor can an error, such as that of a declined card.
    (steps) => steps.once('mail', async (): Promise<number | RangeError> => new RangeError('declined')),
    (steps) => steps.once('mail', () => Number.NaN, { optional: true }),
    (steps) => steps.once('mail', () => 'x'.repeat(3 << 20)),
  ];
  for (const handler of handlers) {
    await assert.rejects(
      semel.run(request(), ({ steps }) => handler(steps)),
      /cannot be stored/,
    );
  }
});

const decline = (): Promise<never> => Promise.reject(new DeclinedError('card'));
const noEffect = (): Promise<never> => Promise.reject(new NoEffectError('refused'));
const httpError = (status: number) =>
  Promise.reject(Object.assign(new Error('no'), { answer: status, status, expose: true }));
const NOW = { olderThanSeconds: 0 };

for (const [name, serve] of Object.entries(frameworks)) {
  it(`records an uncaught refusal in ${name}, and marks a 403 after an effect`, async () => {
    const post = caller(await serve((steps) => steps.once('charge', decline)));
    assert.equal(await result(post(as())), 'declined');
    const replay = await post(as());
    assert.deepEqual([replay.headers.has('idempotent-replayed'), Object(await replay.json()).data], [true, 'card']);
    for (const [kind, effect] of [
      ['once', 'unknown'],
      ['retry', null],
    ] as const) {
      const response = await caller(await serve((steps) => steps[kind]('a', () => 1).then(() => httpError(403))))(as());
      assert.deepEqual([response.status, response.headers.get('semel-effect')], [403, effect]);
    }
  });
}

it('acknowledges a declined message, and reports that it is partly done', async () => {
  const [params, runs] = [request(), [] as string[]];
  const client = kit.connect({ onEvent: ({ kind, result }) => void (kind === 'run' && runs.push(result)) });
  const handler = ({ steps }: { steps: Steps }) =>
    steps
      .once('pay', () => 1)
      .then(() => steps.once('book', noEffect))
      .catch(decline);
  for (const duplicate of [false, true])
    assert.deepEqual(await consume(client, params, handler), { action: 'ack', duplicate });
  assert.deepEqual([runs.at(-2), (await semel.records.get(params))?.labels], ['partial', { failed_step: 'book' }]);
});

it('runs no step that the handler has gone past', async (t) => {
  const [params, first] = [request(), t.mock.fn(noEffect)];
  const run = () => semel.run(params, ({ steps }) => steps.once('a', first).catch(() => steps.once('b', () => 2)));
  await assert.rejects(run(), { code: 'indeterminate' });
  assert.deepEqual([(await run()).value, first.mock.callCount()], [2, 1]);
});

it('starts no fallback while the store does not know of the failure', async (t) => {
  const [client, fallback] = [kit.connect({ fetch: dropping('release'), reportTimeoutMs: 50 }), t.mock.fn()];
  await assert.rejects(
    client.run(request(), ({ steps }) => steps.once('a', noEffect).catch(() => steps.once('b', fallback))),
  );
  assert.equal(fallback.mock.callCount(), 0);
  await client.close();
});

it('goes on after a result that was not stored, unless it is used', async () => {
  const [client, params] = [(await startNode()).client(), request()];
  const run = (next: (value: unknown) => unknown) =>
    client.run(params, ({ steps }) => steps.once('mail', (): unknown => new Response()).then(next));
  await assert.rejects(run(timeOut), /timeout/);
  await assert.rejects(
    run((response) => Object(response).ok),
    /was not stored/,
  );
  assert.match(String((await client.records.get(params))?.reason), /the step "mail"/);
  assert.equal((await run(() => 1)).value, 1);
});

it('finishes a route as it is spelled, with its serializer or its refusal', async () => {
  const app = Fastify();
  await app.register(forFastify(semel, { ...slowStore, principal: () => 'ann', keepRequest: true }));
  const schema = { response: { 201: { type: 'object', properties: { id: { type: 'number' } } } } };
  const order = (steps: Steps) => steps.once('order', () => ({ id: 1, cost: 'secret' }));
  await app
    .post('/placeOrder/', { schema, config: { idempotency: { steps: true } } }, (req) =>
      order(stepsOf(req)).then(timeOut),
    )
    .ready();
  const origin = await listen(app.server);
  for (const [end, status, body] of [
    [undefined, 201, /^{"id":1}$/],
    [decline, 422, /card/],
    [() => httpError(402), 402, /no/],
  ] as const) {
    const post = caller(origin);
    assert.equal(await result(post(as(), '/placeOrder/')), 500);
    assert.equal(await semel.finish('POST /placeOrder/', (_, steps) => order(steps).then(end), NOW), 1);
    const replay = await post(as(), '/placeOrder/');
    assert.equal(replay.status, status);
    assert.match(await replay.text(), body);
  }
});

it('tries a call once in a pass and later with backoff, and takes no principal from its request', async (t) => {
  const params = { ...request(), operation: 'left', request: { principal: 'admin' }, keepRequest: true };
  await assert.rejects(semel.run(params, ({ steps }) => steps.once('order', () => 1).then(timeOut)));
  const seen: unknown[] = [];
  const pass = (olderThanSeconds: number) =>
    semel.finish(
      'left',
      (left, steps) =>
        steps
          .once('order', mustNotRun)
          .then(() => seen.push(left.principal))
          .then(timeOut),
      { olderThanSeconds },
    );
  await pass(0);
  const since = Date.parse(String((await semel.records.get(params))?.since));
  const filter = { operation: 'left', state: 'indeterminate' as const, older_than_ms: 1000 };
  await until(async () => (await semel.records.list(filter).next()).value);
  t.mock.method(Date, 'now', () => since + 1500);
  await pass(1);
  assert.deepEqual(seen, [undefined]);
});
