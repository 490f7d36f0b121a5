// What a resolver needs to send an HTTP request again, without the caller's credentials.
import { unescape as decode } from 'node:querystring';
import { ConfigurationError } from '../errors.js';
import { isCredential } from '../kept-request.js';
import { stringify } from '../outcome.js';
import { splitTarget } from './identity.js';
import type { RequestBody, RequestHead } from './message.js';
import type { MiddlewareOptions } from './options.js';

const UTF8_JSON = /^application\/([^;]*\+)?json\s*(;\s*charset="?utf-8"?)?$/i;

/** Validates `keepHeaders`, and returns the names of all headers to keep. */
export function keptHeaderNames({ keepRequest, keepHeaders = [] }: MiddlewareOptions<never>): string[] {
  if (!Array.isArray(keepHeaders) || (keepHeaders.length > 0 && !keepRequest)) {
    throw new ConfigurationError("Pass keepHeaders as a list, with keepRequest: true. For example: ['x-region'].");
  }
  const names = keepHeaders.map((name: string) => name.trim().toLowerCase());
  const credential = names.find(isCredential);
  if (credential) throw new ConfigurationError(`Remove ${credential} from keepHeaders: credentials are never kept.`);
  return ['content-type', 'content-encoding', ...names];
}

export function keptRequest(head: RequestHead, body: RequestBody, headerNames: readonly string[]): object {
  const { method, url, headers, bodyDecoded } = head;
  // After a parser, only plain JSON can be turned back into a body that matches its headers.
  if (bodyDecoded && (headers['content-encoding'] || !UTF8_JSON.test(headers['content-type'] ?? ''))) {
    throw new ConfigurationError('keepRequest needs the body as it was sent. Mount idempotency() before its parser.');
  }
  const { path, query } = splitTarget(url);
  const fields = query.split('&').filter((field) => field && !isCredential(decode(field.replace(/=.*/s, ''))));
  return {
    method,
    url: fields.length > 0 ? `${path}?${fields.join('&')}` : path,
    headers: Object.fromEntries(headerNames.map((name) => [name, headers[name]])),
    body: (Buffer.isBuffer(body) ? body : Buffer.from(stringify(body.parsed, 'request'))).toString('base64'),
  };
}
