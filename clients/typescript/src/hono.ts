import type { Context, Env, HonoRequest, MiddlewareHandler, Next } from 'hono';
import type { StatusCode } from 'hono/utils/http-status';
import type { Claim } from './attempt/claim.js';
import { NOT_STARTED } from './attempt/claiming.js';
import type { Semel } from './client.js';
import { adapterAnswer, isAnswerable } from './durable/answers.js';
import { BodyBudget } from './http/body-budget.js';
import { HeaderLines, type HttpResponse } from './http/contract/message.js';
import { EXPOSE_HEADERS, mergeHeader } from './http/contract/outcomes.js';
import { Guard, mountedTwice } from './http/guard.js';
import type { MiddlewareOptions, StaticOptions } from './http/options.js';
import { allowsBody, isCorsHeader, Recorder } from './http/recorder.js';
import { record } from './http/web-response.js';
import { consumedBody, headOf, hideDisconnect } from './introspection/http/hono-request.js';
import { type Limit, readBody } from './values/body.js';
import { HEADER_CLAIM } from './values/rules.js';

declare module 'hono' {
  interface ContextVariableMap {
    /** The claim on this request's idempotency key, if it has one. */
    semel: Claim | undefined;
  }
}

export type IdempotencyOptions<E extends Env = Env> = StaticOptions<Context<E>>;

async function peekBody(req: HonoRequest, limit: Limit): Promise<Buffer | undefined> {
  const { url, method, headers, signal, body: stream } = req.raw;
  const body = await readBody(stream, limit);
  if (stream && body) req.raw = new Request(url, { method, headers, signal, body });
  return body;
}

function replaceResponse(c: Context, { status, headers, body }: HttpResponse): void {
  const kept = new Headers([...c.res.headers].filter(([name]) => isCorsHeader(name)));
  for (const [name, value] of Object.entries(headers)) kept.set(name, mergeHeader(name, value, kept.get(name)));
  // Otherwise Hono merges the headers of both responses.
  c.res = undefined;
  c.res = new Response(body, { status, headers: kept });
}

/** Middleware that answers the errors of durable functions with `httpAnswer`: `app.use(answerErrors)`. */
export async function answerErrors(c: Context, next: Next): Promise<void> {
  await next();
  if (!isAnswerable(c.error)) return;
  const answer = adapterAnswer(c.error, c.req.raw.headers, (name) => c.res.headers.get(name));
  replaceResponse(c, { ...answer, body: Buffer.from(answer.body) });
  c.error = undefined;
}

async function run(c: Context, next: Next, recorder: Recorder): Promise<void> {
  c.set('semel', recorder.claim);
  const { headers } = c.req.raw;
  const mayBeCut = hideDisconnect(c, recorder);
  try {
    if (headers.has(HEADER_CLAIM)) headers.delete(HEADER_CLAIM);
    await answerErrors(c, () => recorder.commits.collect(next));
    if (c.error) recorder.threw(c.error);
    recorder.errorHandled = true; // Hono's default handler copies no status.
    if (!c.finalized) return void (await recorder.abandon('the handler returned no response'));
    const changes = recorder.headerChanges(c.res.status, new HeaderLines(c.res.headers));
    const response = await record(c.res, recorder, mayBeCut);
    if (!('ok' in response)) return replaceResponse(c, response);
    c.res = response;
    for (const [name, value] of changes) c.header(name, value);
  } catch (error) {
    await recorder.fail(error);
    throw error;
  }
}

/**
 * Idempotency-Key middleware for Hono. Mount it after authentication. If the caller leaves, a stream is read to its end
 * and recorded, and `c.req.raw.signal` aborts only afterwards.
 *
 * @example
 * app.use(idempotency(new Semel(), { principal: (c) => c.get('jwtPayload').sub }));
 */
export function idempotency<E extends Env = Env>(
  semel: Semel,
  options: MiddlewareOptions<Context<E>> = {},
): MiddlewareHandler<E> {
  const guard = new Guard(semel, options);

  return async function idempotency(c, next) {
    if (!guard.applies(c.req.method, () => headOf(c))) return answerErrors(c, next);
    if (c.var.semel) {
      await c.var.semel.release(NOT_STARTED);
      throw mountedTwice();
    }
    const budget = new BodyBudget(guard.settings);
    try {
      const read = c.req.raw.bodyUsed ? consumedBody(c.req) : budget.read((limit) => peekBody(c.req, limit));
      const decision = await guard.admit(c, headOf(c), await read);
      if (!decision) return await answerErrors(c, next);
      if (decision instanceof Recorder) return await run(c, next, decision);
      const { status, body } = decision;
      const { [EXPOSE_HEADERS]: exposed, ...headers } = decision.headers;
      // What outer middleware has set replaces a returned response's header of that name.
      if (exposed) c.header(EXPOSE_HEADERS, mergeHeader(EXPOSE_HEADERS, exposed, c.res.headers.get(EXPOSE_HEADERS)));
      return c.newResponse(allowsBody(status) ? new Uint8Array(body) : null, status as StatusCode, headers);
    } finally {
      budget.close();
    }
  };
}
