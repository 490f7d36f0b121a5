// What a durable function promises in its process: stored input, order, waits, context, workers and shutdown.
import assert from 'node:assert/strict';
import { AsyncLocalStorage } from 'node:async_hooks';
import { randomUUID } from 'node:crypto';
import { createRequire } from 'node:module';
import { after, describe, it } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { isDeepStrictEqual } from 'node:util';
import * as fc from 'fast-check';
import knex, { type Knex } from 'knex';
import { DeclinedError, grpcStatus, httpAnswer, LaterError, NoEffectError, type Semel, type Steps } from 'semel';
import { Receipts as KnexReceipts } from 'semel/knex';
import { SemelModule } from 'semel/nestjs';
import { Receipts } from 'semel/pg';
import { type DueCall, SLOTS, Slots } from '../src/durable/slots.js';
import { durableCall, gate, intercept, mustNotRun, timeOut } from './faults.js';
import { createSchema, skipWithoutPostgres } from './postgres.js';
import { logger, startKit, startNode, until } from './server.js';

const node = await startNode();
const semel = node.client();
const otherCopy: typeof import('semel') = createRequire(import.meta.url)('semel');
const ann = () => ({ key: randomUUID(), principal: 'ann' });
const HOUR = { withinSeconds: 3600 };
const PENDING = { code: 'pending', accepted: true };
const decline = (): Promise<never> => Promise.reject(new DeclinedError('card'));
const later = (data?: unknown): Promise<never> => Promise.reject(new LaterError({ retryAfterMs: 3_600_000, data }));

const define = (body: (steps: Steps) => unknown, client = semel) => durableCall(client, body);

/** A step that ends the first attempt, as a crash would. */
function interruption(): (steps: Steps) => Promise<unknown> {
  let count = 0;
  return (steps) => steps.resend('interruption', (_key) => count++ || timeOut(), HOUR);
}

describe('every attempt', () => {
  it('gets the members of the input in their first order', () =>
    fc.assert(
      fc.asyncProperty(fc.shuffledSubarray([...'abcde'], { minLength: 2 }), async (names) => {
        const [interrupt, call] = [interruption(), ann()];
        const pay = semel.durable(randomUUID(), (steps, input: object) =>
          interrupt(steps).then(() => Object.keys(input)),
        );
        const input = (order: string[]) => Object.fromEntries(order.map((name) => [name, 1]));
        await assert.rejects(pay(input(names), call), PENDING);
        assert.deepEqual(await pay(input([...names].reverse()), call), names);
      }),
      { numRuns: 4 },
    ));

  it('gets the results of steps side by side in their first order', () =>
    fc.assert(
      fc.asyncProperty(fc.shuffledSubarray([0, 1, 2, 3], { minLength: 4 }), async (order) => {
        const [interrupt, turns] = [interruption(), Array.from({ length: 5 }, gate)];
        turns[0]?.open();
        const call = define(async (steps) => {
          const seen: number[] = [];
          const quote = (id: number) => steps.retry('quote', () => turns[order.indexOf(id)]?.opened, { id });
          await Promise.all([0, 1, 2, 3].map((id) => quote(id).then(() => turns[seen.push(id)]?.open())));
          return interrupt(steps).then(() => seen);
        });
        await assert.rejects(call(), PENDING);
        assert.deepEqual(await call(), order);
      }),
      { numRuns: 4 },
    ));

  it('gets the read that an effect has awaited inside its step', async () => {
    const [providers, used] = [['a', 'b'], [] as unknown[]];
    const call = define((steps) => {
      const provider = steps.retry('provider', () => sleep(5, providers.shift()));
      return steps.resend('charge', async (_key) => used.push(await provider) > 1 || timeOut(), HOUR);
    });
    await assert.rejects(call(), PENDING);
    await call();
    assert.deepEqual(used, ['a', 'a']);
  });

  it("gets the first caller's context, and a worker's gets nothing else", async () => {
    const [tenant, secret, kit] = [new AsyncLocalStorage<string>(), new AsyncLocalStorage<string>(), await startKit()];
    const [seen, interrupt] = [[] as unknown[], interruption()];
    const body = (steps: Steps) => seen.push([tenant.getStore(), secret.getStore()]) && interrupt(steps);
    const client = kit.connect({
      context: { capture: () => tenant.getStore(), restore: (id: string, run) => tenant.run(id, run) },
    });
    const order = client.durable('order', body);
    await assert.rejects(
      secret.run('caller', () => tenant.run('acme', order, null, ann())),
      PENDING,
    );
    await assert.rejects(tenant.run('x'.repeat(9000), order, null, ann()), /Capture only ids/);
    await kit.makeDue();
    kit.client.durable('order', mustNotRun);
    assert.equal(await kit.client.finishDue(), 0);
    assert.equal(await secret.run('job', () => tenant.run('other', () => client.finishDue())), 1);
    assert.deepEqual(seen, [
      ['acme', 'caller'],
      ['acme', undefined],
    ]);
  });
});

it('refunds only after the steps beside a refusal have ended', async () => {
  const ways = [
    (_: Steps, ship: (id: number) => Promise<unknown>) => Promise.all([0, 1, 2].map(ship)),
    (steps: Steps, ship: (id: number) => Promise<unknown>) => steps.map([0, 1, 2], ship, { limit: 2 }),
  ];
  for (const [together, declined] of ways.flatMap((way) => [0, 1, 2].map((id) => [way, id] as const))) {
    const effects: string[] = [];
    await define((steps) => {
      const book = (id: number) => (id === declined ? decline() : sleep(30).then(() => effects.push('parcel')));
      const refund = () => steps.once('refund', () => effects.push('refund'));
      return together(steps, (id) => steps.once('ship', () => book(id), { id })).catch(refund);
    })();
    assert.deepEqual(effects, ['parcel', 'parcel', 'refund']);
  }
});

it('maps in the order of the items and within the limit', async () => {
  let [running, most] = [0, 0];
  async function ship(steps: Steps, id: number): Promise<number> {
    most = Math.max(most, ++running);
    return steps.once('ship', () => sleep(20 - 5 * id, id), { id }).finally(() => running--);
  }
  const body = (steps: Steps) => steps.map(new Set([0, 1, 2, 3]), (id) => ship(steps, id), { limit: 2 });
  assert.deepEqual([await define(body)(), most], [[0, 1, 2, 3], 2]);
});

it('finishes a call around a payment that times out once, also from another copy of the package', async () => {
  for (const inner of [semel, new otherCopy.Semel({ endpoint: node.endpoint, logger })]) {
    const [pay, call, operation] = [define(interruption(), inner), ann(), randomUUID()];
    const checkout = semel.durable(operation, (steps) => pay().then(() => steps.once('ship', () => 'parcel')));
    await assert.rejects(checkout(null, call), PENDING);
    assert.notEqual((await semel.cancel({ operation, ...call })).state, 'cancelled');
    assert.equal(await checkout(null, call), 'parcel');
  }
});

it('takes no call for a step that background work makes after its own step has ended', async () => {
  const [interrupt, ended, audit] = [interruption(), gate(), define(() => 1)];
  let audited: Promise<unknown> | undefined;
  const call = define(async (steps) => {
    await steps.once('order', () => {
      audited = ended.opened.then(audit);
    });
    ended.open();
    await audited;
    await interrupt(steps);
    return steps.once('ship', () => 'parcel');
  });
  await assert.rejects(call(), PENDING);
  assert.equal(await call(), 'parcel');
});

it('links an inner call once, and none that an optional step makes', async () => {
  const links: unknown[] = [];
  const fetch = intercept((method, send, body) => {
    const { record, step_of } = JSON.parse(body);
    if (method === 'claim' && record.operation === 'semel.call') links.push(step_of.link.call.operation);
    return send();
  });
  const inner = (name: string) => semel.durable(name, () => 1).bind(null, null, ann());
  const [twice, required, optional] = [inner('twice'), inner('required'), inner('optional')];
  await define(async (steps) => {
    await twice().then(twice);
    await steps.once('pay', required);
    await steps.once('mail', optional, { optional: true });
  }, node.client({ fetch }))();
  assert.deepEqual(links, ['twice', 'required']);
});

it('renews a lease before it starts anything, if the machine has slept since the claim', async (t) => {
  let [sleptMs, sleepsIn, events] = [0, '', [] as string[]];
  const { now } = Date;
  t.mock.method(Date, 'now', () => now() + sleptMs);
  const fetch = intercept(async (method, send, body) => {
    const response = await send();
    const { operation } = JSON.parse(body).record;
    if (method === 'renew') events.push(`renew ${operation}`);
    else if (`${method} ${operation}` === sleepsIn) sleptMs += 3_600_000;
    return response;
  });
  const client = node.client({ fetch });
  const durable = client.durable('sleeper', (steps) => steps.once('ship', () => events.push('effect')));
  const run = () => client.run({ ...ann(), operation: 'plain', request: null }, () => events.push('effect'));
  const call = () => durable(null, ann());
  for (const [request, work] of [
    ['claim sleeper', call],
    ['claim ship', call],
    ['begin plain', run],
  ] as const) {
    [sleepsIn, events] = [request, []];
    await work();
    assert.ok(
      events.slice(0, events.indexOf('effect')).includes(request.replace(/\w+/, 'renew')),
      `${request}: ${events}`,
    );
  }
});

it('ends the attempt if a step that was refused inside another is called again outside it', async () => {
  const call = define(async (steps) => {
    await steps.retry('outer', () => steps.once('inner', mustNotRun)).catch(() => {});
    await steps.once('inner', mustNotRun);
  });
  await assert.rejects(call(), /inside the step/);
});

describe('an outcome that arrives later', () => {
  it('is shown to the caller, and ends with a wake', async (t) => {
    const [client, call, data] = [node.client(), ann(), { redirect: '/3ds' }];
    t.after(() => client.close());
    let isPaid = false;
    const checkout = client.durable('waits', async (steps) => {
      steps.label('payment', await steps.once('charge', () => 7));
      return steps.retry('paid', async () => isPaid || later(data));
    });
    assert.equal(httpAnswer(await checkout.result(call).then(mustNotRun, (error) => error)).status, 404);
    await checkout.start(null, call);
    client.startWorker();
    const ask = () => client.status({ operation: 'waits', ...call });
    // A new label makes the call look once more, which may happen between the two questions.
    const { status, pending } = await until(async () => {
      const status = await ask();
      const pending = await checkout.result(call).then(mustNotRun, (error) => error);
      const isUnchanged = status.activity === 'waiting' && isDeepStrictEqual(await ask(), status);
      return isUnchanged ? { status, pending } : undefined;
    });
    assert.deepEqual([Object(status).data, Object(status).steps[0]], [data, { name: 'charge', state: 'completed' }]);
    assert.deepEqual(
      [pending.waitsUntil, JSON.parse(httpAnswer(pending).body).data],
      [Object(status).waitsUntil, data],
    );
    isPaid = true;
    assert.equal(await client.wake({ labels: { payment: 7 } }), 1);
    assert.equal(await checkout.result({ ...call, waitMs: 60_000 }), true);
  });

  it('is settled only by a verdict of its check', async () => {
    const kit = await startKit();
    const answers = [undefined, { verdict: 'found' }, { verdict: 'not_found' }, { verdict: 'found', result: 'parcel' }];
    let sends = 0;
    const options = { check: () => answers.shift() as never, settlesAfterSeconds: 300 };
    const call = define((steps) => steps.once('ship', () => ++sends && timeOut(), options), kit.connect());
    await until(() => call().catch(() => kit.makeDue().then(() => undefined)));
    assert.deepEqual([await call(), sends, answers], ['parcel', 2, []]);
  });

  it('is refused before any effect if its terms are wrong', async () => {
    const check = () => ({ verdict: 'not_found' }) as const;
    for (const options of [{ check }, { settlesAfterSeconds: 1 }, { check, settlesAfterSeconds: Number.NaN }]) {
      await assert.rejects(define((steps) => steps.once('ship', mustNotRun, options))(), /settlesAfterSeconds/);
    }
    for (const options of [600, {}, { retryAfterMs: 29 * 86_400_000 }, { retryAfterMs: 1, data: 1n }]) {
      assert.throws(() => new LaterError(options as never), { code: 'configuration' });
    }
    assert.equal(new NoEffectError('busy', { retryAfterMs: Number('soon') }).retryAfterMs, undefined);
    await assert.rejects(semel.wake({ labels: { a: 1, b: 2 } }), /one label/);
  });
});

describe('a shutdown', () => {
  /** Starts a call of three mails, and returns when `stop` has come during the first. */
  async function interruptMails(
    client: Semel,
    run: (start: () => Promise<unknown>, call: () => Promise<unknown>) => Promise<unknown>,
    stop: () => Promise<unknown>,
  ) {
    const [name, caller, sent, first, stopped] = [randomUUID(), ann(), [] as number[], gate(), gate()];
    async function body(steps: Steps): Promise<void> {
      const send = async (id: number) => sent.push(id) === 1 && Promise.all([first.open(), stopped.opened]);
      for (const id of [0, 1, 2]) await steps.once('mail', () => send(id), { id });
    }
    const mail = client.durable(name, body);
    const running = run(
      () => mail.start(null, caller),
      () => mail(null, caller),
    );
    await first.opened.then(stop).then(stopped.open);
    await running;
    await client.close();
    assert.deepEqual(sent, [0]);
    const next = node.client();
    next.durable(name, body);
    assert.deepEqual([await next.finishDue(), sent], [1, [0, 1, 2]]);
  }

  it("hands a worker's call over after its step", () => {
    const client = node.client({ drainTimeoutMs: 60_000 });
    return interruptMails(
      client,
      (start) => start().then(() => client.startWorker()),
      async () => void client.close(),
    );
  });

  it('ends a pass at its signal', () => {
    const [client, limit] = [node.client(), new AbortController()];
    return interruptMails(
      client,
      (start) => start().then(() => client.finishDue(limit)),
      async () => limit.abort(),
    );
  });

  it("hands a caller's call over near the end of the drain", () => {
    const client = node.client({ drainTimeoutMs: 30 });
    return interruptMails(
      client,
      (_, call) => assert.rejects(call(), { ...PENDING, message: /shutting down/ }),
      () => client.close(),
    );
  });

  it('does so if the process is paused for the whole drain', () => {
    const client = node.client({ drainTimeoutMs: 30 });
    const pause = () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 50);
    return interruptMails(
      client,
      (_, call) => assert.rejects(call(), { ...PENDING, message: /shutting down/ }),
      () => Promise.all([client.close(), pause()]),
    );
  });

  it('does so in NestJS before other modules close the database', () => {
    const client = node.client({ drainTimeoutMs: 30 });
    return interruptMails(
      client,
      (_, call) => assert.rejects(call(), { ...PENDING, message: /shutting down/ }),
      () => new SemelModule(client).beforeApplicationShutdown(),
    );
  });
});

it('starts no worker while Next.js builds the application', async (t) => {
  const asked = t.mock.fn(fetch);
  const client = node.client({ fetch: asked });
  t.after(() => client.close());
  client.durable('built', mustNotRun);
  process.env.NEXT_PHASE = 'phase-production-build';
  client.startWorker();
  delete process.env.NEXT_PHASE;
  await client.finishDue();
  assert.equal(asked.mock.callCount(), 1);
});

it('keeps slots for other functions, and runs a call that kills its process alone', () => {
  const functions = [{}, {}, {}];
  const calls = fc.array(
    fc.record({ function: fc.constantFrom(...functions), lapses: fc.constantFrom(0, 0, 0, 1, 3) }),
    { size: 'medium' },
  );
  fc.assert(
    fc.property(calls, (drawn) => {
      const [slots, due] = [new Slots(), drawn.map((one, id): DueCall => ({ ...one, id: String(id) }))];
      for (let now = 0; due.length > 0; now += 1000) {
        assert.ok(now < 1_000_000, 'a call never starts');
        for (const call of slots.take(due, functions.length, now)) due.splice(due.indexOf(call), 1);
        const running = [...slots.running.keys()];
        assert.ok(functions.every((one) => running.filter((call) => call.function === one).length < SLOTS));
        assert.ok(running.every(({ lapses }) => lapses === running[0]?.lapses && (lapses < 2 || running.length === 1)));
        slots.running.clear();
      }
    }),
  );
});

it("ends at the deadline if the store tells a step's claim to wait for days", async () => {
  const wait = { answer: 'in_progress', retry_after_ms: 1e9, since: new Date(), index: '1' };
  const fetch = intercept(async (_, send, body) => (body.includes('step_of') ? Response.json(wait) : send()));
  const call = define((steps) => steps.once('mail', mustNotRun), node.client({ fetch, timeoutMs: 1000 }));
  await assert.rejects(call(), { retryable: true });
});

it('keeps a large refusal a refusal over gRPC', () => {
  for (const data of ['x'.repeat(8000), 'é'.repeat(2000)]) {
    assert.deepEqual(grpcStatus(new DeclinedError(data)), { code: 9, message: 'declined: null' });
  }
});

describe('with a database', { skip: skipWithoutPostgres }, async () => {
  const { url, pool, drop } = await createSchema();
  const db = knex({ client: 'pg', connection: url });
  after(() => db.destroy().then(drop));
  await Promise.all([new KnexReceipts(semel, db).createTable(), pool.query('CREATE TABLE orders (id serial)')]);

  it("a step's write in a Knex transaction around it is refused", async () => {
    const writes = [
      (trx: Knex) => trx('orders').insert({ id: 1 }),
      (trx: Knex) => trx.raw('INSERT INTO orders VALUES (1)'),
      (trx: Knex) => trx.transaction((inner) => inner('orders').insert({ id: 1 })),
    ];
    for (const write of writes) {
      const save = (steps: Steps, trx: Knex) => steps.retry('save', async () => void (await write(trx)));
      await assert.rejects(define((steps) => db.transaction((trx) => save(steps, trx)))(), /transaction around it/);
      assert.equal(await db('orders').delete(), 0);
      await define((steps) =>
        db.transaction((trx) => steps.retry('read', () => trx('orders')).then(() => save(steps, db))),
      )();
      await define((steps) => steps.once('save', async () => void (await db.transaction(write))))();
      assert.equal(await db('orders').delete(), 2);
    }
  });

  it('a worker deletes the receipts that another copy of the application has written', async (t) => {
    const [worker, receipts] = [new otherCopy.Semel({ endpoint: node.endpoint, logger }), new Receipts(semel, pool)];
    t.after(() => worker.close());
    worker.durable('copied', mustNotRun);
    await semel.durable('copied', (steps) => steps.transaction('order', receipts, () => 1))(null, ann());
    await pool.query("UPDATE semel_receipts SET touched_at = '2001-01-01'");
    const { now } = Date;
    worker.startWorker();
    t.mock.method(Date, 'now', () => now() + 60_000);
    await until(async () => (await pool.query('SELECT FROM semel_receipts')).rowCount === 0);
  });
});
