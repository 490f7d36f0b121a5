// The same application in each framework.
import { createServer, type Server } from 'node:http';
import { createRequire } from 'node:module';
import { Readable } from 'node:stream';
import { createAdaptorServer } from '@hono/node-server';
import express from 'express';
import Fastify from 'fastify';
import { Hono } from 'hono';
import type { Claim, Semel } from 'semel';
import { idempotency as forExpress, type IdempotencyOptions } from 'semel/express';
import { idempotency as forFastify } from 'semel/fastify';
import { idempotency as forHono } from 'semel/hono';
import { withCallers } from './http.js';
import { listen } from './server.js';

export interface Reply {
  status?: number;
  headers?: Record<string, string>;
  body?: string | Buffer | Readable;
}

/** The application's error handler responds with `answer`. Express and Fastify leave other errors to their default. */
export class OwnError extends Error {
  constructor(
    readonly answer: number,
    readonly status?: number,
  ) {
    super('refused');
  }
}

export type Handler = (request: { path: string; body: unknown; claim?: Claim }) => Reply | Promise<Reply>;
export type Options = Omit<IdempotencyOptions, 'principal' | 'tenant'> & {
  principal?: 'shared' | (() => string | undefined);
};
/** Serves `handler` on every path. `/required` requires a key. */
type App = (semel: Semel, options: Options, handler: Handler) => Promise<string>;

function expressApp(framework: typeof express, parseFirst: boolean): App {
  return (semel, options, handler) => {
    const app = framework().set('env', 'test');
    const parsers = [framework.json(), framework.text(), framework.urlencoded({ extended: true })];
    if (parseFirst) app.use(parsers);
    const route: express.RequestHandler = async (req, res, next) => {
      try {
        const {
          status = 201,
          headers = {},
          body,
        } = await handler({ path: req.path, body: req.body, claim: req.semel });
        res.status(status).set(headers);
        if (body instanceof Readable) body.pipe(res);
        else res.send(body);
      } catch (error) {
        next(error);
      }
    };
    app.post('/required', forExpress(semel, { ...withCallers(options), required: true }), parsers, route);
    app.use(forExpress(semel, withCallers(options)), parsers, route);
    const respond: express.ErrorRequestHandler = (error, _req, res, next) =>
      error instanceof OwnError ? void res.sendStatus(error.answer) : next(error);
    return listen(createServer(app.use(respond)));
  };
}

export const apps: Record<string, App> = {
  'Express 5': expressApp(express, false),
  'Express 5 after its parsers': expressApp(express, true),
  'Express 4': expressApp(createRequire(import.meta.url)('express4'), false),

  async Fastify(semel, options, handler) {
    const app = Fastify();
    app.setErrorHandler((error, _request, reply) =>
      error instanceof OwnError ? reply.code(error.answer).send('refused') : reply.send(error),
    );
    app.addContentTypeParser('*', { parseAs: 'buffer' }, (_, body, done) => done(null, body));
    await app.register(forFastify(semel, withCallers(options)));
    for (const path of ['/required', '*']) {
      app.all(path, { config: { idempotency: { required: path === '/required' } } }, async (request, reply) => {
        const {
          status = 201,
          headers = {},
          body,
        } = await handler({ path: request.url, body: request.body, claim: request.semel });
        return reply.code(status).headers(headers).send(body);
      });
    }
    await app.ready();
    return listen(app.server);
  },

  Hono(semel, options, handler) {
    const app = new Hono().onError(
      (error: Error & { status?: number; statusCode?: number }) =>
        new Response('failed', {
          status: error instanceof OwnError ? error.answer : (error.status ?? error.statusCode ?? 500),
        }),
    );
    for (const path of ['/required', '*']) {
      app.all(path, forHono(semel, { ...withCallers(options), required: path === '/required' }), async (c) => {
        const parsed = await (c.req.header('content-type') === 'application/json' ? c.req.json() : c.req.text());
        const { status = 201, headers, body } = await handler({ path: c.req.path, body: parsed, claim: c.var.semel });
        return new Response(body instanceof Readable ? Readable.toWeb(body) : body, { status, headers });
      });
    }
    return listen(createAdaptorServer(app) as Server);
  },
};
