import type { Context, Env, HonoRequest, MiddlewareHandler } from 'hono';
import type { StatusCode } from 'hono/utils/http-status';
import { readBody } from './body.js';
import type { Claim } from './claim.js';
import { NOT_STARTED, type Semel } from './client.js';
import { Guard, mountedTwice } from './middleware/guard.js';
import { allowsBody, toHeaderMap } from './middleware/message.js';
import type { MiddlewareOptions } from './middleware/options.js';
import { Recorder } from './middleware/recorder.js';
import { record } from './middleware/web-response.js';

declare module 'hono' {
  interface ContextVariableMap {
    /** The claim on this request's idempotency key, if it has one. */
    semel: Claim | undefined;
  }
}

export type IdempotencyOptions<E extends Env = Env> = MiddlewareOptions<Context<E>>;

async function bodyOf(req: HonoRequest, maxBytes: number): Promise<Buffer | undefined> {
  if (req.raw.bodyUsed) {
    const cached = Buffer.from(await req.arrayBuffer());
    return cached.length > maxBytes ? undefined : cached;
  }
  const stream = req.raw.body;
  const body = await readBody(stream, maxBytes);
  const { url, method, headers, signal } = req.raw;
  if (stream && body) req.raw = new Request(url, { method, headers, signal, body });
  return body;
}

/**
 * Idempotency-Key middleware for Hono. Mount it after authentication.
 *
 * @example
 * app.use(idempotency(new Semel(), { principal: (c) => c.get('jwtPayload').sub }));
 */
export function idempotency<E extends Env = Env>(
  semel: Semel,
  options: IdempotencyOptions<E> = {},
): MiddlewareHandler<E> {
  const guard = new Guard(semel, options);

  return async function idempotency(c, next) {
    if (!guard.applies(c.req.method, (name) => c.req.raw.headers.get(name) ?? undefined)) return next();
    if (c.var.semel) {
      await c.var.semel.release(NOT_STARTED);
      throw mountedTwice();
    }
    const bodyDecoded = c.req.raw.bodyUsed && Object.keys(c.req.bodyCache)[0] !== 'arrayBuffer';
    const head = { method: c.req.method, url: c.req.url, headers: toHeaderMap(c.req.raw.headers), bodyDecoded };
    const decision = await guard.admit(c, head, await bodyOf(c.req, guard.maxBodyBytes));
    if (!(decision instanceof Recorder)) {
      const { status, headers, body } = decision;
      return c.newResponse(allowsBody(status) ? new Uint8Array(body) : null, status as StatusCode, headers);
    }

    c.set('semel', decision.claim);
    const { signal } = c.req.raw;
    if (signal.aborted) decision.disconnected();
    else signal.addEventListener('abort', () => decision.disconnected());
    try {
      await next();
      if (c.error) decision.threw(c.error);
      if (c.finalized) c.res = await record(c.res, decision);
      else await decision.fail('the handler returned no response');
    } catch (error) {
      await decision.fail(error);
      throw error;
    }
  };
}
