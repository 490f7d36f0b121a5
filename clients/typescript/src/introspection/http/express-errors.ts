// Express has no hook for the errors of later handlers, and an error handler added here would come after the
// application's own. So this wraps the methods through which its router calls every handler, as tracing libraries do.
import type { Request, Response } from 'express';
import { adapterAnswer, isAnswerable } from '../../durable/answers.js';
import type { Recorder } from '../../http/recorder.js';
import { whenDone } from './node-response.js';

type Next = (error: unknown) => void;

/** Each method's name in Express 4 and in Express 5. */
const METHODS = ['handle_request', 'handleRequest'];
const ERROR_METHODS = ['handle_error', 'handleError'];
const recorders = new WeakMap<Request, Recorder>();
const wrapped = new WeakSet<object>();

/**
 * An error handler that answers the errors of durable functions with `httpAnswer`, and passes all others on. Mount it after
 * the routes, and before your own: `app.use(answerErrors)`.
 */
export function answerErrors(error: unknown, req: Request, res: Response, next: Next): void {
  if (isAnswerable(error) && !res.headersSent) {
    const { status, headers, body } = adapterAnswer(error, req.headers, (name) => res.getHeader(name));
    res.status(status).set(headers).send(Buffer.from(body));
  } else {
    next(error);
  }
}

function wrap(prototype: Record<string, unknown>): void {
  if (wrapped.has(prototype)) return;
  wrapped.add(prototype);
  for (const name of METHODS) {
    const handle = prototype[name];
    if (typeof handle !== 'function') continue;
    prototype[name] = function (this: unknown, req: Request, res: Response, next: Next): unknown {
      const recorder = recorders.get(req);
      if (!recorder) return handle.call(this, req, res, next);
      return handle.call(this, req, res, (error: unknown) => {
        if (!error || error === 'route' || error === 'router') return next(error);
        // The default error handler closes the connection, and the response that the route has ended is still held.
        if (res.writableEnded) return void new Promise<void>((sent) => whenDone(res, sent)).then(() => next(error));
        recorder.threw(error);
        return answerErrors(error, req, res, next);
      });
    };
  }
  for (const name of ERROR_METHODS) {
    const handle = prototype[name];
    if (typeof handle !== 'function') continue;
    prototype[name] = function (this: unknown, error: unknown, req: Request, res: unknown, next: Next): unknown {
      const recorder = recorders.get(req);
      if (!recorder) return handle.call(this, error, req, res, next);
      recorder.errorHandled = true;
      return handle.call(this, error, req, res, (passedOn: unknown) => {
        // The default handler responds if every layer passes the error on.
        recorder.errorHandled = false;
        return next(passedOn);
      });
    };
  }
}

/** Reports what this request's remaining handlers throw or pass to next(). Other requests are not affected. */
export function watchErrors(req: Request, recorder: Recorder): void {
  recorders.set(req, recorder);
  // Express 4 has `_router`, and throws when `router` is read.
  const layer: unknown = (req.app?._router ?? req.app?.router)?.stack?.[0];
  recorder.seesErrors = [METHODS, ERROR_METHODS].every((names) => names.some((name) => name in Object(layer)));
  if (recorder.seesErrors) wrap(Object.getPrototypeOf(layer));
}
