// Sends and records the replies of Fastify, for its plugin and for NestJS.
import type { FastifyError, FastifyReply, FastifyRequest } from 'fastify';
import type { Recorder } from '../../http/recorder.js';
import type { Head } from '../../http/request.js';
import { hasLeft } from './awareness.js';
import { record } from './node-response.js';

/** Recorded replies that their handler has neither sent nor awaited. */
const untouched = new WeakSet<FastifyReply>();

export function headOf({ method, url, originalUrl, headers, raw }: FastifyRequest): Head {
  return { method, url, target: originalUrl, headers: Object.entries(headers), incoming: raw };
}

/** Gives the raw response the headers that hooks have set, such as those of CORS. */
export function copyHeaders(reply: FastifyReply): void {
  for (const [name, value] of Object.entries(reply.getHeaders())) {
    if (value !== undefined) reply.raw.setHeader(name, value);
  }
}

export function recordReply(reply: FastifyReply, recorder: Recorder): void {
  const { send, then } = reply;
  untouched.add(reply);
  reply.send = (payload) => {
    untouched.delete(reply);
    const { pipe, getReader } = Object(payload);
    recorder.bodyIsFixed = !(pipe || getReader || payload instanceof Response);
    return send.call(reply, payload);
  };
  // biome-ignore lint/suspicious/noThenProperty: a handler returns its reply, a thenable, to say that it sends later.
  reply.then = (fulfilled, rejected) => {
    untouched.delete(reply);
    then.call(reply, fulfilled, rejected);
  };
  record(reply.raw, recorder);
}

/** No hook says whether the application's error handler has answered, or the default one. */
export function recordError(reply: FastifyReply, recorder: Recorder, error: FastifyError): void {
  if (error?.code === 'FST_ERR_HANDLER_TIMEOUT') recorder.timedOut();
  recorder.threw(error);
  const { send } = reply;
  reply.send = (payload) => {
    // The default handler sends the error itself.
    recorder.errorHandled = payload !== error && !(payload instanceof Error);
    return send.call(reply, payload);
  };
}

/** Fastify sends no empty response to a caller that has left, but a retry needs it. */
export function sendIfEmpty(reply: FastifyReply, payload: unknown): unknown {
  const isUnsent = untouched.has(reply) && !reply.sent && !reply.raw.headersSent;
  if (payload === undefined && isUnsent && hasLeft(reply.raw)) reply.send();
  return payload;
}
