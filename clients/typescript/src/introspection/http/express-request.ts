// Reads the requests of Express, for its middleware and for NestJS.
import type { Request } from 'express';
import type { ConsumedBody } from '../../http/consumed-body.js';
import type { Head } from '../../http/request.js';

export function headOf(req: Request): Head {
  return { method: req.method, url: req.originalUrl, headers: Object.entries(req.headers), incoming: req };
}

/** `rawBody` is where a parser's `verify` option usually keeps the bytes. */
export function consumedBody(req: Request & { rawBody?: unknown; _body?: boolean }): ConsumedBody {
  if (!req.readableDidRead) return { content: Buffer.alloc(0), asSent: true };
  const body: unknown = Buffer.isBuffer(req.rawBody) ? req.rawBody : req.body;
  const content = typeof body === 'string' || Buffer.isBuffer(body) ? Buffer.from(body) : { parsed: body };
  if (typeof req.rawBody === 'string' && req.rawBody) return { content: Buffer.from(req.rawBody), scheme1: content };
  // The parsers of Express 4 set an empty object even when they leave the body to something else.
  const isPlaceholder = req.app?._router && !req._body && Object.keys(body ?? {}).length === 0;
  return { content: isPlaceholder && req.headers['content-length'] !== '2' ? { parsed: undefined } : content };
}
