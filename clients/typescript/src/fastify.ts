import { types } from 'node:util';
import type { FastifyPluginAsync, FastifyReply, FastifyRequest } from 'fastify';
import type { Claim } from './attempt/claim.js';
import { NOT_STARTED } from './attempt/claiming.js';
import type { Semel } from './client.js';
import { adapterAnswer, isAnswerable } from './durable/answers.js';
import { BodyBudget } from './http/body-budget.js';
import { Guard, mountedTwice, type ReadBody } from './http/guard.js';
import { type MiddlewareOptions, routeOptions, type StaticOptions } from './http/options.js';
import { Recorder } from './http/recorder.js';
import { hasLostBody } from './introspection/http/disconnect.js';
import { copyHeaders, headOf, recordError, recordReply, sendIfEmpty } from './introspection/http/fastify-reply.js';
import { send, whenDone } from './introspection/http/node-response.js';
import { peekBody } from './introspection/runtime/peek-body.js';
import { NoEffectError } from './values/errors.js';
import { HEADER_CLAIM } from './values/rules.js';

declare module 'fastify' {
  interface FastifyRequest {
    /** The claim on this request's idempotency key, if it has one. */
    semel?: Claim;
  }
  interface FastifyContextConfig {
    /** Overrides the plugin's options for a route. `false` exempts the route. */
    idempotency?: Options | false;
  }
}

type Options = MiddlewareOptions<FastifyRequest>;
export type IdempotencyOptions = StaticOptions<FastifyRequest>;

const HOOKED = Symbol('semel.hooked');

/** Answers a refusal or the error of a durable function, and rethrows any other. */
function answer(reply: FastifyReply, error: unknown): FastifyReply {
  if (!isAnswerable(error) || reply.sent || reply.raw.headersSent) throw error;
  const { status, headers, body } = adapterAnswer(error, reply.request.headers, (name) => reply.getHeader(name));
  return reply.code(status).headers(headers).send(Buffer.from(body));
}

/**
 * Idempotency-Key plugin for Fastify. Await it before declaring routes, so that it runs after their own hooks.
 * A stream whose caller has left is treated as in `semel/express`.
 *
 * @example
 * await app.register(idempotency(new Semel(), { principal: (request) => request.user.id }));
 */
export function idempotency(semel: Semel, options: Options = {}): FastifyPluginAsync {
  const guards = new WeakMap([[options, new Guard(semel, options)]]);
  const pending = new WeakMap<FastifyRequest, { guard: Guard<FastifyRequest>; body: ReadBody }>();
  const recorders = new WeakMap<FastifyRequest, Recorder>();

  function guardFor(overrides: Options | false = options): Guard<FastifyRequest> | undefined {
    if (!overrides) return undefined;
    if (!guards.has(overrides)) guards.set(overrides, new Guard(semel, routeOptions(options, overrides)));
    return guards.get(overrides);
  }

  async function admit(request: FastifyRequest, reply: FastifyReply): Promise<void> {
    const read = pending.get(request);
    if (!read) return;
    pending.delete(request);
    const decision = await read.guard.admit(request, headOf(request), read.body);
    if (!decision) return;
    if (decision instanceof Recorder) {
      if (reply.sent || (request.raw.readableLength > 0 && hasLostBody(request.raw))) {
        reply.hijack();
        return decision.fail(new NoEffectError(NOT_STARTED));
      }
      delete request.raw.headers[HEADER_CLAIM];
      request.semel = decision.claim;
      recorders.set(request, decision);
      return recordReply(reply, decision);
    }
    if (decision.isValue && /^[[{]/.test(decision.body.toString())) {
      // The route's schema and hooks may hide fields.
      const status = Object.keys(request.routeOptions.schema?.response ?? {}).find((code) => /^2\d\d$/.test(code));
      await reply
        .code(Number(status ?? 200))
        .headers(decision.headers)
        .send(JSON.parse(decision.body.toString()));
      // If the caller has left, the reply is still unsent, and the handler must not run.
      return void reply.hijack();
    }
    // A recorded response has already been through the serializer and the onSend hooks.
    copyHeaders(reply);
    send(reply.raw, decision);
    reply.hijack();
  }

  const plugin: FastifyPluginAsync = async (app) => {
    if (app.hasRequestDecorator('semel')) throw mountedTwice();
    app.decorateRequest('semel', undefined);
    app.addHook('onClose', () => semel.transport.reports.flushForShutdown());
    app.addHook('preParsing', async (request, reply, payload) => {
      const guard = guardFor(request.routeOptions.config.idempotency);
      if (request.is404 || !guard?.applies(request.method, () => headOf(request))) return;
      const budget = new BodyBudget(guard.settings);
      whenDone(reply.raw, () => budget.close());
      const read = await budget.read((limit) => peekBody(payload, limit));
      // An earlier hook, such as that of @fastify/compress, may have decompressed it.
      const isDecoded = payload !== request.raw && 'content-encoding' in request.headers;
      pending.set(request, { guard, body: isDecoded && Buffer.isBuffer(read) ? { content: read } : read });
      if (!Buffer.isBuffer(read)) await admit(request, reply);
    });
    app.addHook('onError', (request, reply, error, done) => {
      const recorder = recorders.get(request);
      if (recorder) recordError(reply, recorder, error);
      done();
    });
    // Run last, so that a replay passes the route's own authentication and validation.
    app.addHook('onRoute', (route) => {
      const { handler } = route;
      route.handler = function (request, reply) {
        const recorder = recorders.get(request);
        const call = () => handler.call(this, request, reply);
        try {
          const result = recorder ? recorder.commits.collect(call) : call();
          if (!types.isPromise(result)) return result;
          return result.then(recorder && ((payload) => sendIfEmpty(reply, payload)), (error) => answer(reply, error));
        } catch (error) {
          return answer(reply, error);
        }
      };
      if (!guardFor(route.config?.idempotency)) return;
      route.preHandler = [route.preHandler ?? [], admit].flat();
      route.config = Object.assign({ [HOOKED]: true }, route.config);
    });
    // onRoute misses routes that were declared before the plugin loaded. They must not go unprotected.
    app.addHook('preHandler', async (request, reply) => {
      if (!(HOOKED in request.routeOptions.config)) await admit(request, reply);
    });
    app.addHook('preHandler', (request, _reply, done) => {
      const recorder = recorders.get(request);
      if (recorder) recorder.commits.collect(done);
      else done();
    });
  };
  // As fastify-plugin does: apply the hooks to the scope that registers the plugin.
  return Object.assign(plugin, { [Symbol.for('skip-override')]: true, [Symbol.for('fastify.display-name')]: 'semel' });
}
