import { parsePointers } from '../canonical.js';
import type { Semel } from '../client.js';
import { ApiError, ConfigurationError, ExpiredError, InProgressError, SemelError } from '../errors.js';
import { checkRange, KEY_BYTES_MAX, toName } from '../limits.js';
import { checkRecovery } from '../recovery.js';
import { credentialHeaders, defaultOperation, parseKey, requestFingerprint, splitTarget } from './identity.js';
import { keptHeaderNames, keptRequest } from './kept-request.js';
import type { HttpResponse, RequestBody, RequestHead } from './message.js';
import type { MiddlewareOptions } from './options.js';
import { problem } from './problem.js';
import { Recorder } from './recorder.js';
import { NEVER_RECORDED, toResponse } from './replay.js';

const BODY_BYTES_DEFAULT = 1 << 20;
const WAIT_SECONDS_MAX = 30;
const STORE_TIMEOUT_MS = 5000;
const RETRY_MS_MIN = 1000;

/** Decides whether a request runs, is replayed or is rejected. Each framework's middleware is an adapter around it. */
export class Guard<Context> {
  readonly maxBodyBytes: number;
  readonly #semel: Semel;
  readonly #options: MiddlewareOptions<Context>;
  readonly #header: string;
  readonly #methods: string[];
  readonly #keptHeaders: string[];

  constructor(semel: Semel, options: MiddlewareOptions<Context>) {
    const { principal, operation, leaseMs, maxBodyBytes, maxResponseBytes, storeTimeoutMs, abandonAfterMs } = options;
    if (!semel?.records) throw new ConfigurationError('Pass a client first: idempotency(new Semel(), options).');
    if (principal !== undefined && principal !== 'shared' && typeof principal !== 'function') {
      throw new ConfigurationError("principal must be a function that returns the user's id, or 'shared'.");
    }
    const forbidden = options.recordHeaders?.find((name) => NEVER_RECORDED.test(name));
    if (forbidden) throw new ConfigurationError(`Remove ${forbidden} from recordHeaders: it cannot be listed there.`);
    if (operation !== undefined) semel.records.identify({ operation, key: 'any' });
    checkRange({ leaseMs, maxBodyBytes, maxResponseBytes, storeTimeoutMs, abandonAfterMs });
    checkRange(
      { waitMs: options.waitMs, replaySeconds: options.replaySeconds, evidenceSeconds: options.evidenceSeconds },
      0,
    );
    parsePointers(options.ignore ?? []);
    checkRecovery(options);
    this.#keptHeaders = keptHeaderNames(options);
    this.maxBodyBytes = maxBodyBytes ?? BODY_BYTES_DEFAULT;
    this.#semel = semel;
    this.#options = options;
    this.#header = (options.header ?? 'idempotency-key').toLowerCase();
    this.#methods = (options.methods ?? ['POST', 'PATCH']).map((method) => method.toUpperCase());
  }

  applies(method: string, header: (name: string) => unknown): boolean {
    return this.#methods.includes(method) && (Boolean(this.#options.required) || header(this.#header) !== undefined);
  }

  /** Returns a recorder if the handler is to run, else the response to send. `body` is undefined if it was too large. */
  async admit(context: Context, head: RequestHead, body: RequestBody | undefined): Promise<Recorder | HttpResponse> {
    const options = this.#options;
    const value = head.headers[this.#header];
    if (value === undefined) return problem('key_missing', `Send a unique key in the ${this.#header} header.`);
    const key = parseKey(value);
    if (key === undefined) {
      return problem(
        'key_invalid',
        `Send one key of 1 to ${KEY_BYTES_MAX} printable ASCII characters, in quotes if it has a comma or semicolon.`,
      );
    }
    if (!body) return problem('body_too_large', `A request with a key may have at most ${this.maxBodyBytes} bytes.`);

    const principal = await this.#principal(context);
    const isolated = principal === undefined && options.principal !== 'shared';
    const credentials = isolated ? credentialHeaders(head.headers).filter((name) => name !== this.#header) : [];
    const preferred = /(?:^|,)\s*wait\s*=\s*"?(\d+)/i.exec(head.headers.prefer ?? '');
    const waitSeconds = preferred ? Math.min(Number(preferred[1]), WAIT_SECONDS_MAX) : undefined;
    let response: HttpResponse;
    try {
      const found = await this.#semel.claimWithoutRetake({
        operation: options.operation ?? defaultOperation(head),
        key,
        principal,
        tenant: options.tenant?.(context),
        fingerprint: requestFingerprint(
          head,
          body,
          [...(options.fingerprintHeaders ?? []), ...credentials],
          options.ignore,
        ),
        labels: { method: head.method, path: toName(splitTarget(head.url).path) },
        onFailure: options.onFailure,
        resendForSeconds: options.resendForSeconds,
        service: options.service,
        keepRequest: options.keepRequest,
        request: options.keepRequest ? keptRequest(head, body, this.#keptHeaders) : undefined,
        leaseMs: options.leaseMs,
        replaySeconds: options.replaySeconds,
        evidenceSeconds: options.evidenceSeconds,
        waitMs: waitSeconds === undefined ? options.waitMs : waitSeconds * 1000,
        timeoutMs: options.storeTimeoutMs ?? Math.min(STORE_TIMEOUT_MS, this.#semel.transport.timeoutMs),
      });
      if (found.claim) return new Recorder(found.claim, head.headers, options, this.#semel.transport.logger);
      if (found.stale) throw new ExpiredError('stale');
      response = await toResponse(found, head.headers);
    } catch (error) {
      if (!(error instanceof SemelError)) throw error;
      // A setting that the store rejects is a 503, because an upgrade or a policy change there can repair it.
      if (error instanceof ConfigurationError && !(error.cause instanceof ApiError)) throw error;
      response = this.#reject(error, isolated);
    }
    if (waitSeconds) response.headers['preference-applied'] = `wait=${waitSeconds}`;
    return response;
  }

  async #principal(context: Context): Promise<string | undefined> {
    const { principal } = this.#options;
    const id = typeof principal === 'function' ? await principal(context) : undefined;
    if (id == null || id === '') return undefined;
    // As a string, every user object would be the same "[object Object]".
    if (typeof id !== 'string' && !Number.isFinite(id))
      throw new ConfigurationError('principal must return a string or a number.');
    return toName(String(id));
  }

  #reject(error: SemelError, isolated: boolean): HttpResponse {
    const retryAfterMs = error.retryAfterMs ?? RETRY_MS_MIN;
    if (error instanceof InProgressError) {
      const ageMs = Date.now() - error.since.getTime();
      return problem(
        'in_progress',
        'A request with this key is running, or waiting to run again. Retry later.',
        Math.min(ageMs / 2, retryAfterMs),
      );
    }
    switch (error.code) {
      case 'conflict':
        return problem(
          'key_reused',
          `This key was used for a different request${isolated ? ', or with different credentials' : ''}. A retry must repeat the first request exactly.`,
        );
      case 'indeterminate':
        return problem(
          'outcome_indeterminate',
          'The first request with this key may have taken effect. Retry with the same key once it is reconciled.',
          retryAfterMs,
        );
      case 'expired':
        return problem('key_expired', 'The request completed too long ago for its response to be replayed.');
      case 'not_stored':
        return problem('outcome_not_stored', 'The request completed, but its response was not stored.');
      case 'quota_exceeded':
      case 'rate_limited':
        return problem(error.code, 'The request was not processed. Retry later.', retryAfterMs);
      case 'request_too_large':
        return problem('body_too_large', error.message);
      case 'invalid_input':
      case 'invalid_argument':
        return problem('invalid_argument', error.message);
      default:
        this.#semel.transport.logger.warn(`semel: rejected a request with 503: ${error.message}`);
        return problem('store_unavailable', 'The request was not processed. Retry with the same key.', RETRY_MS_MIN);
    }
  }
}

/** The second middleware would find the first one's claim, and its own options would have no effect. */
export function mountedTwice(): ConfigurationError {
  return new ConfigurationError('idempotency() is mounted twice on this route. Mount it on the app or on the route.');
}
