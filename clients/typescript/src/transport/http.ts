// One HTTP exchange with a node: through fetch, or through the undici dispatcher below it, which takes far less CPU.
import type { Dispatcher } from 'undici';
import { readBody } from '../values/body.js';

const RESPONSE_BYTES_MAX = 32 << 20;

export interface HttpRequest {
  origin: string;
  path: string;
  headers: Record<string, string>;
  body: string;
}

export interface HttpResponse {
  status: number;
  /** By lower-case name. */
  headers: { get(name: string): string | null | undefined };
  /** Empty if it exceeds `RESPONSE_BYTES_MAX`. */
  body: string;
}

/** A cheap `AbortController` with one listener: the step that a request has reached. */
export class Cancellation {
  reason: Error | undefined;
  listener: ((reason: Error) => void) | undefined;

  cancel(reason: Error): void {
    if (this.reason) return;
    this.reason = reason;
    this.listener?.(reason);
  }
}

/** Sends a request once, and follows no redirect. */
export type Post = (request: HttpRequest, cancellation: Cancellation) => Promise<HttpResponse>;

export async function viaFetch(
  send: typeof fetch,
  { origin, path, headers, body }: HttpRequest,
  cancellation: Cancellation,
): Promise<HttpResponse> {
  const controller = new AbortController();
  cancellation.listener = (reason) => controller.abort(reason);
  // With `redirect: 'error'`, Node.js 20 may garbage-collect the abort listener while the body is being read.
  const init = { method: 'POST', headers, body, signal: controller.signal, redirect: 'manual' } as const;
  const response = await send(origin + path, init);
  const bytes = await readBody(response.body, (size) => size <= RESPONSE_BYTES_MAX);
  if (!bytes) controller.abort();
  return { status: response.status, headers: response.headers, body: bytes?.toString() ?? '' };
}

/** Joins repeated headers, as fetch does. */
function parseHeaders(raw: Buffer[]): Map<string, string> {
  const headers = new Map<string, string>();
  for (let at = 0; at < raw.length; at += 2) {
    const name = (raw[at] as Buffer).toString('latin1').toLowerCase();
    const value = (raw[at + 1] as Buffer).toString('latin1').trim();
    headers.set(name, headers.has(name) ? `${headers.get(name)}, ${value}` : value);
  }
  return headers;
}

/** @internal */
export function viaDispatcher(
  dispatcher: Dispatcher,
  { origin, path, headers, body }: HttpRequest,
  cancellation: Cancellation,
): Promise<HttpResponse> {
  return new Promise((resolve, reject) => {
    const chunks: Buffer[] = [];
    let size = 0;
    let response: HttpResponse;
    let abortRequest: ((reason?: Error) => void) | undefined;
    cancellation.listener = (reason) => {
      reject(reason);
      abortRequest?.(reason);
    };
    // Some firewalls reject requests without a user agent. This one is fetch's.
    const options = {
      origin,
      path,
      headers: { 'user-agent': 'node', ...headers },
      body,
      method: 'POST' as const,
      maxRedirections: 0,
    };
    dispatcher.dispatch(options, {
      onConnect(abort) {
        abortRequest = abort;
        if (cancellation.reason) abort(cancellation.reason);
      },
      onHeaders(status, raw) {
        response = { status, headers: parseHeaders(raw), body: '' };
        return true;
      },
      onData(chunk) {
        chunks.push(chunk);
        size += chunk.length;
        if (size <= RESPONSE_BYTES_MAX) return true;
        resolve(response);
        abortRequest?.();
        return false;
      },
      onComplete() {
        if (size <= RESPONSE_BYTES_MAX) response.body = Buffer.concat(chunks, size).toString();
        resolve(response);
      },
      onError: reject,
    });
  });
}
