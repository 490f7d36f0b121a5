// Libraries other than ORMs that are too large for the SDK's own devDependencies.
import assert from 'node:assert/strict';
import { createServer } from 'node:http';
import { it } from 'node:test';
import { Controller, Get, Headers, type INestApplication, Patch, Post, Put, Query } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { ExpressAdapter } from '@nestjs/platform-express';
import { ApiHeader, DocumentBuilder, SwaggerModule } from '@nestjs/swagger';
import { Idempotent, SemelModule } from 'semel/nestjs';
import Stripe from 'stripe';
import { durableCall, fresh, mustNotRun, timeOut } from '../faults.js';
import { caller, result } from '../http.js';
import { listen, startKit } from '../server.js';

const kit = await startKit();

it("replays Stripe's own objects", async () => {
  const price = { id: 'price_1', object: 'price', unit_amount_decimal: '19.99', metadata: {} };
  const provider = createServer((req, res) =>
    res.end(
      JSON.stringify(req.url === '/v1/prices' && req.method === 'GET' ? { object: 'list', data: [price] } : price),
    ),
  );
  const { hostname: host, port } = new URL(await listen(provider));
  const stripe = new Stripe('sk_test_1', { host, port, protocol: 'http', telemetry: false });
  const payload = JSON.stringify({ id: 'evt_1', object: 'event', data: { object: price } });
  const signature = stripe.webhooks.generateTestHeaderString({ payload, secret: 'secret' });
  for (const call of [
    () => stripe.prices.create({ currency: 'eur' }),
    () => stripe.prices.list(),
    async () => ({ nested: [await stripe.prices.retrieve('price_1')] }),
    () => stripe.webhooks.constructEvent(payload, signature, 'secret'),
  ] as (() => unknown)[]) {
    const params = { ...fresh(), request: await call() };
    const expected = JSON.parse(JSON.stringify(params.request));
    assert.deepEqual((await kit.client.run(params, call)).value, expected);
    assert.deepEqual((await kit.client.run({ ...params, request: await call() }, mustNotRun)).value, expected);
  }
  const call = durableCall(kit.client, async (steps) => {
    const send = (idempotencyKey: string) => stripe.prices.create({ currency: 'eur' }, { idempotencyKey });
    const stored = await steps.resend('price', send, { withinSeconds: 82_800 });
    return stored.unit_amount_decimal satisfies string | null;
  });
  assert.equal(await call(), '19.99');
});

it("holds the key if NestJS calls a failing handler without the request's context", async () => {
  const loseContext = { transform: () => Reflect.get(globalThis, Symbol.for('semel.nest.calling')).disable() };
  @Controller()
  class Orders {
    @Post('orders') @Idempotent() create(@Query(loseContext) _query: unknown) {
      return timeOut();
    }
  }
  const imports = [
    SemelModule.forRoot({ client: kit.client, principal: 'shared', release: [401], storeTimeoutMs: 30_000 }),
  ];
  const root = { module: class Root {}, imports, controllers: [Orders] };
  const app = await NestFactory.create(root, new ExpressAdapter() as never, { logger: false, abortOnError: false });
  const post = caller(await listen((await (app as INestApplication).init()).getHttpServer()));
  assert.deepEqual([await result(post()), await result(post())], [500, 'outcome_indeterminate']);
});

it("lists the key's header in the OpenAPI document of NestJS", async () => {
  @Controller()
  @Idempotent()
  class Orders {
    @Post('inherited') inherited() {}
    @Get('read') read() {}
    @Put('unlisted') unlisted() {}
    @Patch('optional') @Idempotent({ required: false, header: 'x-request-key' }) optional() {}
    @Post('webhook') @Idempotent({ preset: 'stripe-webhook', release: [400] }) webhook() {}
    @Post('declared') @ApiHeader({ name: 'idempotency-key' }) declared() {}
    @Post('taken') taken(@Headers('idempotency-key') _key: string) {}
  }
  @Controller()
  class Others {
    @Post('shop') @ApiHeader({ name: 'X-Shop' }) @Idempotent() shop() {}
    @Post('unprotected') unprotected() {}
  }
  // TypeScript writes this with emitDecoratorMetadata.
  Reflect.defineMetadata('design:paramtypes', [String], Orders.prototype, 'taken');
  const imports = [SemelModule.forRoot({ client: kit.client, required: true })];
  const root = { module: class Root {}, imports, controllers: [Orders, Others] };
  const app = await NestFactory.create(root, new ExpressAdapter() as never, { logger: false, abortOnError: false });
  const { paths } = SwaggerModule.createDocument(app, new DocumentBuilder().build());
  const headers = Object.entries(paths).map(([path, operations]) => {
    const parameters: { name: string; required?: boolean }[] = Object.values(operations)[0].parameters;
    return [path, ...parameters.map(({ name, required }) => (required ? `${name}!` : name))].join(' ');
  });
  assert.deepEqual(headers, [
    '/inherited Idempotency-Key!',
    '/read',
    '/unlisted Idempotency-Key',
    '/optional X-Request-Key',
    '/webhook',
    '/declared idempotency-key',
    '/taken idempotency-key!',
    '/shop X-Shop Idempotency-Key!',
    '/unprotected',
  ]);
});
