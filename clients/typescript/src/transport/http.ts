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
  const init = { method: 'POST', headers, body, signal: controller.signal, redirect: 'manual' } as const;
  const response = await send(origin + path, init);
  const bytes = await readBody(response.body, (size) => size <= RESPONSE_BYTES_MAX);
  if (!bytes) controller.abort();
  return { status: response.status, headers: response.headers, body: bytes?.toString() ?? '' };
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
    let started: Dispatcher.DispatchController | undefined;
    cancellation.listener = (reason) => {
      reject(reason);
      started?.abort(reason);
    };
    const options = {
      origin,
      path,
      // Some firewalls reject requests without a user agent. This one is fetch's.
      headers: { 'user-agent': 'node', ...headers },
      body,
      method: 'POST',
      // Over HTTP/2, a retry would use the same stalled connection as the call that has timed out.
      allowH2: false,
    };
    dispatcher.dispatch(options, {
      onRequestStart(controller) {
        started = controller;
        if (cancellation.reason) controller.abort(cancellation.reason);
      },
      onResponseStart(_, status, received) {
        // Joins repeated headers, as fetch does.
        const get = (name: string) => received[name] && [received[name]].flat().join(', ').trim();
        response = { status, headers: { get }, body: '' };
      },
      onResponseData(controller, chunk) {
        chunks.push(chunk);
        size += chunk.length;
        if (size <= RESPONSE_BYTES_MAX) return;
        resolve(response);
        controller.abort(new RangeError('The response is too large.'));
      },
      onResponseEnd() {
        if (size <= RESPONSE_BYTES_MAX) response.body = Buffer.concat(chunks, size).toString();
        resolve(response);
      },
      onResponseError: (_, error) => reject(error),
    });
  });
}
