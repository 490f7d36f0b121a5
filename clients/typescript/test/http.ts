// Calls an application as its clients do.
import { randomUUID } from 'node:crypto';

export const JSON_TYPE = { 'content-type': 'application/json' };
export const FORM_TYPE = { 'content-type': 'application/x-www-form-urlencoded' };

/** Sends requests that all have one key. */
export function caller(url: string, send: (url: string, init: RequestInit) => Response | Promise<Response> = fetch) {
  const key = randomUUID();
  return async (init: RequestInit = {}, path = '/orders') =>
    send(url + path, {
      method: 'POST',
      redirect: 'manual',
      ...init,
      headers: { 'idempotency-key': key, ...init.headers },
    });
}

/** The problem's code, `replayed`, or else the status. */
export async function result(pending: Response | Promise<Response>): Promise<string | number> {
  const response = await pending;
  const text = await response.text();
  if (response.headers.get('content-type') === 'application/problem+json') return JSON.parse(text).code;
  return response.headers.has('idempotent-replayed') ? 'replayed' : response.status;
}

export const CALLERS = { credentialHeaders: ['Authorization'], release: [401] };

/** Adds what start-up demands of a route that has no principal function. */
export function withCallers<Options extends object>(options: Options): Options {
  if (!('principal' in options)) return { ...CALLERS, ...options };
  return typeof options.principal === 'function' ? options : { release: CALLERS.release, ...options };
}
