import type { Request, RequestHandler, Response } from 'express';
import { peekBody } from './body.js';
import type { Claim } from './claim.js';
import { NOT_STARTED, type Semel } from './client.js';
import { NoEffectError } from './errors.js';
import { watchErrors } from './middleware/express-errors.js';
import { Guard, mountedTwice } from './middleware/guard.js';
import { type RequestBody, toHeaderMap } from './middleware/message.js';
import { record, send } from './middleware/node-response.js';
import type { MiddlewareOptions } from './middleware/options.js';
import { Recorder } from './middleware/recorder.js';

declare global {
  namespace Express {
    interface Request {
      /** The claim on this request's idempotency key, if it has one. */
      semel?: Claim;
    }
  }
}

export type IdempotencyOptions = MiddlewareOptions<Request>;

async function bodyOf(req: Request, maxBytes: number): Promise<RequestBody | undefined> {
  if (!req.readableEnded) return peekBody(req, maxBytes);
  if (!req.readableDidRead) return Buffer.alloc(0);
  const body: unknown = 'rawBody' in req && Buffer.isBuffer(req.rawBody) ? req.rawBody : req.body;
  return typeof body === 'string' || Buffer.isBuffer(body) ? Buffer.from(body) : { parsed: body };
}

/**
 * Idempotency-Key middleware for Express. Mount it after authentication.
 *
 * @example
 * app.use(idempotency(new Semel(), { principal: (req) => req.user.id }));
 */
export function idempotency(semel: Semel, options: IdempotencyOptions = {}): RequestHandler {
  const guard = new Guard(semel, options);

  async function admit(req: Request, res: Response): Promise<boolean> {
    if (req.semel) {
      await req.semel.release(NOT_STARTED);
      throw mountedTwice();
    }
    const head = {
      method: req.method,
      url: req.originalUrl,
      headers: toHeaderMap(Object.entries(req.headers)),
      bodyDecoded: req.readableEnded && req.readableDidRead,
    };
    const decision = await guard.admit(req, head, await bodyOf(req, guard.maxBodyBytes));
    if (!(decision instanceof Recorder)) {
      send(res, decision);
      return false;
    }
    // Body parsers skip a request whose connection has closed, so the handler would run without its body.
    if (res.headersSent || (!req.readableEnded && (req.destroyed || req.socket.readableEnded))) {
      await decision.fail(new NoEffectError(NOT_STARTED));
      return false;
    }
    req.semel = decision.claim;
    watchErrors(req, (error) => decision.threw(error));
    record(res, decision);
    return true;
  }

  return (req, res, next) => {
    if (!guard.applies(req.method, (name) => req.headers[name])) return next();
    admit(req, res).then((admitted) => admitted && next(), next);
  };
}
