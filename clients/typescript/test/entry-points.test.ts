// One key at two entry points, in the setups that the conformance application does not have.
import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { createServer, type IncomingMessage, request, type Server, type ServerResponse } from 'node:http';
import { createRequire } from 'node:module';
import { buffer, text } from 'node:stream/consumers';
import { describe, it } from 'node:test';
import { gzipSync, zstdCompressSync } from 'node:zlib';
import { createAdaptorServer } from '@hono/node-server';
import express from 'express';
import { Hono } from 'hono';
import { mount } from 'hono/mount';
import { NoEffectError } from 'semel';
import { idempotency as forExpress } from 'semel/express';
import { idempotency as forHono } from 'semel/hono';
import { apps, type Options } from './apps.js';
import { CALLERS, caller, FORM_TYPE, JSON_TYPE, result, withCallers } from './http.js';
import { listen, startNode, startProxy } from './server.js';

const node = await startNode();
const semel = node.client();
const express4: typeof express = createRequire(import.meta.url)('express4');
const json = (body: string) => ({ headers: JSON_TYPE, body });
const form = (body: string) => ({ headers: FORM_TYPE, body });

async function serve(before: express.RequestHandler[], options: Options = {}, framework = express) {
  const app = framework().set('env', 'test');
  app
    .use('/orders', before, forExpress(semel, withCallers({ storeTimeoutMs: 30_000, ...options })))
    .use((_, res) => res.end());
  return `${await listen(createServer(app))}/orders`;
}

describe('Express after its parsers', { concurrency: true }, () => {
  for (const [version, framework] of Object.entries({ 4: express4, 5: express })) {
    it(`${version}: replays at an entry point that has the bytes, unless the parser lost something`, async () => {
      const parsers = [framework.json(), framework.text(), framework.urlencoded({ extended: true })];
      const options = { ignore: ['/at'] };
      const [parsed, raw] = [await serve(parsers, options, framework), await serve([], options)];
      const cases: [RequestInit, string][] = [
        [json('{"z": [1.0, 19.99, null], "10": "\\u00e9", "__proto__": {}, "at": 1e30}'), 'replayed'],
        [json('{"card": "42424242424242424242"}'), 'replayed'],
        [json('{ }'), 'replayed'],
        [json(''), 'replayed'],
        [{ headers: { ...JSON_TYPE, 'content-encoding': 'gzip' }, body: gzipSync('[1]') }, 'replayed'],
        [{ headers: { 'content-type': 'text/plain', 'content-encoding': 'gzip' }, body: gzipSync('é') }, 'replayed'],
        [form('b=%C3%A9+1&a=2&a=1&m[y]=&m[x]=1&items[0][price]=p&expand[]=c'), 'replayed'],
        [form('a[]=1&a[]=2'), 'key_reused'],
        [json('[9007199254740992]'), 'key_reused'],
      ];
      for (const [init, expected] of cases) {
        const post = caller('');
        const results = [];
        for (const url of [parsed, parsed, raw]) results.push(await result(post(init, url)));
        assert.deepEqual(results, [200, 'replayed', expected], String(init.body));
      }
    });
  }

  it('tells different bodies apart', async () => {
    const url = await serve([express.json(), express.urlencoded({ extended: true })]);
    const post = caller('');
    assert.equal(await result(post(form('a=1&a=2'), url)), 200);
    for (const init of [form('a=2&a=1'), form('a=1,2'), form('a=1%26a%3D2'), json('{"a":["1","2"]}')]) {
      assert.equal(await result(post(init, url)), 'key_reused');
    }
  });

  it('takes a key from a string, but not from a number that may be rounded', async () => {
    const options = { keyFrom: { json: '/id' } };
    const [parsed, raw, post] = [await serve([express.json()], options), await serve([], options), caller('')];
    assert.equal(await result(post(json('{"id":"evt_1"}'), parsed)), 200);
    assert.equal(await result(post(json('{"id":"evt_1"}'), raw)), 'replayed');
    assert.match(await (await post(json('{"id":9007199254740993}'), parsed)).text(), /cannot be read exactly/);
  });

  it("does not take Express 4's empty object for the body", async () => {
    for (const [member, expected] of Object.entries({ rawBody: [200, 'key_reused'], elsewhere: [500, 500] })) {
      const read: express.RequestHandler = async (req, _, next) => {
        Object.assign(req, { [member]: await text(req) });
        next();
      };
      const [url, post] = [await serve([express4.json(), read], {}, express4), caller('')];
      assert.deepEqual([await result(post({ body: '100' }, url)), await result(post({ body: '999' }, url))], expected);
    }
  });
});

it('counts a credential header that earlier middleware has set', async () => {
  const users = ['a', 'a', 'b'];
  const authenticate: express.RequestHandler = (req, _, next) => {
    req.headers['x-user-id'] = users.shift();
    next();
  };
  const [url, post] = [await serve([authenticate]), caller('')];
  for (const expected of [200, 'replayed', 'key_reused']) assert.equal(await result(post({}, url)), expected);
});

it('holds the key after an error status if the router hides its errors', async () => {
  const protect = forExpress(semel, { ...CALLERS, storeTimeoutMs: 30_000 });
  const router = express.Router().use(protect, (req, res) => res.writeHead(Number(req.url.slice(1))).end());
  const url = await listen(createServer((req, res) => router(req as never, res as never, assert.fail)));
  for (const [status, retry] of [
    [201, 'replayed'],
    [429, 'outcome_indeterminate'],
  ]) {
    const post = caller('');
    for (const expected of [status, retry]) assert.equal(await result(post({}, `${url}/${status}`)), expected);
  }
});

it('names a record by the whole path in a mounted Hono application', async () => {
  const inner = new Hono().post('/7', forHono(semel, CALLERS), (c) => c.text('ok'));
  const url = await listen(createAdaptorServer(new Hono().all('/orders/*', mount(inner.fetch))) as Server);
  const post = caller('');
  assert.equal(await result(post({}, `${url}/orders/7`)), 200);
  assert.equal(await result(post({}, `${await serve([])}/7`)), 'replayed');
});

/** Unlike fetch, it decodes neither headers nor the body. */
async function postRaw(url: string, headers: Record<string, string>): Promise<IncomingMessage> {
  const [response] = await once(request(url, { method: 'POST', headers, agent: false }).end(), 'response');
  return response;
}

/** The two headers of a first response, and those of its replay. */
async function namesOfFile(url: string): Promise<unknown[][]> {
  const [key, seen] = [randomUUID(), [] as unknown[][]];
  for (const replayed of [undefined, 'true']) {
    const response = await postRaw(url, { 'idempotency-key': key });
    await text(response);
    assert.equal(response.headers['idempotent-replayed'], replayed);
    seen.push([response.headers['content-disposition'], response.headers.link]);
  }
  return seen;
}

const FILE_NAMES = ['Müller.txt', Buffer.from('Müller.txt').toString('latin1')];

it('replays a header with the bytes of the first response, however Node.js has encoded it', async () => {
  const endings: ((res: ServerResponse) => unknown)[] = [
    (res) => res.end('ab'),
    (res) => res.end('ab', 'latin1'),
    (res) => res.end(Buffer.from('ab')),
    (res) => res.writeHead(200).end('ab'),
    (res) => res.write('a', () => res.end('b')),
    (res) => [res.flushHeaders(), res.end('ab')],
  ];
  let respond: (res: ServerResponse) => unknown;
  const protect = forExpress(semel, { ...CALLERS, storeTimeoutMs: 30_000 });
  const url = await listen(createServer(express().use(protect, (_, res) => void respond(res))));
  for (const end of endings)
    for (const name of FILE_NAMES)
      for (const length of [{}, { 'content-length': '2' }]) {
        const headers = new Map(Object.entries({ ...length, 'content-disposition': name, link: name }));
        respond = (res) => end(res.setHeaders(headers as Map<string, string>));
        const [first, replay] = await namesOfFile(url);
        assert.deepEqual(replay, first, `${end} ${[...headers]}`);
      }
});

for (const [name, app] of Object.entries(apps)) {
  it(`${name}: replays a file name with its bytes`, async () => {
    for (const body of ['ab', Buffer.from('ab')])
      for (const file of FILE_NAMES) {
        const headers = { 'content-disposition': `attachment; filename="${file}"`, link: file };
        const [first, replay] = await namesOfFile(
          await app(semel, { storeTimeoutMs: 30_000 }, () => ({ headers, body })),
        );
        assert.deepEqual(replay, first);
      }
  });

  it(`${name}: replays zstd only to a caller that offers it`, async () => {
    const reply = { headers: { 'content-encoding': 'zstd' }, body: zstdCompressSync('paid') };
    const [url, key] = [await app(semel, { storeTimeoutMs: 30_000 }, () => reply), randomUUID()];
    for (const offer of ['zstd', 'gzip', 'zstd']) {
      const response = await postRaw(url, { 'idempotency-key': key, 'accept-encoding': offer });
      const expected = offer === 'zstd' ? [offer, reply.body] : [undefined, Buffer.from('paid')];
      assert.deepEqual([response.headers['content-encoding'], await buffer(response)], expected);
    }
  });

  it(`${name}: keeps the proxy in front from freeing a key after a user's 401 or a relayed 202`, async (t) => {
    const replies = [{ status: 401 }, { status: 202, headers: { 'semel-error': 'pending' } }];
    const inner = await app(semel, { principal: () => 'ann', storeTimeoutMs: 30_000 }, () => replies.shift() ?? {});
    const proxy = await startProxy(node.endpoint, inner);
    t.after(proxy.stop);
    for (const marks of ['outcome_indeterminate', 'pending, outcome_indeterminate']) {
      const post = caller(proxy.endpoint);
      assert.equal((await post()).headers.get('semel-error'), marks);
      assert.equal(await result(post()), 'outcome_indeterminate');
    }
  });

  it(`${name}: tells the proxy in front what an exception means`, async (t) => {
    const errors = [new NoEffectError('refused'), Object.assign(new Error('provider'), { statusCode: 429 })];
    const inner = await app(semel, { storeTimeoutMs: 30_000 }, ({ claim }) => {
      claim?.check();
      return Promise.reject(errors.shift());
    });
    const proxy = await startProxy(node.endpoint, inner);
    t.after(proxy.stop);
    const post = caller(proxy.endpoint);
    for (const expected of [500, 429, 'outcome_indeterminate']) assert.equal(await result(post()), expected);
  });
}
