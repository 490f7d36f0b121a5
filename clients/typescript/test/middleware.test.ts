import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { createServer } from 'node:http';
import { createRequire } from 'node:module';
import { PassThrough, Readable } from 'node:stream';
import { describe, it } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import compression from 'compression';
import express from 'express';
import Fastify from 'fastify';
import { type Context, Hono, type MiddlewareHandler } from 'hono';
import { cors } from 'hono/cors';
import { HTTPException } from 'hono/http-exception';
import { validator } from 'hono/validator';
import { Hono as Hono4 } from 'hono4';
import { type Claim, ConfigurationError, DeclinedError, NoEffectError } from 'semel';
import { idempotency as forExpress } from 'semel/express';
import { idempotency as forFastify } from 'semel/fastify';
import { idempotency as forHono } from 'semel/hono';
import { apps, type Handler, type Options, OwnError } from './apps.js';
import { dropping, fresh, gate, intercept, RESEND, SHORT_LEASE_MS, timeOut } from './faults.js';
import { CALLERS, caller, JSON_TYPE, result, withCallers } from './http.js';
import { cli, listen, startNode, until } from './server.js';

const node = await startNode();
const semel = node.client();
const WAIT = { headers: { prefer: 'wait=30' } };

function upload(content: string | Uint8Array<ArrayBuffer>): RequestInit {
  const body = new FormData();
  body.set('note', 'é');
  body.set('file', new Blob([content]), 'a.bin');
  return { body };
}

for (const [name, app] of Object.entries(apps)) {
  const start = async (handler: Handler = () => ({ body: randomUUID() }), options: Options = {}, client = semel) =>
    caller(await app(client, { storeTimeoutMs: 30_000, ...options }, handler));

  describe(name, { concurrency: true }, () => {
    it('passes semel conformance', async () => {
      const url = await app(semel, {}, async ({ path }) => ({
        body: await sleep(path === '/slow' ? 300 : 0, randomUUID()),
      }));
      const report = await cli(
        'conformance',
        '--strict',
        '--json',
        '--target',
        `${url}/orders`,
        '--slow-path',
        '/slow',
        '--required-path',
        '/required',
      );
      assert.match(report, /twin-waits-if-it-prefers/);
    });

    it('gives the handler the whole body, and replays no cookie', async () => {
      const headers = { 'set-cookie': 'a=1', location: '/orders/1', 'x-trace': '7', 'idempotent-replayed': 'no' };
      const post = await start(({ body }) => ({ headers, body: JSON.stringify(body) }), { recordHeaders: ['X-Trace'] });
      const init = { headers: JSON_TYPE, body: JSON.stringify({ text: 'é'.repeat(45_000) }) };
      for (const cookie of ['a=1', null]) {
        const response = await post(init);
        assert.ok((await response.text()) === init.body);
        assert.deepEqual(
          Object.keys(headers).map((header) => response.headers.get(header)),
          [cookie, '/orders/1', '7', cookie ? null : 'true'],
        );
      }
    });

    it('replays 204 to a request with an empty body', async () => {
      const post = await start(() => ({ status: 204 }));
      assert.equal(await result(post({ body: '' })), 204);
      assert.equal(await result(post({ body: '' })), 'replayed');
    });

    it('scopes keys by principal, or shares them', async () => {
      const users = ['zoë', 'zoé', 'zoë', undefined];
      const scoped = await start(undefined, { principal: () => users.shift() });
      const shared = await start(undefined, { principal: 'shared' });
      const newToken = () => ({ headers: { authorization: randomUUID() } });
      for (const expected of [201, 201, 'replayed', 'key_reused'])
        assert.equal(await result(scoped(newToken())), expected);
      const guests = await start(undefined, { principal: () => undefined });
      for (const expected of [201, 'key_reused']) assert.equal(await result(guests(newToken())), expected);
      for (const expected of [201, 'replayed']) assert.equal(await result(shared(newToken())), expected);
    });

    it('runs no key again once the route has a principal', async () => {
      const [before, after] = [
        await app(semel, {}, () => ({})),
        await app(semel, { principal: () => 'ann' }, () => ({})),
      ];
      for (const [first, second] of [
        [before, after],
        [after, before],
      ]) {
        const post = caller('');
        assert.equal(await result(post({}, `${first}/orders`)), 201);
        assert.equal(await result(post({}, `${second}/orders`)), 'key_reused');
      }
    });

    it('protects a PUT or a DELETE that has a key, and requires none', async () => {
      const url = await app(semel, { required: true }, () => ({}));
      for (const method of ['PUT', 'DELETE']) {
        const send = caller(url);
        for (const expected of [201, 'replayed']) assert.equal(await result(send({ method })), expected);
        assert.equal(await result(fetch(`${url}/orders`, { method })), 201);
      }
    });

    it('records a relayed 403, and holds a relayed 429 with advice', async () => {
      const refused = await start(() => ({ status: 403 }));
      for (const expected of [403, 'replayed']) assert.equal(await result(refused()), expected);
      const warnings: string[] = [];
      const limited = await start(
        () => ({ status: 429 }),
        {},
        node.client({ logger: { warn: (text) => warnings.push(text) } }),
      );
      for (const expected of [429, 'outcome_indeterminate']) assert.equal(await result(limited()), expected);
      assert.match(warnings.join(), /answered 429; if that status .* `release`/);
    });

    it("frees the key after a guest's 401, but not after a user's or a webhook's", async () => {
      const cases: [Options, string | number][] = [
        [{ principal: () => undefined }, 401],
        [{ principal: () => 'anonymous' }, 401],
        [{ principal: () => 'ann' }, 'outcome_indeterminate'],
        [{ principal: () => undefined, preset: 'github-webhook', release: [400] }, 'outcome_indeterminate'],
      ];
      for (const [options, retry] of cases) {
        const post = await start(() => ({ status: 401 }), options);
        const init = { headers: { 'x-github-delivery': randomUUID() } };
        assert.deepEqual([await result(post(init)), await result(post(init))], [401, retry]);
      }
    });

    it('frees the key after release() or NoEffectError, but not after that of another key', async () => {
      const refuse = () => Promise.reject(new NoEffectError('connection refused'));
      const steps = [(claim?: Claim) => claim?.release('connection refused'), refuse, () => semel.run(fresh(), refuse)];
      const post = await start(async ({ claim }) => {
        await steps.shift()?.(claim);
        return { status: 502 };
      });
      for (const expected of [502, 500, 500, 'outcome_indeterminate']) assert.equal(await result(post()), expected);
    });

    it('runs again after an exception under retry, but never with another request', async () => {
      const post = await start(
        ({ claim }) => (claim?.recovering ? { status: claim.attempt === 2 ? 429 : 201 } : timeOut()),
        { onFailure: 'retry' },
      );
      for (const expected of [500, 429]) assert.equal(await result(post({ body: '100' })), expected);
      assert.equal(await result(post({ body: '999' })), 'key_reused');
      for (const expected of [201, 'replayed']) assert.equal(await result(post({ body: '100' })), expected);
    });

    it('keeps the request without its credentials', async () => {
      const post = await start(
        async ({ claim }) => ({
          body: claim && (await semel.records.get(claim.record, { withOutcome: true }))?.kept_request,
        }),
        { keepRequest: true, keepAnonymous: true, keepHeaders: ['X-Region'] },
      );
      const headers = { ...JSON_TYPE, 'x-region': 'eu' };
      assert.equal(await result(post({ headers, body: JSON.stringify(['x'.repeat(50_000)]) })), 'body_too_large');
      const response = await post(
        { headers: { ...headers, authorization: 'a' }, body: '[1]' },
        '/orders?api_%6Bey=a&n=%201',
      );
      assert.deepEqual(await response.json(), {
        method: 'POST',
        url: '/orders?n=%201',
        headers,
        body: btoa('[1]'),
        authenticated: false,
        omitted: ['api_key'],
      });
    });

    it("treats a provider's uncaught error as a failure, whatever its status", async () => {
      for (const fields of [{ statusCode: 429 }, { status: 401 }, { statusCode: 409 }, { statusCode: 503 }]) {
        const handler: Handler = ({ claim }) =>
          claim?.recovering ? {} : Promise.reject(Object.assign(new Error('provider'), fields));
        const status = fields.status ?? fields.statusCode;
        // Hono copies no status itself: there the application's error handler chooses these.
        if (name === 'Hono' && [401, 503].includes(status)) continue;
        const held = await start(handler, { release: [401, 503] });
        for (const expected of [status, 'outcome_indeterminate']) assert.equal(await result(held()), expected);
        const resent = await start(handler, RESEND);
        for (const expected of [status, 201, 'replayed']) assert.equal(await result(resent()), expected);
      }
    });

    it("frees the key if the application's error handler answers a listed status", async () => {
      const errors = [new OwnError(401), new OwnError(403, 403), new OwnError(422), new OwnError(429)];
      const post = await start(() => Promise.reject(errors.shift()), { release: [401, 403, 422] });
      for (const expected of [401, 403, 422, 429, 'outcome_indeterminate'])
        assert.equal(await result(post()), expected);
    });

    it("frees the key for an authentication library's error", async () => {
      const errors = [
        { name: 'UnauthorizedError', status: 401, code: 'invalid_token', inner: {} },
        { name: 'AuthenticationError', message: 'Unauthorized', status: 401 },
        { name: 'FastifyError', statusCode: 401, code: 'FST_JWT_AUTHORIZATION_TOKEN_EXPIRED' },
        { name: 'InvalidTokenError', status: 401, headers: { 'WWW-Authenticate': 'Bearer realm="api"' } },
      ];
      const post = await start(() => (errors.length ? Promise.reject(Object.assign(new Error(), errors.shift())) : {}));
      for (const expected of [401, 401, 401, 401, 201]) assert.equal(await result(post()), expected);
    });

    it("holds the key when the handler relays another service's error", async () => {
      const post = await start(() => ({ status: 503, headers: { 'semel-error': 'store_unavailable' } }));
      assert.equal((await post()).headers.get('semel-effect'), 'unknown');
      assert.equal(await result(post()), 'outcome_indeterminate');
    });

    it('records an uncaught refusal', async () => {
      const post = await start(() => Promise.reject(new DeclinedError('card')));
      assert.equal(await result(post()), 'declined');
      const replay = await post();
      assert.deepEqual([replay.headers.has('idempotent-replayed'), Object(await replay.json()).data], [true, 'card']);
    });

    it('treats a deliberate HTTP error as a response', async () => {
      for (const create of [
        (status: 401 | 404) => new HTTPException(status),
        (status: number) => Object.assign(new Error('refused'), { status, expose: true }),
        (statusCode: number) => Object.assign(new Fastify.errorCodes.FST_ERR_NOT_FOUND(), { statusCode }),
      ]) {
        const errors = [create(401), create(404)];
        const post = await start(() => Promise.reject(errors.shift()));
        for (const expected of [401, 404, 'replayed']) assert.equal(await result(post()), expected);
      }
    });

    for (const finishes of [true, false]) {
      it(`${finishes ? 'records a handler that finishes' : 'gives up a handler that hangs'} after its caller left`, async () => {
        const controller = new AbortController();
        const finish = gate();
        const post = await start(
          async () => {
            controller.abort();
            await finish.opened;
            return { body: 'late' };
          },
          finishes ? {} : { abandonAfterMs: 1 },
        );
        await assert.rejects(post({ signal: controller.signal }));
        if (finishes) {
          const twin = await post();
          assert.equal(await result(twin), 'in_progress');
          assert.equal(twin.headers.get('x-should-retry'), 'true');
          assert.ok(Number(twin.headers.get('retry-after')) >= 1);
        } else assert.equal(await result(post(WAIT)), 'outcome_indeterminate');
        finish.open();
        await until(async () => (await (await post()).text()) === 'late');
      });
    }

    it('streams events as they come', async () => {
      const body = new PassThrough();
      body.write('data: 1\n\n');
      const post = await start(() => ({ headers: { 'content-type': 'text/event-stream' }, body }));
      for await (const _ of (await post()).body ?? []) if (body.writable) body.end('data: 2\n\n');
      assert.equal(await (await post()).text(), 'data: 1\n\ndata: 2\n\n');
    });

    it('ends the response only once it is recorded', async () => {
      let recorded = false;
      const slow = node.client({
        fetch: intercept(async (method, send) => {
          const response = await sleep(method === 'complete' ? 1000 : 0).then(send);
          recorded ||= method === 'complete';
          return response;
        }),
      });
      const post = await start(
        () => ({ headers: { 'content-length': '4' }, body: Readable.from([Buffer.from('ab'), Buffer.from('cd')]) }),
        {},
        slow,
      );
      assert.equal(await (await post()).text(), 'abcd');
      assert.ok(recorded);
      assert.equal(await result(post()), 'replayed');
    });

    it('bounds requests and responses', async () => {
      const post = await start(() => ({ body: 'x'.repeat(200_000) }), { maxBodyBytes: 10, maxResponseBytes: 10 });
      assert.equal(await result(post({ body: Buffer.alloc(1000) })), 'body_too_large');
      assert.equal((await (await post()).text()).length, 200_000);
      assert.equal(await result(post()), 'outcome_not_stored');
    });

    it('answers 503 until the outcome is recorded, and then replays it', async (t) => {
      let send = dropping('complete');
      const handler = t.mock.fn(() => ({ headers: { location: '/orders/1' }, body: 'paid' }));
      const post = await start(
        handler,
        {},
        node.client({ fetch: (url, init) => send(url, init), reportTimeoutMs: 50 }),
      );
      const first = await post();
      assert.deepEqual(
        [first.status, first.headers.get('semel-effect'), first.headers.get('location'), await result(first)],
        [503, 'unknown', null, 'outcome_indeterminate'],
      );
      send = fetch;
      assert.deepEqual([await (await post()).text(), handler.mock.callCount()], ['paid', 1]);
    });

    it('breaks off a stream that could not be recorded', async () => {
      const events = () => ({
        headers: { 'content-type': 'text/event-stream' },
        body: Readable.from([Buffer.from('a')]),
      });
      const post = await start(events, {}, node.client({ fetch: dropping('complete'), reportTimeoutMs: 50 }));
      await assert.rejects(result(post()));
    });

    it('fails closed when the store is down', async (t) => {
      const handler = t.mock.fn(() => ({}));
      const post = await start(handler, { storeTimeoutMs: 100 }, node.client({ fetch: dropping('claim') }));
      assert.equal(await result(post()), 'store_unavailable');
      assert.equal(handler.mock.callCount(), 0);
    });
  });
}

describe('recovery', { concurrency: true }, () => {
  const start = (options: Options, handler: (claim?: Claim) => ResponseInit, client = semel) => {
    const guard = forHono(client, withCallers({ storeTimeoutMs: 30_000, ...options }));
    return caller('', new Hono().post('/orders', guard, (c) => new Response('', handler(c.var.semel))).request);
  };

  it('counts every failure as in flight, and waits for a handler that may still run', async () => {
    await node.policy('failing', 'on_failure=retry');
    for (const status of [500, 503, 429, 408, 502, 504, 524]) {
      let claim: Claim | undefined;
      const post = start({ operation: 'failing' }, (given) => {
        claim = given;
        return { status, headers: { 'stripe-should-retry': 'true' } };
      });
      assert.equal(await result(post()), status);
      const record = claim && (await semel.records.get(claim.record));
      assert.ok(record);
      await assert.rejects(semel.records.resolve(record, { verdict: 'no_effect', evidence: 'not found' }), {
        code: 'owner_may_act',
      });
      assert.equal(await result(post()), [500, 503, 429].includes(status) ? status : 'in_progress');
    }
  });

  it("waits for a handler that outlives the framework's timeout", async (t) => {
    const hang = t.mock.fn(() => gate().opened);
    const options = { ...CALLERS, onFailure: 'retry', storeTimeoutMs: 30_000 } as const;
    const app = express().use(forExpress(semel, options));
    app.post('/orders', (_, res) => res.setTimeout(1, () => res.setTimeout(0).sendStatus(503)) && hang());
    const fastify = Fastify({ handlerTimeout: SHORT_LEASE_MS });
    await fastify.register(forFastify(semel, { ...CALLERS, ...options, ...RESEND }));
    await fastify.post('/orders', { config: { idempotency: options } }, hang).ready();
    for (const server of [createServer(app), fastify.server]) {
      const post = caller(await listen(server));
      hang.mock.resetCalls();
      // On a slow machine, Fastify's timeout may also come before the handler.
      await until(async () => (await result(post())) === 503 && hang.mock.callCount() > 0);
      await until(async () => (await result(post())) === 'in_progress' || hang.mock.callCount() > 1);
      assert.equal(hang.mock.callCount(), 1);
    }
  });

  it('answers 503 if the store rejects a setting', async () => {
    assert.equal(await result(start({ ...RESEND, resendForSeconds: 1 }, () => ({}))()), 'store_unavailable');
  });
});

describe('beside other middleware', () => {
  it("tells a provider's uncaught error from a parser's in a router with its own error handler", async () => {
    const respond: express.ErrorRequestHandler = (error, _req, res, _next) => void res.sendStatus(error.statusCode);
    const charge = () => Promise.reject(Object.assign(new Error('provider'), { statusCode: 429 }));
    const router = express.Router().post('/orders', forExpress(semel, CALLERS), express.json(), charge).use(respond);
    const url = await listen(createServer(express().use(router)));
    const [valid, invalid] = [caller(url), caller(url)];
    for (const expected of [429, 'outcome_indeterminate']) assert.equal(await result(valid()), expected);
    for (const expected of [400, 'replayed'])
      assert.equal(await result(invalid({ headers: JSON_TYPE, body: '{' })), expected);
  });

  it('Express: compression on either side', async () => {
    const chain = [compression({ threshold: 0 }), forExpress(semel, CALLERS)];
    for (const order of [chain, chain.toReversed()]) {
      const app = express()
        .use(order)
        .post('/orders', (_, res) => res.writeHead(201, ['Content-Type', 'text/plain']).end('paid'));
      const post = caller(await listen(createServer(app)));
      for (const encoding of ['gzip', 'identity', 'br']) {
        const response = await post({ headers: { 'accept-encoding': encoding } });
        assert.deepEqual([await response.text(), response.headers.get('content-type')], ['paid', 'text/plain']);
      }
    }
  });

  it('Express: a caller that leaves during the claim leaves the key free', async () => {
    const controller = new AbortController();
    const closed = gate();
    const client = node.client({
      fetch: intercept((method, send) => {
        if (method !== 'claim') return send();
        controller.abort();
        return closed.opened.then(send);
      }),
    });
    const app = express()
      .use(forExpress(client, CALLERS), express.json())
      .post('/orders', (req, res) => res.json(req.body));
    const post = caller(await listen(createServer(app).on('request', (_, res) => res.on('close', closed.open))));
    const init = { headers: { ...JSON_TYPE, ...WAIT.headers }, body: '[1]' };
    await assert.rejects(post({ ...init, signal: controller.signal }));
    assert.equal(await (await post(init)).text(), '[1]');
  });

  it('does not start until it is told who the callers are', () => {
    for (const create of [forExpress, forFastify, forHono]) {
      assert.throws(() => create(semel), /principal: \(request\) =>.*credentialHeaders: \['Authorization'\].*'shared'/);
    }
  });

  it('does not start until it is told which statuses come before any effect', async () => {
    const refused = { code: 'configuration', message: /^release: / };
    for (const create of [forExpress, forFastify, forHono]) {
      for (const options of [{ principal: 'shared' }, { preset: 'github-webhook' }] as const)
        assert.throws(() => create(semel, options), refused);
    }
    const app = Fastify();
    await app.register(forFastify(semel, CALLERS));
    assert.throws(() => app.post('/hook', { config: { idempotency: { preset: 'github-webhook' } } }, timeOut), refused);
  });

  it('Express: mistakes in the setup are errors', async () => {
    assert.throws(() => forExpress(semel, { ...CALLERS, recordHeaders: ['Set-Cookie'] }), ConfigurationError);
    const consumer: express.RequestHandler = (req, _, next) => req.resume().on('end', next);
    for (const chain of [
      [forExpress(semel, CALLERS), forExpress(semel, CALLERS)],
      [consumer, forExpress(semel, CALLERS)],
      [express.text(), forExpress(semel, { ...CALLERS, keepRequest: true, keepAnonymous: true })],
      [forExpress(semel, { principal: () => ({}) as string })],
    ]) {
      const post = caller(await listen(createServer(express().set('env', 'test').use(chain))));
      assert.match(await (await post({ body: 'a' })).text(), /ConfigurationError/);
    }
  });

  it("Fastify: inject(), onSend, earlier routes, exempt routes and a route's own authentication", async () => {
    let runs = 0;
    let allowed = true;
    const app = Fastify();
    app.addHook('onSend', async (_request, _reply, payload) => `<${payload}>`);
    app.post('/early', async () => ++runs);
    await app.register(forFastify(semel, CALLERS));
    app.post('/exempt', { config: { idempotency: false } }, async () => ++runs);
    app.post('/private', { preHandler: async (_, reply) => allowed || reply.code(403).send('no') }, async () => ++runs);
    const headers = { 'idempotency-key': randomUUID() };
    const post = async (url: string) => (await app.inject({ method: 'POST', url, headers, payload: { a: 1 } })).body;
    let bodies = '';
    for (const url of ['/early', '/exempt', '/private']) bodies += (await post(url)) + (await post(url));
    assert.equal(bodies, '<1><1><2><3><4><4>');
    allowed = false;
    assert.equal(await post('/private'), '<no>');
  });

  it("Fastify: the plugin's Authorization does not bind a webhook or a user to one token", async () => {
    const app = Fastify();
    await app.register(forFastify(semel, { ...CALLERS, storeTimeoutMs: 60_000 }));
    const routes = {
      '/user': { principal: () => 'ann' },
      '/hook': { preset: 'github-webhook', release: [400] },
      '/guest': {},
    };
    for (const [url, idempotency] of Object.entries(routes))
      app.post(url, { config: { idempotency } }, async () => 'ok');
    await app.ready();
    const post = caller(await listen(app.server));
    const [delivery, results] = [randomUUID(), [] as unknown[]];
    for (const url of Object.keys(routes)) {
      for (const authorization of ['Bearer a', 'Bearer b']) {
        results.push(await result(post({ headers: { authorization, 'x-github-delivery': delivery } }, url)));
      }
    }
    assert.deepEqual(results, [200, 'replayed', 200, 'replayed', 200, 'key_reused']);
  });

  it("Fastify: a resolver's value passes through the route's schema", async () => {
    const [app, operation] = [Fastify(), randomUUID()];
    await app.register(forFastify(semel, { ...CALLERS, operation, storeTimeoutMs: 60_000 }));
    const schema = { response: { 201: { type: 'object', properties: { id: { type: 'number' } } } } };
    await app.post('/', { schema }, timeOut).ready();
    const post = () => app.inject({ method: 'POST', url: '/', headers: { 'idempotency-key': 'k' } });
    assert.equal((await post()).statusCode, 500);
    const record = await semel.records.investigate({ operation, key: 'k' });
    await semel.records.resolve(record, { verdict: 'completed', evidence: 'found', result: { id: 1, cost: 'secret' } });
    const replay = await post();
    assert.deepEqual([replay.statusCode, replay.json()], [201, { id: 1 }]);
  });

  it('Hono: after a validator has read the body', async () => {
    const app = new Hono().post(
      '/orders',
      validator('form', (form) => form),
      forHono(semel, CALLERS),
      (c) => c.json(c.req.valid('form').note),
    );
    const post = caller('', app.request);
    assert.equal(await (await post(upload('one'))).json(), 'é');
    assert.equal(await result(post(upload('one'))), 'replayed');
    assert.equal(await result(post(upload('two'))), 'key_reused');
  });

  it('Hono: after any of its body parsers', async () => {
    const form = (content: string, note = 'é\r\n') => {
      const body = new FormData();
      body.set('a"b', note);
      body.set('file', new Blob([Buffer.from(content, 'latin1')], { type: 'image/png' }), 'c:\\é.png');
      return { body };
    };
    // Hono 5 keeps the bytes of a form, and Hono 4 only its fields.
    for (const App of [Hono, Hono4 as unknown as typeof Hono])
      for (const parser of ['formData', 'parseBody', 'blob', 'arrayBuffer'] as const) {
        const parse: MiddlewareHandler = async (c, next) => c.req[parser]().then(next);
        const route = async (c: Context) => c.text(String((await c.req.formData()).get('a"b')));
        const parsed = new App().use(parse, forHono(semel, CALLERS)).post('*', route);
        const raw = new Hono().use(forHono(semel, CALLERS)).post('*', route);
        const apps = [parsed, parsed, raw, parsed, parsed];
        const post = caller('', (url, init) => (apps.shift() as Hono).request(url, init));
        const results: unknown[] = [await (await post(form('\xfe'))).text()];
        for (const init of [form('\xfe'), form('\xfe'), form('\xff'), form('\xfe', 'é')])
          results.push(await result(post(init)));
        assert.deepEqual([parser, ...results], [parser, 'é\r\n', 'replayed', 'replayed', 'key_reused', 'key_reused']);
      }
  });

  it('adds to the headers that CORS middleware exposes', async () => {
    const EXPOSE = 'access-control-expose-headers';
    const client = node.client({ fetch: dropping('complete'), reportTimeoutMs: 50 });
    const statusOf = (path: string) => Number(path.slice(1)) as 201;
    for (const [store, path, ...expected] of [
      [semel, '/201', 201, 'replayed'],
      [semel, '/500', 500, 'outcome_indeterminate'],
      [client, '/201', 'outcome_indeterminate'],
    ] as const) {
      const app = express().use((_req, res, next) => res.set(EXPOSE, 'X-Order') && next(), forExpress(store, CALLERS));
      app.use((req, res) => res.sendStatus(statusOf(req.path)));
      const fastify = Fastify().addHook('onRequest', async (_, reply) => void reply.header(EXPOSE, 'X-Order'));
      await fastify.register(forFastify(store, CALLERS));
      await fastify.post('*', (request, reply) => reply.code(statusOf(request.url)).send()).ready();
      const hono = new Hono().use(cors({ exposeHeaders: ['X-Order'] }), forHono(store, CALLERS), async (c) =>
        c.text('', statusOf(c.req.path)),
      );
      for (const post of [
        caller(await listen(createServer(app))),
        caller(await listen(fastify.server)),
        caller('', hono.request),
      ]) {
        for (const answer of expected) {
          const response = await post({ headers: { origin: 'https://app.test' } }, path);
          assert.match(
            String(response.headers.get(EXPOSE)),
            answer === 201 ? /^X-Order$/ : /^X-Order, Idempotent-Replayed, .*Semel-Effect$/,
          );
          assert.equal(await result(response), answer);
        }
      }
    }
  });

  it('refuses an upload that a parser has taken away', async (t) => {
    const handler = t.mock.fn(async () => {});
    const multer = createRequire(import.meta.url)('multer');
    const hono = new Hono().onError((error, c) => c.text(error.message, 500));
    hono.use((c, next) => c.req.raw.formData().then(next)).use(forHono(semel, CALLERS), handler);
    const atLastChunk: express.RequestHandler = (req, _, next) =>
      req.on('data', (chunk) => String(chunk).trimEnd().endsWith('--') && next());
    const posts = [caller('', hono.request)];
    for (const parser of [multer().any(), atLastChunk]) {
      posts.push(
        caller(
          await listen(createServer(express().set('env', 'test').use(parser, forExpress(semel, CALLERS), handler))),
        ),
      );
    }
    for (const post of posts) {
      const response = await post({ ...upload('one'), signal: AbortSignal.timeout(60_000) });
      assert.match(await response.text(), /Mount idempotency\(\) before/);
    }
    assert.equal(handler.mock.callCount(), 0);
  });

  it('sends and replays a response that an error follows', async (t) => {
    const seen = t.mock.fn<express.ErrorRequestHandler>((error, _req, _res, next) => next(error));
    const respond: express.ErrorRequestHandler = (_error, _req, res, _next) => void res.status(500).send('failed');
    const routes: express.RequestHandler[] = [
      (_, res) => {
        res.status(201).send('paid');
        throw new Error('audit');
      },
      (_, res, next) => {
        res.status(201).send('paid');
        setImmediate(() => next(new NoEffectError('the audit was refused')));
      },
    ];
    const servers = [];
    for (const framework of [express, createRequire(import.meta.url)('express4')]) {
      for (const route of routes) {
        for (const last of [[], [respond]]) {
          const report: express.ErrorRequestHandler = (error, req, res, next) => seen(error, req, res, next);
          servers.push(
            createServer(
              framework()
                .set('env', 'test')
                .use(forExpress(semel, CALLERS), route, report, ...last),
            ),
          );
        }
      }
    }
    const fastify = Fastify();
    await fastify.register(forFastify(semel, CALLERS));
    await fastify
      .post('/orders', (_, reply) => {
        reply.code(201).send('paid');
        return timeOut();
      })
      .ready();
    for (const server of [...servers, fastify.server]) {
      const post = caller(await listen(server));
      const first = await post({ headers: { connection: 'close' } });
      assert.deepEqual([first.status, await first.text(), await result(post())], [201, 'paid', 'replayed']);
    }
    assert.equal(seen.mock.callCount(), servers.length);
  });

  it("an error handler's 425 frees no key", async () => {
    const respond: express.ErrorRequestHandler = (_error, _req, res, _next) => void res.sendStatus(425);
    const fastify = Fastify().setErrorHandler((_error, _request, reply) => reply.code(425).send());
    await fastify.register(forFastify(semel, CALLERS));
    await fastify.post('/orders', timeOut).ready();
    const hono = new Hono().onError((_, c) => c.body(null, 425)).use(forHono(semel, CALLERS), timeOut);
    for (const post of [
      caller(await listen(createServer(express().use(forExpress(semel, CALLERS), timeOut, respond)))),
      caller(await listen(fastify.server)),
      caller('', hono.request),
    ]) {
      for (const expected of [425, 'outcome_indeterminate']) assert.equal(await result(post()), expected);
    }
  });

  it("Express: next('route') is no error", async () => {
    const statuses = [401, 200];
    const app = express()
      .post('/orders', forExpress(semel, CALLERS), (_req, _res, next) => next('route'))
      .post('/orders', (_, res) => res.sendStatus(Number(statuses.shift())));
    const post = caller(await listen(createServer(app)));
    for (const expected of [401, 200, 'replayed']) assert.equal(await result(post()), expected);
  });

  it('bounds the memory for all large bodies', async () => {
    const [entered, finish] = [gate(), gate()];
    const large = { body: Buffer.alloc(300_000) };
    const app = express().use(
      forExpress(semel, { ...CALLERS, maxBodyBytes: 400_000, maxBufferedBytes: 400_000 }),
      async (req, res) => {
        entered.open();
        if (req.path === '/slow') await finish.opened;
        res.end();
      },
    );
    const url = await listen(createServer(app));
    const first = caller(url)(large, '/slow');
    await entered.opened;
    assert.deepEqual(
      [await result(caller(url)(large)), await result(caller(url)({ body: 'a' }))],
      ['unavailable', 200],
    );
    finish.open();
    assert.deepEqual([await result(first), await result(caller(url)(large))], [200, 200]);
  });

  it('takes a header by its name, and no value outside the contract', async () => {
    const options = { ...CALLERS, header: 'X-Key', required: true };
    const post = caller('', new Hono().post('/orders', forHono(semel, options), (c) => c.body(null, 202)).request);
    assert.deepEqual([await result(post()), await result(post({ headers: { 'x-key': 'k' } }))], ['key_missing', 202]);
    for (const bad of [
      { release: [202] },
      { maxResponseBytes: 10 << 20 },
      { required: 'false' },
      { replaySeconds: 0 },
    ]) {
      assert.throws(() => forHono(semel, bad as object), new RegExp(`${Object.keys(bad)}: expected`));
    }
    assert.throws(() => forHono(semel, { ...CALLERS, relase: [400] } as object), /relase: unknown option/);
  });
});
