// Asking about a key, cancelling it, and labelling its outcome.
import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { createServer, type Server } from 'node:http';
import { describe, it } from 'node:test';
import { createAdaptorServer } from '@hono/node-server';
import express from 'express';
import Fastify from 'fastify';
import { Hono } from 'hono';
import { type Claim, consume, importRows, Outcome, type StatusParams } from 'semel';
import { idempotency as forExpress } from 'semel/express';
import { idempotency as forFastify } from 'semel/fastify';
import { idempotency as forHono } from 'semel/hono';
import { fresh, intercept, mustNotRun, timeOut } from './faults.js';
import { JSON_TYPE, withCallers } from './http.js';
import { cli, listen, startKit, startNode } from './server.js';

const node = await startNode();
const semel = node.client({ timeoutMs: 60_000 });
const CANCELLED = { name: 'ExpiredError', reason: 'cancelled', effect: 'none', message: /has not run/ };
const stateOf = async (params: StatusParams) => (await semel.status(params)).state;

/** A client that lets `change` edit the answers to one call. */
function rewriting(call: string, change: (answer: Record<string, unknown>) => object) {
  const fetch = intercept(async (method, send) =>
    method === call ? Response.json(change(Object(await (await send()).json()))) : send(),
  );
  return node.client({ fetch });
}

/** A client whose key is cancelled just before it sends `begin`. */
function cancelledBeforeBegin(params: StatusParams) {
  const fetch = intercept(async (method, send, body) => {
    if (method === 'begin' || body.includes('"begin":')) assert.equal((await semel.cancel(params)).state, 'cancelled');
    return send();
  });
  return node.client({ fetch });
}

describe('status and cancel', () => {
  it('cancels a key that has not started, for good', async () => {
    const params = fresh();
    assert.deepEqual(await semel.status(params), { state: 'not_started' });
    assert.deepEqual(await semel.cancel({ ...params, reason: 'paid\nin cash' }), { state: 'cancelled' });
    assert.deepEqual(await semel.cancel(params), { state: 'cancelled' });
    await assert.rejects(semel.run(params, mustNotRun), CANCELLED);
  });

  it('tells what has happened instead', async () => {
    const [done, failed] = [fresh(), fresh()];
    await semel.run(done, async () => (await semel.cancel(done)).state);
    const { state, outcome } = await semel.cancel(done);
    assert.deepEqual([state, outcome?.json()], ['completed', 'in_progress']);
    await assert.rejects(semel.run(failed, timeOut), /timeout/);
    assert.deepEqual(await semel.cancel(failed), { state: 'indeterminate' });
  });

  it('has no outcome for a result that was not stored', async () => {
    const params = fresh();
    await semel.run(params, () => new Outcome(Buffer.alloc(4 << 20)));
    assert.deepEqual(await semel.status(params), { state: 'completed' });
  });

  it('covers former operations', async () => {
    const params = fresh('pay');
    await semel.cancel({ ...params, operation: 'checkout', formerly: ['pay'] });
    await assert.rejects(semel.run(params, mustNotRun), CANCELLED);
  });

  it('reads an unknown state as indeterminate', async () => {
    const newer = rewriting('cancel', (answer) => ({ ...answer, state: 'paused' }));
    assert.equal((await newer.cancel(fresh())).state, 'indeterminate');
  });

  it('refuses a user object, and a principal that is left out where keys have one', async () => {
    const operation = randomUUID();
    await semel.run({ ...fresh(operation), principal: 'ann' }, () => 1);
    await assert.rejects(semel.cancel({ ...fresh(operation), principal: { id: 1 } as never }), /string or a number/);
    await assert.rejects(semel.cancel(fresh(operation)), /give the user's id/);
    for (const principal of ['', null]) assert.equal(await stateOf({ ...fresh(operation), principal }), 'not_started');
  });

  it('repeats a cancel whose answer is lost, in the test kit', async () => {
    const kit = await startKit();
    const params = fresh();
    kit.loseAnswer('cancel');
    assert.equal((await kit.client.cancel(params)).state, 'cancelled');
    kit.reset();
    assert.equal((await kit.client.status(params)).state, 'not_started');
  });

  it('wins against a staged claim', async () => {
    const params = fresh();
    await assert.rejects(cancelledBeforeBegin(params).run(params, mustNotRun), CANCELLED);
  });

  it('acknowledges a cancelled message', async () => {
    const ack = { action: 'ack', duplicate: true, cancelled: true };
    const params = { ...fresh(), key: `größe ${randomUUID()}` };
    await semel.cancel(params);
    assert.deepEqual(await consume(semel, params, mustNotRun), ack);
  });

  it('fails the cancelled rows of an import, and imports the others', async () => {
    const operation = randomUUID();
    await semel.cancel({ operation, key: 1 });
    const written: number[] = [];
    const params = { operation, rows: [1, 2, 3], key: (row: number) => row };
    const report = await importRows(cancelledBeforeBegin({ operation, key: 2 }), params, (items) => {
      written.push(...items.map((item) => item.row));
    });
    const reasons = report.failures.map(({ row, error }) => `${row} ${Object(error).reason}`);
    assert.deepEqual([written, report.imported, report.skipped], [[3], 1, 0]);
    assert.deepEqual(reasons, ['1 cancelled', '2 cancelled']);
  });
});

type Handler = (claim: Claim) => unknown;

/** Each serves `/shop/orders/:id` in a router that is mounted at `/shop`. */
const frameworks: Record<string, (options: object, handler: Handler) => Promise<string>> = {
  Express(options, handler) {
    const router = express.Router().post('/orders/:id', forExpress(semel, options), async (req, res) => {
      res.json({ result: await handler(req.semel as Claim) });
    });
    return listen(createServer(express().set('env', 'test').use('/shop', router)));
  },
  async Fastify(idempotency, handler) {
    const app = Fastify({ routerOptions: { maxParamLength: 2000 } });
    await app.register(forFastify(semel, { principal: () => undefined }));
    const route = async (request: { semel?: Claim }) => ({ result: await handler(request.semel as Claim) });
    await app.register(
      async (shop) =>
        shop.post('/orders/:id', { config: { idempotency: { principal: 'anonymous', ...idempotency } } }, route),
      {
        prefix: '/shop',
      },
    );
    await app.ready();
    return listen(app.server);
  },
  Hono(options, handler) {
    const shop = new Hono().post('/orders/:id', forHono(semel, options), async (c) =>
      c.json({ result: await handler(c.var.semel as Claim) }),
    );
    const app = new Hono().route('/shop', shop).onError(() => new Response('failed', { status: 500 }));
    return listen(createAdaptorServer(app) as Server);
  },
};

const LONG = 'é'.repeat(200);
/** A route's options, what names its keys, and the id in its path. */
const namings: Record<string, [options: object, name: Partial<StatusParams>, id?: string]> = {
  'no principal': [{}, {}],
  'a numeric user': [{ principal: () => 7 }, { principal: 7 }],
  'a long user id': [{ principal: () => LONG }, { principal: LONG }],
  'a readable user': [{ principal: () => 7n, hashPrincipal: false }, { principal: 7n }],
  'a guest': [{ principal: () => null }, { principal: null }],
  'a shared principal': [{ principal: 'shared', release: [401] }, {}],
  'a fixed principal': [{ principal: { fixed: 'shop' }, release: [401] }, { principal: 'shop' }],
  'a tenant function': [{ tenant: () => 12 }, { tenant: 12 }],
  'an operation': [{ operation: 'order.pay' }, { operation: 'order.pay' }],
  'a long operation': [{ operation: () => LONG }, { operation: LONG }],
  'a long operation like a route': [{ operation: () => `POST /${LONG}` }, { operation: `POST /${LONG}` }],
  'a path that is folded': [{}, {}, 'Caf%C3%A9.json'],
  'a long path': [{}, {}, LONG],
};

async function assertCancelled(response: Response, message?: string): Promise<void> {
  const { code, effect } = Object(await response.json());
  const seen = [response.status, code, effect, response.headers.get('semel-effect')];
  assert.deepEqual(seen, [410, 'key_expired', 'none', null], message);
}

for (const [framework, serve] of Object.entries(frameworks)) {
  async function start(options: object, handler: Handler, id: string = randomUUID()) {
    const url = await serve(withCallers({ storeTimeoutMs: 60_000, ...options }), handler);
    const post = (key: string) =>
      fetch(`${url}/shop/orders/${id}`, {
        method: 'POST',
        headers: { ...JSON_TYPE, 'idempotency-key': key },
        body: '{}',
      });
    return { post, operation: `POST /shop/orders/${id}` };
  }

  describe(`the key of a route in ${framework}`, () => {
    it('is found and cancelled under every way to name it', async () => {
      for (const [naming, [options, name, id]] of Object.entries(namings)) {
        let runs = 0;
        const { post, operation } = await start(options, () => ++runs, id);
        const [ran, late] = [randomUUID(), randomUUID()];
        await (await post(ran)).text();
        const { state, outcome } = await semel.cancel({ operation, key: ran, ...name });
        assert.deepEqual([state, outcome?.json()], ['completed', { result: 1 }], naming);
        assert.equal((await semel.cancel({ operation, key: late, ...name })).state, 'cancelled', naming);
        await assertCancelled(await post(late), naming);
        assert.equal(runs, 1, naming);
      }
    });
  });
}

describe('labels', () => {
  const labelsOf = async (params: ReturnType<typeof fresh>) => (await semel.records.get(params))?.labels;

  it('let the command line find a request', async () => {
    const [params, charge] = [fresh(), `ch_${randomUUID()}`];
    await semel.run(params, (claim) => claim.label('charge', charge));
    assert.match(await cli('find', '--endpoint', node.endpoint, charge), new RegExp(params.key));
  });

  it('are cut or left out, and never keep an outcome from being recorded', async () => {
    const params = fresh();
    await semel.run(params, (claim) => {
      for (const value of [undefined, null, '', Object.create(null)]) claim.label('empty', value);
      claim.label('n'.repeat(65), `x${LONG}`);
      claim.label('odd', 'a\n\ud800');
      for (let n = 0; n < 20; n++) claim.label(`item${n}`, n);
      claim.label('item0', 5n);
    });
    const labels = (await labelsOf(params)) ?? {};
    const seen = [Object.keys(labels).length, labels['n'.repeat(64)], labels.odd, labels.item0, labels.empty];
    assert.deepEqual(seen, [16, `x${'é'.repeat(127)}`, 'a \ufffd', '5', undefined]);
  });

  it('go with a queued report', async () => {
    let isDown = true;
    const fetch = intercept((method, send) => (isDown && method === 'complete' ? timeOut() : send()));
    const [client, params] = [node.client({ fetch, reportTimeoutMs: 50, drainTimeoutMs: 60_000 }), fresh()];
    await assert.rejects(
      client.run(params, (claim) => claim.label('order', 7)),
      { code: 'unrecorded' },
    );
    isDown = false;
    await client.flush();
    assert.deepEqual(await labelsOf(params), { order: '7' });
  });

  it('are logged if a proxy in front records the outcome', async () => {
    const warnings: string[] = [];
    const fetch = intercept(async (_, send) => Response.json({ ...Object(await (await send()).json()), nested: true }));
    const client = node.client({ fetch, logger: { warn: (text) => warnings.push(text) } });
    await client.run(fresh(), (claim) => claim.label('order', 7));
    assert.match(warnings.join(), /without a label.*Location header/);
  });
});
