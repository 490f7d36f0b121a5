import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { createServer, type ServerResponse } from 'node:http';
import { createRequire } from 'node:module';
import { describe, it } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import {
  BadRequestException,
  Body,
  type CallHandler,
  Controller,
  ForbiddenException,
  HttpException,
  type INestApplication,
  ParseIntPipe,
  Post,
  Res,
  SerializeOptions,
  UnauthorizedException,
  UploadedFile,
  UseInterceptors,
} from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { ExpressAdapter, FileInterceptor } from '@nestjs/platform-express';
import { FastifyAdapter } from '@nestjs/platform-fastify';
import compression from 'compression';
import express from 'express';
import { catchError, map, mergeMap, type OperatorFunction, retry, takeUntil, throwError, throwIfEmpty } from 'rxjs';
import { type Claim, DeclinedError, NoEffectError, type Steps } from 'semel';
import { idempotency } from 'semel/express';
import { CurrentClaim, type IdempotencyOptions, Idempotent, type NestRequest, SemelModule } from 'semel/nestjs';
import { gate, mustNotRun, timeOut } from './faults.js';
import { CALLERS, caller, JSON_TYPE, result } from './http.js';
import { listen, startNode } from './server.js';

const node = await startNode();

/** A token is `user.serial`. */
const as = (token?: string, body = '{"cents":100}') => ({
  headers: { ...JSON_TYPE, ...(token && { authorization: token }) },
  body,
});

const userOf = ({ user }: NestRequest) => user?.sub || undefined;

interface Setup {
  options?: IdempotencyOptions;
  outer?: OperatorFunction<unknown, unknown>;
  inner?: OperatorFunction<unknown, unknown>;
  configure?(app: INestApplication): void;
  /** What the module says about them. */
  callers?: IdempotencyOptions;
  withoutModule?: boolean;
  Module?: typeof SemelModule;
}

for (const Adapter of [ExpressAdapter, FastifyAdapter]) {
  async function start(
    handler: (claim: Claim, res?: ServerResponse) => unknown = () => randomUUID(),
    setup: Setup = {},
  ) {
    const inner = UseInterceptors({
      intercept: (_: unknown, next: CallHandler) => next.handle().pipe(setup.inner ?? map((data) => data)),
    });
    @Controller()
    @Idempotent({ required: true })
    class Orders {
      @Post('orders')
      @inner
      @Idempotent(setup.options)
      create(@CurrentClaim() claim: Claim) {
        return handler(claim);
      }

      @Post('inherited')
      @inner
      inherited(@CurrentClaim() claim: Claim) {
        return handler(claim);
      }

      @Post('piped')
      @inner
      piped(@Body('cents', ParseIntPipe) _cents: number, @CurrentClaim() claim: Claim) {
        return handler(claim);
      }

      @Post('raw')
      raw(@Res() res: ServerResponse, @CurrentClaim() claim: Claim) {
        return handler(claim, Object(res).raw ?? res);
      }

      @Post('files')
      @UseInterceptors(FileInterceptor('file', { limits: { fileSize: 10 } }))
      upload(@UploadedFile() file: { buffer: Buffer }) {
        return String(file.buffer);
      }
    }
    const client = node.client({ drainTimeoutMs: 60_000 });
    const imports = setup.withoutModule
      ? []
      : [
          (setup.Module ?? SemelModule).forRoot({
            client,
            storeTimeoutMs: 30_000,
            ...(setup.callers ?? { principal: userOf }),
          }),
        ];
    const app = await NestFactory.create({ module: class Root {}, imports, controllers: [Orders] }, new Adapter(), {
      logger: false,
      abortOnError: false,
    });
    const revoked = new Set<string>();
    app.useGlobalGuards({
      canActivate(context) {
        const request = context.switchToHttp().getRequest();
        const token = request.headers.authorization;
        if (revoked.has(token)) throw new UnauthorizedException();
        request.user = token && { sub: token.split('.')[0] };
        return true;
      },
    });
    app.useGlobalInterceptors({ intercept: (_, next) => next.handle().pipe(setup.outer ?? map((data) => ({ data }))) });
    if (Adapter === ExpressAdapter) app.use(compression({ threshold: 0 }));
    setup.configure?.(app);
    app
      .getHttpServer()
      .unref()
      .on('connection', (socket: { unref(): void }) => socket.unref());
    await app.listen(0, '127.0.0.1');
    const url = await app.getUrl();
    return { app, url, revoked, post: caller(url) };
  }

  describe(`NestJS with ${Adapter.name}`, () => {
    it("cancels a user's key before the request", async () => {
      const { post } = await start(mustNotRun, { callers: {}, configure: (app) => app.setGlobalPrefix('api') });
      const key = randomUUID();
      await node.client().cancel({ operation: 'POST /api/orders', key, principal: 'ann' });
      const response = await post({ headers: { authorization: 'ann.1', 'idempotency-key': key } }, '/api/orders');
      assert.deepEqual([response.status, Object(await response.json()).effect], [410, 'none']);
    });

    it('refuses a guest before the claim, unless the route says what tells guests apart', async (t) => {
      const handler = t.mock.fn(() => 'paid');
      const [unstated, stated] = [await start(handler, { callers: {} }), await start(handler, { callers: CALLERS })];
      assert.deepEqual([await result(unstated.post(as())), handler.mock.callCount()], [500, 0]);
      assert.equal(await result(unstated.post(as('ann.1'))), 201);
      for (const expected of [201, 'replayed']) assert.equal(await result(stated.post(as())), expected);
      await assert.rejects(start(handler, { callers: { ...CALLERS, release: [] } }), /release: \[401\]/);
    });

    it('authorizes a replay, and gives each user their own keys', async () => {
      const { post, revoked, url } = await start();
      const first = await (await post(as('ann.1'))).text();
      assert.match(first, /^{"data":"[\w-]+"}$/);
      revoked.add('ann.1');
      assert.equal(await result(post(as('ann.1'))), 401);
      assert.equal(await (await post(as('ann.2'))).text(), first);
      assert.equal(await result(post(as('ann.2', '{"cents":999}'))), 'key_reused');
      assert.equal(await result(post(as())), 'key_reused');
      assert.equal(await result(post(as('bob.1'))), 201);
      assert.equal(await result(fetch(`${url}/orders`, { method: 'POST' })), 'key_missing');
    });

    it("does not give a user a guest's response", async () => {
      const { post } = await start();
      assert.deepEqual([await result(post(as())), await result(post(as('ann.1')))], [201, 'key_reused']);
    });

    it("sees the exception, and replays the filter's response past an interceptor that maps errors", async () => {
      const errors = [new NoEffectError('refused'), new HttpException('declined', 402), new Error('provider')];
      const { post, url } = await start(() => Promise.reject(errors.shift()), {
        outer: catchError((error) =>
          Promise.reject(Object.assign(new Error(error.message), { answer: error.status ?? 429 })),
        ),
        configure: (app) =>
          app.useGlobalFilters({
            catch: (error, host) => host.switchToHttp().getResponse().status(error.answer).send(error.message),
          }),
      });
      for (const expected of [429, 402, 'replayed']) assert.equal(await result(post()), expected);
      assert.equal(await (await post()).text(), 'declined');
      const other = caller(url);
      for (const expected of [429, 'outcome_indeterminate']) assert.equal(await result(other()), expected);
    });

    it('runs once inside interceptors that retry, refuse afterwards or time out', async (t) => {
      const entered = gate();
      const cases: [() => unknown, Setup, ...unknown[]][] = [
        [timeOut, { outer: retry(2) }, 500, 'outcome_indeterminate'],
        [
          () => 1,
          {
            outer: map(() => {
              throw new ForbiddenException();
            }),
          },
          403,
          'outcome_indeterminate',
        ],
        [
          () => {
            entered.open();
            return gate().opened;
          },
          {
            options: { onFailure: 'retry' },
            outer: (source) => (calls++ ? source : source.pipe(takeUntil(entered.opened), throwIfEmpty())),
          },
          500,
          'in_progress',
        ],
      ];
      let calls = 0;
      for (const [work, setup, ...answers] of cases) {
        const handler = t.mock.fn(work);
        const { post } = await start(handler, setup);
        for (const expected of answers) assert.equal(await result(post()), expected);
        assert.equal(handler.mock.callCount(), 1);
      }
    });

    for (const [does, work, inner, status] of [
      ['retries', timeOut, retry(2), 500],
      ['refuses afterwards', () => 1, mergeMap(() => Promise.reject(new ForbiddenException())), 403],
      [
        'refuses at once',
        () => 1,
        map(() => {
          throw new ForbiddenException();
        }),
        403,
      ],
      ['maps errors', timeOut, catchError(() => Promise.reject(new HttpException('busy', 429))), 429],
    ] as const) {
      it(`runs once inside a route's interceptor that ${does}`, async (t) => {
        const handler = t.mock.fn(work);
        const { url } = await start(handler, { inner });
        const post = caller(url);
        for (const path of ['/orders', '/inherited']) {
          for (const expected of [status, 'outcome_indeterminate'])
            assert.equal(await result(post({}, path)), expected);
        }
        assert.equal(handler.mock.callCount(), 2);
      });
    }

    it('frees the key if a pipe rejects the request, but not if the handler does', async (t) => {
      const failing = { transform: (value: unknown) => (value === 'down' ? timeOut() : sleep(1, value)) };
      const errors = [new BadRequestException()];
      const handler = t.mock.fn(() => (errors.length > 0 ? throwError(() => errors.shift()) : 'paid'));
      const { post, url } = await start(handler, { configure: (app) => app.useGlobalPipes(failing) });
      const results = [];
      for (const send of [post, caller(url)]) {
        for (const cents of ['x', 'down', 1, 1, 2]) {
          results.push(await result(send(as('ann.1', JSON.stringify({ cents })), '/piped')));
        }
      }
      assert.deepEqual(results, [400, 500, 400, 'replayed', 'key_reused', 400, 500, 201, 'replayed', 'key_reused']);
      assert.equal(handler.mock.callCount(), 2);
    });

    it("records an interceptor's own answer to a pipe's error", async () => {
      const { post } = await start(undefined, { inner: catchError(async () => 'queued') });
      for (const expected of [201, 'replayed']) assert.equal(await result(post(as('ann.1', '{}'), '/piped')), expected);
    });

    it('sends and replays a response that an error follows', async () => {
      const { post } = await start((_, res) => res?.writeHead(201).end('paid') && timeOut());
      assert.deepEqual([await (await post({}, '/raw')).text(), await result(post({}, '/raw'))], ['paid', 'replayed']);
    });

    it('replays events that went on after their caller had left', async () => {
      const [controller, closed] = [new AbortController(), gate()];
      const { app, post } = await start(async (_, res) => {
        res?.writeHead(200, { 'content-type': 'text/event-stream' }).write('1');
        controller.abort();
        await closed.opened.then(() => sleep(20));
        res?.end('2');
      });
      app.getHttpServer().prependListener('request', (_: unknown, res: ServerResponse) => res.on('close', closed.open));
      await assert.rejects(result(post({ signal: controller.signal }, '/raw')));
      assert.equal(await (await post({ headers: { prefer: 'wait=30' } }, '/raw')).text(), '12');
    });

    it('takes the module of the CommonJS build', async () => {
      const { post } = await start(undefined, { Module: createRequire(import.meta.url)('semel/nestjs').SemelModule });
      for (const expected of [201, 'replayed']) assert.equal(await result(post(as())), expected);
    });

    it('frees the key if an outer timeout comes during the claim', async () => {
      let calls = 0;
      const { post } = await start(undefined, {
        outer: (source) => (calls++ ? source : source.pipe(takeUntil(sleep(0)), throwIfEmpty())),
      });
      assert.equal(await result(post(as())), 500);
      assert.equal(await result(post({ ...as(), headers: { ...JSON_TYPE, prefer: 'wait=30' } })), 201);
    });

    it('runs no key again that outer middleware has run, or the other way round', async () => {
      const old = await listen(
        createServer(
          express().use(idempotency(node.client(), { ...CALLERS, storeTimeoutMs: 30_000 }), (_, res) =>
            res.sendStatus(201),
          ),
        ),
      );
      const { url } = await start(undefined, { callers: {} });
      const [upgraded, reverted] = [caller(''), caller('')];
      assert.equal(await result(upgraded(as('ann.1'), `${old}/orders`)), 201);
      assert.equal(await result(upgraded(as('ann.1'), `${url}/orders`)), 'replayed');
      assert.equal(await result(upgraded(as('bob.1'), `${url}/orders`)), 'key_reused');
      assert.equal(await result(reverted(as('ann.1'), `${url}/orders`)), 201);
      assert.notEqual(await result(reverted(as('ann.1'), `${old}/orders`)), 201);
    });

    it('waits on close for a handler whose caller has left', async (t) => {
      // After the abort, fetch may open a spare connection. The server waits for it, but nothing keeps the process alive.
      const keepAlive = setInterval(() => {}, 1000);
      t.after(() => clearInterval(keepAlive));
      const controller = new AbortController();
      let owned: Claim | undefined;
      const { app, post } = await start((claim) => {
        owned = claim;
        controller.abort();
        return sleep(300);
      });
      await assert.rejects(post({ signal: controller.signal }));
      await app.close();
      assert.equal(owned && (await node.client().records.get(owned.record))?.state, 'completed');
    });

    it('answers refusals, and replays no value that a serializer would filter', async (t) => {
      const [client, operation] = [node.client(), randomUUID()];
      const decline = (steps: Steps) => steps.once('charge', () => Promise.reject(new DeclinedError()));
      let record!: Claim['record'];
      const pay = client.durable('pay', decline);
      @Controller()
      class Shop {
        @Post('durable')
        durable() {
          return pay(null, { key: operation, principal: 1 });
        }

        @Post('refusal')
        @Idempotent()
        refusal() {
          throw new DeclinedError();
        }

        @Post('orders')
        @Idempotent({ operation })
        @SerializeOptions({ excludePrefixes: ['cost'] })
        orders(@CurrentClaim() claim: Claim) {
          record = claim.record;
          return timeOut();
        }
      }
      const imports = [SemelModule.forRoot({ client, principal: () => 'ann', storeTimeoutMs: 60_000 })];
      const app = await NestFactory.create({ module: class Root {}, imports, controllers: [Shop] }, new Adapter(), {
        logger: false,
      });
      t.after(() => app.close());
      await app.listen(0, '127.0.0.1');
      const post = caller(await app.getUrl());
      for (const path of ['/durable', '/refusal']) assert.equal(await result(post(as(), path)), 'declined');
      assert.equal(await result(post(as())), 500);
      const verdict = { verdict: 'completed', evidence: 'found', result: { cost: 'secret' } } as const;
      await client.records.resolve(await client.records.investigate(record), verdict);
      assert.equal(await result(post(as())), 'outcome_not_stored');
    });

    it('does not start with a bad option or without its module', async () => {
      await assert.rejects(start(undefined, { options: { recordHeaders: ['Set-Cookie'] } }), /recordHeaders/);
      await assert.rejects(start(undefined, { withoutModule: true }), /Semel/);
    });

    if (Adapter !== ExpressAdapter) return;

    it('compares uploads', async () => {
      const { post } = await start();
      const upload = (content: string) => {
        const body = new FormData();
        body.set('file', new Blob([content]), 'a.txt');
        return post({ body }, '/files');
      };
      assert.equal(await result(upload('far too large')), 413);
      assert.deepEqual(await (await upload('one')).json(), { data: 'one' });
      assert.deepEqual([await result(upload('one')), await result(upload('two'))], ['replayed', 'key_reused']);
    });

    it('refuses to run inside the middleware, which would replay before the guards', async (t) => {
      const handler = t.mock.fn();
      const { post } = await start(handler, { configure: (app) => app.use(idempotency(node.client(), CALLERS)) });
      assert.deepEqual([await result(post()), await result(post()), handler.mock.callCount()], [500, 500, 0]);
    });
  });
}
