// The caller leaves. Its retry gets the whole response or an indeterminate key, and never a part.
import assert from 'node:assert/strict';
import { createReadStream, writeFileSync } from 'node:fs';
import { createServer, type Server, type ServerResponse } from 'node:http';
import { PassThrough, Readable } from 'node:stream';
import { text } from 'node:stream/consumers';
import { finished, pipeline } from 'node:stream/promises';
import { describe, it } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { createGzip } from 'node:zlib';
import { createAdaptorServer, type HttpBindings } from '@hono/node-server';
import compression from 'compression';
import express from 'express';
import Fastify, { type RouteHandlerMethod, type RouteShorthandOptions } from 'fastify';
import { type Handler, Hono } from 'hono';
import { streamSSE, streamText } from 'hono/streaming';
import { idempotency as forExpress } from 'semel/express';
import { idempotency as forFastify } from 'semel/fastify';
import { idempotency as forHono } from 'semel/hono';
import { gate } from './faults.js';
import { CALLERS, caller } from './http.js';
import { listen, startNode } from './server.js';

const node = await startNode();
const semel = node.client({ drainTimeoutMs: 60_000 });
const options = { ...CALLERS, storeTimeoutMs: 30_000 };
const impatient = { ...options, abandonAfterMs: 100 };
const CUT = '409 outcome_indeterminate';
const CONTENT = 'x'.repeat(200_000);
const FILE = `${node.directory}/invoice.txt`;
writeFileSync(FILE, CONTENT);

const onExpress = (...handlers: express.RequestHandler[]) =>
  createServer(express().use(forExpress(semel, options), handlers));
const onHono = (handler: Handler<{ Bindings: HttpBindings }>) =>
  createAdaptorServer(new Hono().use(forHono(semel, options)).post('*', handler)) as Server;

async function onFastify(handler: RouteHandlerMethod, route: RouteShorthandOptions = {}) {
  const app = Fastify();
  app.addContentTypeParser('*', (_request, _payload, done) => done(null));
  await app.register(forFastify(semel, options));
  await app.post('*', route, handler).ready();
  return app.server;
}

/** The handler calls `leave`, which resolves once the server has seen the caller go. */
function retryGets(name: string, expected: string, create: (leave: () => Promise<void>) => Server | Promise<Server>) {
  it(name, async () => {
    const [controller, closed] = [new AbortController(), gate()];
    const server = await create(() => {
      controller.abort();
      return closed.opened.then(() => sleep(20));
    });
    const post = caller(await listen(server.on('request', (_, res) => res.on('close', closed.open))));
    const init = { body: 'upload', headers: { 'content-type': 'image/png' } };
    await assert.rejects(post({ ...init, signal: controller.signal }).then((response) => response.text()));
    await closed.opened;
    await semel.flush();
    const retry = await post(init);
    assert.equal(
      `${retry.status} ${retry.headers.get('semel-error') ?? (await retry.text()).replace(CONTENT, 'file')}`,
      expected,
    );
  });
}

const EVENTS = { 'content-type': 'text/event-stream' };

async function* events(leave: () => Promise<void>, stops: () => boolean) {
  yield '1';
  await sleep(20).then(leave);
  yield stops() ? 'stopped' : '2';
}

const WATCHERS: [name: string, expected: string, watch: (res: ServerResponse) => () => boolean][] = [
  ['go on', '200 12', () => () => false],
  ['ask the response', CUT, (res) => () => res.closed],
  ['ask the socket', CUT, (res) => () => !res.req.socket.writable],
  [
    'listen',
    CUT,
    (res) => {
      let closed = false;
      res.once('close', () => {
        closed = true;
      });
      return () => closed;
    },
  ],
];

describe('the caller leaves', { concurrency: true }, () => {
  retryGets('Express: events that stop', CUT, (leave) =>
    onExpress(async (_, res) => {
      res.type('text/event-stream').write('1');
      await leave();
      res.end();
    }),
  );
  retryGets('Express: a piped stream', CUT, (leave) =>
    createServer(
      express().use(forExpress(semel, impatient), (_, res) => {
        new PassThrough().pipe(res).write('1');
        return leave();
      }),
    ),
  );
  for (const [name, expected, watch] of WATCHERS) {
    async function respond(res: ServerResponse, leave: () => Promise<void>) {
      res.writeHead(200, EVENTS);
      for await (const event of events(leave, watch(res))) res.write(event);
      res.end();
    }
    retryGets(`Express: events that ${name}`, expected, (leave) => onExpress((_, res) => respond(res, leave)));
    retryGets(`Express: piped events that ${name}`, expected, (leave) =>
      onExpress((_, res) => void Readable.from(events(leave, watch(res))).pipe(res.set(EVENTS))),
    );
    retryGets(`Fastify: raw events that ${name}`, expected, (leave) =>
      onFastify((_, reply) => respond(reply.hijack().raw, leave)),
    );
    retryGets(`Fastify: events that ${name}`, expected, (leave) =>
      onFastify(async (_, reply) => reply.headers(EVENTS).send(Readable.from(events(leave, watch(reply.raw))))),
    );
  }
  retryGets('Express: a pipeline, which is told to stop', CUT, (leave) =>
    onExpress((_, res) => pipeline(Readable.from(events(leave, () => false)), res.set(EVENTS))),
  );
  retryGets('Express: a pipe that is only a part of the response', CUT, (leave) =>
    onExpress(async (_, res) => {
      const source = Readable.from(events(leave, () => false));
      source.pipe(res.set(EVENTS), { end: false });
      await finished(source).then(() => sleep(20));
      res.end('3');
    }),
  );
  retryGets('Express: piped events without an end', CUT, (leave) =>
    onExpress((_, res) => {
      async function* endless() {
        yield* events(leave, () => false);
        for (;;) yield await sleep(1, CONTENT);
      }
      Readable.from(endless()).pipe(res.set(EVENTS));
    }),
  );
  retryGets('Express: a file', '200 file', (leave) =>
    onExpress((_, res) => leave().then(() => res.sendFile(FILE, { dotfiles: 'allow' }))),
  );
  retryGets('Express: compression', '200 file', (leave) =>
    onExpress(compression(), (_, res) => leave().then(() => res.send(CONTENT))),
  );
  retryGets('Express: an upload', '200 upload', (leave) =>
    onExpress((req, res) => leave().then(async () => res.send(await text(req)))),
  );

  retryGets('Fastify: an empty response', '204 ', (leave) =>
    onFastify(async (_, reply) => {
      await leave();
      reply.code(204);
    }),
  );
  retryGets('Fastify: a reply that is sent later', '200 late', (leave) =>
    onFastify(async (_, reply) => {
      void leave().then(() => reply.send('late'));
      return reply;
    }),
  );
  retryGets('Fastify: an upload', '200 upload', (leave) =>
    onFastify((request) => leave().then(() => text(request.raw))),
  );
  retryGets('Fastify: a file', '200 file', (leave) => onFastify(() => leave().then(() => createReadStream(FILE))));
  retryGets('Fastify: a stream', CUT, (leave) => onFastify(() => leave().then(() => new PassThrough())));
  retryGets('Fastify: compression', '200 file', (leave) =>
    onFastify(() => leave().then(() => CONTENT), {
      async onSend(_, reply, payload) {
        reply.header('content-encoding', 'gzip');
        return Readable.from([payload]).pipe(createGzip());
      },
    }),
  );

  retryGets('Hono: a stream that watches the signal', '200 12', (leave) =>
    onHono((c) =>
      streamText(c, async (stream) => {
        await stream.write('1');
        await leave();
        if (!c.req.raw.signal.aborted && !stream.aborted) await stream.write('2');
      }),
    ),
  );
  retryGets('Hono: events that go on', '200 data: 1\n\ndata: 2\n\n', (leave) =>
    onHono((c) =>
      streamSSE(c, async (stream) => {
        for await (const data of events(leave, () => stream.aborted)) await stream.writeSSE({ data });
      }),
    ),
  );
  retryGets('Hono: a stream that watches the socket', CUT, (leave) =>
    onHono((c) =>
      streamText(c, async (stream) => {
        await stream.write('1');
        await leave();
        if (!c.env.outgoing.destroyed) await stream.write('2');
      }),
    ),
  );
});
