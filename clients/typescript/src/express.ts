import type { Request, RequestHandler, Response } from 'express';
import type { Claim } from './attempt/claim.js';
import { NOT_STARTED } from './attempt/claiming.js';
import type { Semel } from './client.js';
import { BodyBudget } from './http/body-budget.js';
import { Guard, mountedTwice } from './http/guard.js';
import type { MiddlewareOptions, StaticOptions } from './http/options.js';
import { Recorder } from './http/recorder.js';
import { hasLostBody } from './introspection/http/disconnect.js';
import { watchErrors } from './introspection/http/express-errors.js';
import { consumedBody, headOf } from './introspection/http/express-request.js';
import { record, send, whenDone } from './introspection/http/node-response.js';
import { peekBody } from './introspection/runtime/peek-body.js';
import { NoEffectError } from './values/errors.js';
import { HEADER_CLAIM } from './values/rules.js';

export { answerErrors } from './introspection/http/express-errors.js';

declare global {
  namespace Express {
    interface Request {
      /** The claim on this request's idempotency key, if it has one. */
      semel?: Claim;
    }
  }
}

export type IdempotencyOptions = StaticOptions<Request>;

/**
 * Idempotency-Key middleware for Express. Mount it after authentication. To see errors, it wraps the router's `Layer`.
 *
 * After a body parser it uses `req.rawBody`, or rebuilds the body from `req.body`. If that respells it, as with an
 * integer from 2^53 on, a repeated member or `a[]=1&a[]=2`, a retry through the proxy or another SDK gets 422 and no
 * `duplicateWindowSeconds` matches there. It decompresses a request in gzip, deflate or br, but not in zstd.
 *
 * If the caller leaves, a file is read to its end and recorded. So is a stream without Content-Length, unless it may
 * have ended early, which leaves the key indeterminate. That is assumed over HTTP/2; if the handler listens for `close`
 * or reads `res.destroyed`, as `pipeline()`, a later `compression` and NestJS's `@Sse()` do; and if a piped stream
 * starts after the caller has left, is then silent for 10 s, or outgrows `maxResponseBytes`.
 *
 * @example
 * app.use(idempotency(new Semel(), { principal: (req) => req.user.id }));
 */
export function idempotency(semel: Semel, options: MiddlewareOptions<Request> = {}): RequestHandler {
  const guard = new Guard(semel, options);

  /** Returns the recorder of a claimed request, or else whether the request goes on. */
  async function admit(req: Request, res: Response): Promise<Recorder | boolean> {
    if (req.semel) {
      await req.semel.release(NOT_STARTED);
      throw mountedTwice();
    }
    const budget = new BodyBudget(guard.settings);
    whenDone(res, () => budget.close());
    // A multipart parser may go on at the last boundary, before the request has ended.
    const isConsumed = req.readableEnded || (req.readableDidRead && req.readableFlowing !== null);
    const body = isConsumed ? consumedBody(req) : await budget.read((limit) => peekBody(req, limit));
    const decision = await guard.admit(req, headOf(req), body);
    if (!decision) return true;
    if (!(decision instanceof Recorder)) {
      send(res, decision);
      return false;
    }
    if (res.headersSent || hasLostBody(req)) {
      await decision.fail(new NoEffectError(NOT_STARTED));
      return false;
    }
    delete req.headers[HEADER_CLAIM];
    req.semel = decision.claim;
    watchErrors(req, decision);
    record(res, decision);
    return decision;
  }

  return (req, res, next) => {
    if (!guard.applies(req.method, () => headOf(req))) return next();
    admit(req, res).then(
      (admitted) => (admitted instanceof Recorder ? admitted.commits.collect(next) : admitted && next()),
      next,
    );
  };
}
