// Every entry point of the TypeScript SDK: `node shop.mjs PORT`. See ../README.md.
import { randomUUID } from 'node:crypto';
import { createServer } from 'node:http';
import { json } from 'node:stream/consumers';
import { IdempotencyConfig } from '@aws-lambda-powertools/idempotency';
import { getRequestListener } from '@hono/node-server';
import express from 'express';
import Fastify from 'fastify';
import { Hono } from 'hono';
import pg from 'pg';
import { consume, importRows, Semel } from 'semel';
import { idempotency as forExpress } from 'semel/express';
import { idempotency as forFastify } from 'semel/fastify';
import { idempotency as forHono } from 'semel/hono';
import { Receipts } from 'semel/pg';
import { makeIdempotent, SemelPersistenceLayer } from 'semel/powertools';

const WINDOW_S = 20 * 366 * 86400;
const semel = new Semel();
const receipts = new Receipts(semel, new pg.Pool({ connectionString: process.env.DATABASE_URL }));
await receipts.createTable();

function effect() {
  const order = randomUUID().slice(0, 8);
  console.log('order', order);
  return order;
}

function principal(context) {
  const user = decodeURIComponent((context.headers ?? context.req.header())['x-user'] ?? '');
  return /^\d+$/.test(user) ? Number(user) : user || undefined;
}

const respond = (_, res) => res.send(effect());
const frameworks = {
  express: (options) => express().use(forExpress(semel, options), respond),
  parsed: (options) => express().use(express.json(), express.urlencoded(), forExpress(semel, options), respond),
  hono: (options) => {
    const app = new Hono().use(forHono(semel, options)).all('*', (c) => c.text(effect()));
    return getRequestListener(app.fetch, { overrideGlobalObjects: false });
  },
  fastify: async (options) => {
    const app = Fastify();
    app.addContentTypeParser('*', { parseAs: 'buffer' }, async (_, body) => body);
    await app.register(forFastify(semel, options));
    for (const route of ['/customers/:id/pay', '*']) app.all(route, async () => effect());
    await app.ready();
    return app.routing;
  },
};
const apps = {};
for (const [name, create] of Object.entries(frameworks)) {
  apps[name] = await create({ credentialHeaders: ['Authorization'], release: [401] });
  apps[`${name}-user`] = await create({ principal });
  apps[`${name}-shared`] = await create({ principal: 'shared', release: [401] });
}

const typed = { due: new Date(0), cents: 1990n, scan: Buffer.from([0, 255]) };
class Order {
  request;
  note = '';
  count = 0;
  currency = 'EUR';
}

const functions = {};
function durable(name, { key, principal = 'anonymous', request }, formerly = []) {
  functions[name] ??= semel.durable(name, (steps) => steps.once('order', effect), { formerly });
  return functions[name](request, { key, principal });
}

const calls = {
  run: async (params) => (await semel.run(params, effect)).value,
  typed: (params) => calls.run({ ...params, request: [params.request, typed] }),
  classes: (params) => calls.run({ ...params, request: Object.assign(new Order(), { request: params.request }) }),
  ignoring: (params) => calls.run({ ...params, request: [params.request, Date.now()], ignore: ['/1'] }),
  claim: async (params) => {
    const { claim } = await semel.claim(params);
    await claim?.complete(effect());
  },
  durable: (params) => durable(params.operation, params),
  moved: (params) => durable('order.moved', params, ['order.submit', 'POST /Carts/']),
  binary: (params) => calls.consumer({ ...params, key: Buffer.concat([Buffer.from(params.key), Buffer.of(255)]) }),
  consumer: async (params) => (await consume(semel, params, effect)).action,
  receipts: async (params) => (await receipts.run(params, effect)).value,
  import: async ({ key, request, ...params }) =>
    (await importRows(semel, { ...params, rows: [request], key: () => key }, () => void effect())).failed,
  powertools: ({ operation, principal, ...event }) =>
    makeIdempotent(async (_) => effect(), {
      persistenceStore: new SemelPersistenceLayer({ client: semel, principal }),
      keyPrefix: operation,
      config: new IdempotencyConfig({
        eventKeyJmesPath: 'key',
        payloadValidationJmesPath: 'request',
        expiresAfterSeconds: WINDOW_S,
      }),
    })(event),
};

createServer(async (req, res) => {
  if (req.url !== '/call') return apps[req.headers['idempotency-key'].match(/[\w-]+/)[0]](req, res);
  try {
    const { entry, principal, ...params } = await json(req);
    res.end(String(await calls[entry]({ ...params, principal: principal ?? undefined })));
  } catch (error) {
    res.writeHead(500).end(String(error.cause ?? error));
  }
}).listen(Number(process.argv[2]), '127.0.0.1');
