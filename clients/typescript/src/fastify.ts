import type { FastifyPluginAsync, FastifyReply, FastifyRequest } from 'fastify';
import { peekBody } from './body.js';
import type { Claim } from './claim.js';
import { NOT_STARTED, type Semel } from './client.js';
import { NoEffectError } from './errors.js';
import { Guard, mountedTwice } from './middleware/guard.js';
import { toHeaderMap } from './middleware/message.js';
import { record, send } from './middleware/node-response.js';
import type { MiddlewareOptions } from './middleware/options.js';
import { Recorder } from './middleware/recorder.js';

declare module 'fastify' {
  interface FastifyRequest {
    /** The claim on this request's idempotency key, if it has one. */
    semel?: Claim;
  }
  interface FastifyContextConfig {
    /** Overrides the plugin's options for a route. `false` exempts the route. */
    idempotency?: IdempotencyOptions | false;
  }
}

export type IdempotencyOptions = MiddlewareOptions<FastifyRequest>;

const HOOKED = Symbol('semel.hooked');

/** A route that turns a setting off does not inherit the options that belong to it. */
function routeOptions(options: IdempotencyOptions, overrides: IdempotencyOptions): IdempotencyOptions {
  const inherited = { ...options };
  if (overrides.onFailure && overrides.onFailure !== 'resend') inherited.resendForSeconds = undefined;
  if (overrides.keepRequest === false) inherited.keepHeaders = undefined;
  return { ...inherited, ...overrides };
}

/**
 * Idempotency-Key plugin for Fastify. Await it before declaring routes, so that it runs after their own hooks.
 *
 * @example
 * await app.register(idempotency(new Semel(), { principal: (request) => request.user.id }));
 */
export function idempotency(semel: Semel, options: IdempotencyOptions = {}): FastifyPluginAsync {
  const guards = new WeakMap([[options, new Guard(semel, options)]]);
  const pending = new WeakMap<
    FastifyRequest,
    { guard: Guard<FastifyRequest>; body: Buffer | undefined; bodyDecoded: boolean }
  >();
  const recorders = new WeakMap<FastifyRequest, Recorder>();

  function guardFor(overrides: IdempotencyOptions | false = options): Guard<FastifyRequest> | undefined {
    if (!overrides) return undefined;
    if (!guards.has(overrides)) guards.set(overrides, new Guard(semel, routeOptions(options, overrides)));
    return guards.get(overrides);
  }

  async function admit(request: FastifyRequest, reply: FastifyReply): Promise<void> {
    const read = pending.get(request);
    if (!read) return;
    pending.delete(request);
    const head = {
      method: request.method,
      url: request.url,
      headers: toHeaderMap(Object.entries(request.headers)),
      bodyDecoded: read.bodyDecoded,
    };
    const decision = await read.guard.admit(request, head, read.body);
    if (decision instanceof Recorder) {
      if (reply.sent) return decision.fail(new NoEffectError(NOT_STARTED));
      request.semel = decision.claim;
      recorders.set(request, decision);
      return record(reply.raw, decision);
    }
    // A recorded response has already been through the serializer and the onSend hooks.
    for (const [name, value] of Object.entries(reply.getHeaders())) {
      if (value !== undefined) reply.raw.setHeader(name, value);
    }
    send(reply.raw, decision);
    reply.hijack();
  }

  const plugin: FastifyPluginAsync = async (app) => {
    if (app.hasRequestDecorator('semel')) throw mountedTwice();
    app.decorateRequest('semel', undefined);
    app.addHook('preParsing', async (request, reply, payload) => {
      const guard = guardFor(request.routeOptions.config.idempotency);
      if (request.is404 || !guard?.applies(request.method, (name) => request.headers[name])) return;
      const body = await peekBody(payload, guard.maxBodyBytes);
      const bodyDecoded = payload !== request.raw && 'content-encoding' in request.headers;
      pending.set(request, { guard, body, bodyDecoded });
      if (!body) await admit(request, reply);
    });
    app.addHook('onError', (request, _reply, error, done) => {
      if (error?.code === 'FST_ERR_HANDLER_TIMEOUT') recorders.get(request)?.timedOut();
      recorders.get(request)?.threw(error);
      done();
    });
    // Run last, so that a replay passes the route's own authentication and validation.
    app.addHook('onRoute', (route) => {
      if (!guardFor(route.config?.idempotency)) return;
      route.preHandler = [route.preHandler ?? [], admit].flat();
      route.config = Object.assign({ [HOOKED]: true }, route.config);
    });
    // onRoute misses routes that were declared before the plugin loaded. They must not go unprotected.
    app.addHook('preHandler', async (request, reply) => {
      if (!(HOOKED in request.routeOptions.config)) await admit(request, reply);
    });
  };
  // As fastify-plugin does: apply the hooks to the scope that registers the plugin.
  return Object.assign(plugin, { [Symbol.for('skip-override')]: true, [Symbol.for('fastify.display-name')]: 'semel' });
}
