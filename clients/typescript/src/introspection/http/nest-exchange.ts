import type { ServerResponse } from 'node:http';
import type { Request, Response } from 'express';
import type { FastifyReply, FastifyRequest } from 'fastify';
import { BodyBudget } from '../../http/body-budget.js';
import type { HttpResponse } from '../../http/contract/message.js';
import type { Settings } from '../../http/contract/settings.js';
import type { ReadBody } from '../../http/guard.js';
import type { Recorder } from '../../http/recorder.js';
import type { Head } from '../../http/request.js';
import { HEADER_CLAIM } from '../../values/rules.js';
import { peekBody } from '../runtime/peek-body.js';
import { hasLostBody } from './disconnect.js';
import { consumedBody, headOf as expressHead } from './express-request.js';
import { copyHeaders, headOf as fastifyHead, recordReply } from './fastify-reply.js';
import { bypass, record, whenDone } from './node-response.js';

const BODY_HEADERS = ['content-type', 'content-encoding', 'content-disposition'];

/** A request and its response in NestJS, on Express or on Fastify. */
export class NestExchange {
  readonly res: ServerResponse;
  readonly #reply: FastifyReply | undefined;

  constructor(
    readonly request: Request | FastifyRequest,
    response: Response | FastifyReply,
  ) {
    this.#reply = 'raw' in response ? response : undefined;
    this.res = 'raw' in response ? response.raw : response;
  }

  get head(): Head {
    return 'raw' in this.request ? fastifyHead(this.request) : expressHead(this.request);
  }

  /** Whether a timeout has answered, or the caller has left before its upload was parsed. */
  get isOver(): boolean {
    return this.res.headersSent || hasLostBody(this.res.req);
  }

  async readBody(settings: Settings): Promise<ReadBody> {
    const { request, res } = this;
    if (!res.req.readableEnded && !res.req.readableDidRead) {
      const budget = new BodyBudget(settings);
      whenDone(res, () => budget.close());
      return budget.read((limit) => peekBody(res.req, limit));
    }
    if (!('raw' in request)) return consumedBody(request);
    const body: unknown = res.req.readableDidRead ? (Object(request).rawBody ?? request.body) : '';
    return { content: typeof body === 'string' || Buffer.isBuffer(body) ? Buffer.from(body) : { parsed: body } };
  }

  record(recorder: Recorder): void {
    delete this.res.req.headers[HEADER_CLAIM];
    this.request.semel = recorder.claim;
    if (this.#reply) recordReply(this.#reply, recorder);
    else record(this.res, recorder);
  }

  /** Replaces whatever Nest sends next. A recorded response has already been through interceptors and filters. */
  answerWith(response: HttpResponse): void {
    const { res } = this;
    if (res.headersSent) return;
    if (this.#reply) copyHeaders(this.#reply);
    // `@Header()` has described the handler's body.
    for (const name of BODY_HEADERS) res.removeHeader(name);
    const send = bypass(res);
    res.writeHead = () => res;
    res.write = () => true;
    res.end = () => {
      send(response);
      return res;
    };
  }
}
