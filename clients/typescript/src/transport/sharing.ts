// Sends concurrent calls in one request to /v1/calls. It makes single attempts: retries and failover are the caller's.
import { AsyncResource } from 'node:async_hooks';
import * as timers from 'node:timers';
import { Cancellation, type HttpResponse, type Post } from './http.js';
import type { TraceContext } from './telemetry.js';

const METHODS = new Set(['claim', 'begin', 'renew', 'checkpoint', 'complete', 'release', 'suspend', 'get']);
const CALLS_MAX = 64;
const REQUEST_BYTES_MAX = 64 << 10;
const BODY_BYTES_MAX = 16 << 10;
/** How long nothing is shared with an endpoint that mishandled a shared request. */
const PAUSE_MS = 60_000;
/** So many failed shared requests in a row, with successful single calls between them, start a pause. */
const FAILURES_MAX = 3;
const ENDPOINTS_MAX = 64;

/** Shared requests run in this context, so they belong to no caller's trace or `AsyncLocalStorage`. */
const neutralContext = new AsyncResource('semel.calls');
/** Copied, so that an application's fake timers don't hold calls forever. */
const { setImmediate } = timers;

/** Only calls with equal targets share a request. */
interface Target {
  endpoint: string;
  token: string | undefined;
  noForward: boolean;
  cluster: string;
}

export interface Outgoing extends Target {
  method: string;
  /** Already validated. */
  trace: TraceContext | undefined;
  /** JSON without line breaks, with the wait that is left at this moment. */
  body(): string;
}

export interface Reply extends Omit<HttpResponse, 'body'> {
  /** Undefined if the body is not a JSON object. */
  json: object | undefined;
}

interface Support {
  advertised: number;
  pausedUntil: number;
  failures: number;
  /** Nothing has succeeded since the last failure, so further ones may be the same outage. */
  isFailing: boolean;
}

interface Held {
  target: Target;
  line: string;
  bytes: number;
  cancellation: Cancellation;
  /** `alone` makes the caller send the call on its own route, in its own context. */
  resolve(reply: Reply | 'alone'): void;
  reject(error: unknown): void;
}

/** The call was cancelled or timed out before it was sent, so it had no effect. */
export class NotSentError extends Error {}

function parseObject(text: string): object | undefined {
  try {
    const value = JSON.parse(text);
    return typeof value === 'object' && value !== null ? value : undefined;
  } catch {
    return undefined;
  }
}

/** Undefined unless the whole body is well-formed: after a lost or split line, a call would get another's answer. */
function parseReplies({ headers, body }: HttpResponse, count: number): (Reply | 'alone')[] | undefined {
  const lines = body.split('\n', count + 2);
  if (lines.pop() !== '' || lines.length !== count) return undefined;
  const replies = lines.map((line) => {
    if (line === 'alone') return line;
    const json = /^[1-5]\d\d \{/.test(line) ? parseObject(line.slice(4)) : undefined;
    return json && { status: Number(line.slice(0, 3)), headers, json };
  });
  return replies.every((reply) => reply !== undefined) ? replies : undefined;
}

function headersFor(target: Target, contentType: string, trace?: TraceContext): Record<string, string> {
  const { token, noForward, cluster } = target;
  const headers: Record<string, string> = { 'content-type': contentType, ...trace };
  if (token) headers.authorization = `Bearer ${token}`;
  if (noForward) headers['semel-no-forward'] = '1';
  if (cluster) headers['semel-expect-cluster'] = cluster;
  return headers;
}

function isSameTarget(a: Target, b: Target): boolean {
  return a.endpoint === b.endpoint && a.token === b.token && a.noForward === b.noForward && a.cluster === b.cluster;
}

export class Sharing {
  readonly #post: Post;
  readonly #isEnabled: () => boolean;
  readonly #endpoints = new Map<string, Support>();
  /** The calls of this turn of the event loop. */
  #held: Held[] = [];
  #active = 0;

  constructor(post: Post, isEnabled: () => boolean) {
    this.#post = post;
    this.#isEnabled = isEnabled;
  }

  /** Sends a call at once if it is the only one, and otherwise at the end of this turn of the event loop. */
  async send(call: Outgoing, cancellation: Cancellation): Promise<Reply> {
    const { endpoint, method } = call;
    // A worker always has a request that waits, which must not make every other call look concurrent.
    const count = method === 'due' ? 0 : 1;
    this.#active += count;
    try {
      if (this.#active > 1 && METHODS.has(method) && this.#callsMax(endpoint) > 1 && this.#isEnabled()) {
        const reply = await this.#hold(call, cancellation);
        if (reply !== 'alone') return reply;
        if (cancellation.reason) throw cancellation.reason;
      }
      const headers = headersFor(call, 'application/json', call.trace);
      const request = { origin: endpoint, path: `/v1/${method}`, headers, body: call.body() };
      const response = await this.#post(request, cancellation);
      this.#observe(endpoint, response);
      return { status: response.status, headers: response.headers, json: parseObject(response.body) };
    } finally {
      this.#active -= count;
    }
  }

  #hold(call: Outgoing, cancellation: Cancellation): Promise<Reply | 'alone'> | 'alone' {
    const body = call.body();
    const bodyBytes = Buffer.byteLength(body);
    if (bodyBytes > BODY_BYTES_MAX) return 'alone';
    const line = `${call.method} ${call.trace?.traceparent ?? '-'} ${body}\n`;
    const bytes = line.length - body.length + bodyBytes;
    if (this.#held.length === 0) neutralContext.runInAsyncScope(() => setImmediate(() => this.#flush()));
    return new Promise((resolve, reject) => {
      cancellation.listener = (reason) => reject(new NotSentError(reason.message));
      this.#held.push({ target: call, line, bytes, cancellation, resolve, reject });
    });
  }

  /** Sends every held call. No request waits for another. */
  #flush(): void {
    const groups: { target: Target; calls: Held[]; callsMax: number; bytes: number }[] = [];
    for (const call of this.#held.splice(0)) {
      if (call.cancellation.reason) continue;
      const { target, bytes } = call;
      const group = groups.findLast((one) => isSameTarget(one.target, target));
      if (group && group.calls.length < group.callsMax && group.bytes + bytes <= REQUEST_BYTES_MAX) {
        group.calls.push(call);
        group.bytes += bytes;
      } else {
        groups.push({ target, calls: [call], callsMax: this.#callsMax(target.endpoint), bytes });
      }
    }
    for (const { target, calls } of groups) {
      if (calls.length === 1) calls[0]?.resolve('alone');
      else void this.#sendShared(target, calls);
    }
  }

  async #sendShared(target: Target, calls: Held[]): Promise<void> {
    const shared = new Cancellation();
    let waiting = calls.length;
    for (const call of calls) {
      call.cancellation.listener = (reason) => {
        call.reject(reason);
        if (--waiting === 0) shared.cancel(reason);
      };
    }
    const headers = headersFor(target, 'application/vnd.semel.calls');
    const body = calls.map((call) => call.line).join('');
    try {
      const response = await this.#post({ origin: target.endpoint, path: '/v1/calls', headers, body }, shared);
      this.#observe(target.endpoint, response);
      for (const [at, reply] of this.#split(target.endpoint, response, calls.length).entries())
        calls[at]?.resolve(reply);
    } catch (error) {
      this.#countFailure(target.endpoint);
      for (const call of calls) call.reject(error);
    }
  }

  /** What a shared request's response means for each of its calls. */
  #split(endpoint: string, response: HttpResponse, count: number): (Reply | 'alone')[] {
    const { status, headers, body } = response;
    const json = status === 200 ? undefined : parseObject(body);
    const isRefusal = json !== undefined && 'code' in json && 'effect' in json;
    if (status === 200 || isRefusal) this.#state(endpoint).failures = 0;
    if ((status === 401 && isRefusal) || status === 408 || status === 429 || status >= 500) {
      if (!isRefusal) this.#countFailure(endpoint);
      return Array(count).fill({ status, headers, json });
    }
    const replies = status === 200 && parseReplies(response, count);
    if (replies) return replies;
    this.#state(endpoint).pausedUntil = performance.now() + PAUSE_MS;
    if (status === 200) throw new Error('the response to a shared request is malformed');
    // A gateway that does not know the route.
    return Array(count).fill('alone');
  }

  #observe(endpoint: string, { status, headers }: HttpResponse): void {
    if (status !== 200) return;
    const advertised = headers.get('semel-calls') ?? '';
    const state = this.#state(endpoint);
    state.isFailing = false;
    state.advertised = /^\d+$/.test(advertised) ? Number(advertised) : 0;
  }

  #countFailure(endpoint: string): void {
    const state = this.#state(endpoint);
    if (!state.isFailing && ++state.failures >= FAILURES_MAX) state.pausedUntil = performance.now() + PAUSE_MS;
    state.isFailing = true;
  }

  #callsMax(endpoint: string): number {
    const { advertised, pausedUntil } = this.#state(endpoint);
    return pausedUntil > 0 && performance.now() < pausedUntil ? 0 : Math.min(advertised, CALLS_MAX);
  }

  #state(endpoint: string): Support {
    let state = this.#endpoints.get(endpoint);
    if (!state) {
      // Leaders may keep appearing at new addresses.
      if (this.#endpoints.size >= ENDPOINTS_MAX) this.#endpoints.clear();
      state = { advertised: 0, pausedUntil: 0, failures: 0, isFailing: false };
      this.#endpoints.set(endpoint, state);
    }
    return state;
  }
}
