import { setMaxListeners } from 'node:events';
import { defaultDispatcher } from '../introspection/runtime/default-dispatcher.js';
import {
  ApiError,
  ClusterChangedError,
  fromRefusal,
  messageOf,
  OLDER_NODE,
  rejectsLevel,
  SemelError,
  UnavailableError,
} from '../values/errors.js';
import { checkRange, TIMER_MS_MAX } from '../values/limits.js';
import type { RecordId, Refusal } from '../values/wire.js';
import { ClusterPin } from './cluster-pin.js';
import { Tls, Token } from './credentials.js';
import { Endpoints } from './endpoints.js';
import { Cancellation, type Post, viaDispatcher, viaFetch } from './http.js';
import { type CallOptions, env, flag, type Logger, type SemelOptions } from './options.js';
import { Outage, USUAL_TIMEOUT_MS } from './outage.js';
import { Reports } from './reports.js';
import { backoffMs, RetryBudget, sleep } from './retry.js';
import { NotSentError, type Reply, Sharing } from './sharing.js';
import { errorCode, Telemetry } from './telemetry.js';

const ATTEMPT_MS_MAX = 5000;
const ATTEMPT_MS_MIN = 20;
const IMMEDIATE_RETRIES_MAX = 4;
/** The feature level whose rules this SDK relies on. */
const NEEDS_LEVEL = 8;

export interface Call extends CallOptions {
  /** How long the server may hold a claim while another attempt runs. */
  waitMs?: number;
  /** An owner's calls are exempt from the retry budget: giving up would leave an effect in doubt. */
  owner?: boolean;
  /** Makes one attempt with this time limit. The caller does its own backoff. */
  onceMs?: number;
  /** A claim, or a call that a claim makes first. It fails at once while the store is down. */
  forClaim?: boolean;
}

/** `store` is what a failed attempt shows about the store, if anything. */
type Attempt<T> =
  { answer: T } | { error: SemelError; retryNow?: boolean; giveUp?: boolean; isOlder?: boolean; store?: 'up' | 'down' };

/** Whether a network error proves that no byte of the request was sent. */
function neverSent(error: unknown): boolean {
  if (error instanceof NotSentError) return true;
  if (error instanceof AggregateError) return error.errors.every(neverSent);
  const { syscall, code } = (error ?? {}) as NodeJS.ErrnoException;
  return syscall === 'connect' || syscall === 'getaddrinfo' || code === 'UND_ERR_CONNECT_TIMEOUT';
}

function createSharing({ fetch: custom, shareRequests }: SemelOptions, tls: Tls | undefined): Sharing {
  const post: Post = (request, cancellation) => {
    if (custom) return viaFetch(custom, request, cancellation);
    if (tls) return tls.post(request, cancellation);
    const dispatcher = defaultDispatcher();
    return dispatcher ? viaDispatcher(dispatcher, request, cancellation) : viaFetch(fetch, request, cancellation);
  };
  const isSet = (shareRequests ?? env('SEMEL_SHARE_REQUESTS')) !== undefined;
  const isOn = flag('shareRequests', shareRequests, 'SEMEL_SHARE_REQUESTS');
  // The application's own fetch or dispatcher may add each caller's credentials.
  return new Sharing(post, () => (isSet ? isOn : !custom && Boolean(tls ?? defaultDispatcher())));
}

/** The operation of a command, or of a batch's first one. */
function operationOf(params: { record?: RecordId; items?: object[] }): string | undefined {
  return (params.record ?? Object.values(params.items?.[0] ?? {})[0]?.record)?.operation;
}

/** Makes an older node refuse each claim. The member comes first: a node names only one unknown member. */
function encode(method: string, params: object): string {
  if (method === 'claim' && 'needs_level' in params)
    return JSON.stringify({ needs_level: NEEDS_LEVEL, ...(params as object) });
  if (method === 'claim') return `{"needs_level":${NEEDS_LEVEL},${JSON.stringify(params).slice(1)}`;
  if (method !== 'batch') return JSON.stringify(params);
  const items = (params as { items: object[] }).items.flatMap((item) => Object.entries(item));
  return `{"items":[${items.map(([verb, command]) => `{"${verb}":${encode(verb, command)}}`).join()}]}`;
}

/** A node that is too old for a claim of a batch has granted none. Its reports are harmless to repeat. */
function isFromOlderNode(json: (Partial<Refusal> & { items?: { refused?: Refusal }[] }) | undefined): boolean {
  return Array.isArray(json?.items) ? json.items.some((item) => rejectsLevel(item?.refused)) : rejectsLevel(json);
}

/** Sends API calls, with retries and failover. */
export class Transport {
  readonly timeoutMs: number;
  readonly reportTimeoutMs: number;
  readonly logger: Logger;
  readonly storeErrorText: boolean;
  readonly cluster: ClusterPin;
  readonly telemetry: Telemetry;
  readonly reports: Reports;
  readonly #endpoints: Endpoints;
  readonly #token: Token | undefined;
  readonly #sharing: Sharing;
  readonly #budget = new RetryBudget();
  readonly #outage = new Outage();

  constructor(options: SemelOptions) {
    const { timeoutMs = USUAL_TIMEOUT_MS, reportTimeoutMs = 60_000, token = env('SEMEL_TOKEN') } = options;
    checkRange({ timeoutMs, reportTimeoutMs });
    this.timeoutMs = timeoutMs;
    this.reportTimeoutMs = reportTimeoutMs;
    this.logger = options.logger ?? console;
    this.storeErrorText = flag('storeErrorText', options.storeErrorText);
    this.cluster = new ClusterPin(options, this.logger);
    this.telemetry = new Telemetry(options, this.logger);
    this.reports = new Reports(options, this.logger, this.telemetry);
    this.#token = token ? new Token(token) : undefined;
    const tls = Tls.from(options);
    this.#sharing = createSharing(options, tls);
    this.#endpoints = new Endpoints(options.endpoint ?? env('SEMEL_ENDPOINT') ?? '127.0.0.1:7171', {
      defaultScheme: tls ? 'https' : 'http',
      allowPlaintext: options.insecurePlaintext === true || !(this.#token || tls),
    });
  }

  /** Every attempt sends the same attempt id, fence or request id, so repeating an applied call is harmless. */
  async call<T>(method: string, params: object, call: Call = {}): Promise<T> {
    const emit = this.telemetry.start('call', method, operationOf(params));
    try {
      const answer = await this.#admit<T>(method, params, { ...call, trace: this.telemetry.headers(call.trace) });
      this.reports.wake();
      emit('ok');
      return answer;
    } catch (error) {
      emit(errorCode(error));
      throw error;
    }
  }

  get knowsSeveralNodes(): boolean {
    return this.#endpoints.count > 1;
  }

  /** Makes one attempt of a call that waits. Its failure says nothing about the store, and its time is no latency. */
  async longPoll<T>(
    method: string,
    params: object,
    { ms, marginMs = ATTEMPT_MS_MAX }: { ms: number; marginMs?: number },
    signal: AbortSignal,
  ): Promise<T> {
    const body = (): string => encode(method, { ...params, wait_ms: ms });
    const result = await this.#attempt<T>(method, body, ms + marginMs, { signal });
    if ('answer' in result) return result.answer;
    if (result.store === 'down') this.#endpoints.awaitElection();
    throw result.error;
  }

  #admit<T>(method: string, params: object, call: Call): Promise<T> {
    if (!this.#isDownFor(call)) return this.#retry(method, params, call);
    const waitUntil = performance.now() + (call.waitMs ?? 0);
    let probed = false;
    return this.#outage
      .admit(this.#patienceMs(call), call.signal, (isProbe) => {
        probed = isProbe;
        return this.#retry<T>(method, params, isProbe ? { ...call, waitMs: 0 } : call, isProbe);
      })
      .then((answer) => {
        // A probe does not wait for another attempt, so that it ends as soon as the store has answered.
        const waitMs = Math.round(waitUntil - performance.now());
        const isWaiting = probed && waitMs > 0 && Object(answer).answer === 'in_progress';
        return isWaiting ? this.#retry<T>(method, params, { ...call, waitMs }) : answer;
      });
  }

  #patienceMs({ timeoutMs = 0 }: Call): number {
    return Math.max(timeoutMs, this.timeoutMs);
  }

  #isDownFor(call: Call): boolean {
    return call.forClaim === true && this.#outage.isDown(this.#patienceMs(call));
  }

  async #retry<T>(method: string, params: object, call: Call, isProbe = false): Promise<T> {
    const { signal, waitMs = 0, timeoutMs = this.timeoutMs } = call;
    // Many calls may share one shutdown signal. As with fetch, that is no leak to warn about.
    if (signal) setMaxListeners(Number.POSITIVE_INFINITY, signal);
    const waitUntil = performance.now() + waitMs;
    const deadline = waitUntil + timeoutMs;
    const json = encode(method, params);
    const body = (): string => {
      const waitLeft = waitMs && Math.round(waitUntil - performance.now());
      return waitLeft > 0 ? `${json.slice(0, -1)},"wait_ms":${waitLeft}}` : json;
    };
    let inDoubt = false;
    let immediateRetries = 0;
    let untriedNodes = this.#endpoints.count;
    for (let attempt = 0; ; attempt++) {
      const now = performance.now();
      const waitLeft = Math.max(0, Math.round(waitUntil - now));
      // One silent node must leave time to try another.
      const limitMs = Math.min(waitLeft + Math.min(ATTEMPT_MS_MAX, timeoutMs / 2), deadline - now, TIMER_MS_MAX);
      const result = await this.#attempt<T>(
        method,
        body,
        call.onceMs ?? Math.ceil(Math.max(limitMs, ATTEMPT_MS_MIN)),
        call,
      );
      if ('answer' in result) {
        this.#budget.deposit();
        this.#outage.answered();
        return result.answer;
      }
      const { error, store } = result;
      if (store === 'up') this.#outage.answered();
      if (store === 'down') this.#outage.failed(now, error);
      // A later "nothing happened" says nothing about an earlier attempt whose answer was lost.
      inDoubt ||= error.effect === 'unknown';
      if (inDoubt) error.effect = 'unknown';
      if (result.retryNow && immediateRetries++ < IMMEDIATE_RETRIES_MAX) continue;
      if (call.onceMs || result.giveUp) throw error;
      if (result.isOlder && --untriedNodes <= 0) throw error;
      if (result.isOlder) continue;
      // After owner_may_act the evidence must be gathered again, so that retry is the caller's.
      if (!error.retryable || error.code === 'owner_may_act') throw error;
      if (store === 'down') untriedNodes--;
      if (store === 'down' && this.#isDownFor(call)) {
        if (untriedNodes <= 0) throw error;
        if (isProbe && performance.now() + ATTEMPT_MS_MIN < deadline) continue;
      }
      // An unavailable node's hint does not apply to the next node.
      const pauseMs = backoffMs(attempt) + (error instanceof ApiError ? (error.retryAfterMs ?? 0) : 0);
      if (performance.now() + pauseMs + ATTEMPT_MS_MIN > deadline) throw error;
      if (!call.owner && !this.#budget.withdraw()) throw error;
      await sleep(pauseMs, signal);
    }
  }

  /** Sends commands for many records, of one method or each of its own, and repeats the items that fail temporarily. */
  async batch<T>(methods: string | string[], commands: object[], call: Call = {}): Promise<(T | SemelError)[]> {
    const methodOf = (index: number) => (typeof methods === 'string' ? methods : (methods[index] as string));
    const deadline = performance.now() + (call.timeoutMs ?? this.timeoutMs);
    const results: (T | SemelError)[] = [];
    let pending = [...commands.keys()];
    for (let attempt = 0; pending.length > 0; attempt++) {
      const request = { items: pending.map((index) => ({ [methodOf(index)]: commands[index] })) };
      const { items } = await this.call<{ items?: Record<string, unknown>[] }>('batch', request, call);
      let pauseMs = backoffMs(attempt);
      pending = pending.filter((index, position) => {
        const [item, method] = [items?.[position], methodOf(index)];
        if (item?.[method]) {
          results[index] = item[method] as T;
          return false;
        }
        if (!item?.refused) throw new SemelError('protocol', 'The answer to a batch is incomplete.');
        // The batch may have been sent more than once, so an item's "nothing happened" proves nothing.
        const error = fromRefusal({ ...(item.refused as Refusal), effect: 'unknown' });
        results[index] = error;
        pauseMs = Math.max(pauseMs, error.retryAfterMs ?? 0);
        return error.retryable;
      });
      if (pending.length === 0 || performance.now() + pauseMs > deadline) break;
      await sleep(pauseMs, call.signal);
    }
    return results;
  }

  async #attempt<T>(method: string, body: () => string, limitMs: number, { signal, trace }: Call): Promise<Attempt<T>> {
    signal?.throwIfAborted();
    const endpoint = this.#endpoints.current;
    const token = this.#token?.current();
    const cluster = this.cluster.expectation;
    const outgoing = { endpoint, token, cluster, noForward: this.#endpoints.wantsLeader, method, trace, body };

    const cancellation = new Cancellation();
    const abort = (): void => cancellation.cancel(new Error(`no response within ${limitMs} ms`));
    const timer = setTimeout(abort, limitMs);
    signal?.addEventListener('abort', abort);
    try {
      const reply = await this.#sharing.send(outgoing, cancellation);
      const result = this.#interpret<T>(endpoint, reply);
      const tokenRenewed = reply.status === 401 && this.#token?.current(0) !== token;
      return tokenRenewed ? { ...result, retryNow: true } : result;
    } catch (error) {
      signal?.throwIfAborted();
      if (!(error instanceof NotSentError)) this.#endpoints.failed(endpoint);
      const cause = (error as Error | undefined)?.cause ?? error;
      const detail = messageOf(cause instanceof AggregateError ? cause.errors[0] : cause);
      return {
        error: new UnavailableError(`${endpoint}: ${detail}`, { cause, effect: neverSent(cause) ? 'none' : 'unknown' }),
        store: 'down',
      };
    } finally {
      clearTimeout(timer);
      signal?.removeEventListener('abort', abort);
    }
  }

  #interpret<T>(endpoint: string, { status, headers, json }: Reply): Attempt<T> {
    const clusterId = headers.get('semel-cluster-id');
    const succeeded = status === 200 && json !== undefined && ('index' in json || 'woken' in json);
    const sender = clusterId && this.cluster.check(clusterId, headers.get('semel-lineage') ?? null, succeeded);
    if (clusterId && sender !== 'accepted') {
      this.#endpoints.failed(endpoint);
      if (sender === 'other' && (status !== 503 || headers.get('semel-cluster-mismatch')))
        return { error: new ClusterChangedError(String(this.cluster.id), clusterId) };
      const advice = sender === 'predecessor' ? '; if it has taken over again, restart this process' : '';
      const message = `${endpoint} belongs to cluster ${clusterId}, not ${this.cluster.id}${advice}`;
      return { error: new UnavailableError(message, {}) };
    }
    const isOlder = isFromOlderNode(json);
    if (succeeded && !isOlder) return { answer: json as T };
    if (isOlder || (json && 'code' in json && 'effect' in json)) {
      const refusal = isOlder ? OLDER_NODE : (json as Refusal);
      const error = fromRefusal(refusal);
      if (refusal.leader) this.#endpoints.follow(refusal.leader.endpoint, endpoint);
      else if (error instanceof UnavailableError) this.#endpoints.failed(endpoint);
      if (isOlder) return { error, isOlder };
      // A refusal that must not be repeated, such as the test kit's, keeps nobody waiting.
      const giveUp = refusal.code === 'unavailable' && refusal.retryable === false;
      if (refusal.leader) return { error, retryNow: true, giveUp };
      return { error, giveUp, store: ['unavailable', 'result_unknown'].includes(refusal.code) ? 'down' : 'up' };
    }
    // A load balancer or another service answered. Its 404 says nothing about a record.
    this.#endpoints.failed(endpoint);
    const detail = `${endpoint} returned HTTP ${status}, which did not come from Semel's API`;
    if (status >= 500 || status === 408 || status === 429)
      return { error: new UnavailableError(detail, {}), store: 'down' };
    return {
      error: new SemelError(status === 413 ? 'request_too_large' : 'protocol', `${detail}. Check the endpoint.`),
    };
  }
}
