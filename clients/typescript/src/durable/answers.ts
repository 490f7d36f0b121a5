// Turns the error of a call into an HTTP response or a gRPC status. conformance/http/vectors/durable.json pins both.

import { HeaderLines } from '../http/contract/message.js';
import { EXPOSE_HEADERS, mergeHeader } from '../http/contract/outcomes.js';
import { page, wantsPage } from '../http/contract/pages.js';
import { shouldRetryHeaders } from '../http/contract/problems.js';
import { shared } from '../values/copies.js';
import {
  ConfigurationError,
  DeclinedError,
  ExpiredError,
  hasCode,
  PendingError,
  SemelError,
} from '../values/errors.js';
import { fromValue } from '../values/outcome.js';
import * as rules from '../values/rules.js';

const ANSWERS = new Map(rules.CALL_ANSWERS.map((answer) => [answer.name, answer]));
/** The codes that are the names of their answers. */
export const INVALID_CALLS = ['key_missing', 'key_invalid', 'principal_missing', 'arguments_too_large'];
const KEY_STATES = ['conflict', 'in_progress', 'indeterminate', 'expired', 'not_stored'];

/** The errors that calls of durable functions have thrown. */
export const callErrors = shared('callErrors', () => new WeakSet<SemelError>());
/** The `not_found` errors of `result`, which are about the caller's key. Any other is a fault of the setup. */
export const resultErrors = shared('resultErrors', () => new WeakSet<Error>());

export interface HttpAnswer {
  status: number;
  headers: Record<string, string>;
  body: string;
}

/** Those of the Fetch API, or of Node.js. */
type RequestHeaders = Iterable<[string, string]> | Record<string, string | string[] | undefined>;

export interface HttpAnswerOptions {
  /** The request's headers. If they show that a browser has submitted a form, the body is an HTML page and not JSON. */
  requestHeaders?: RequestHeaders;
  /**
   * Answers a `PendingError` with 202 if the store has promised that the call goes on. Set it only if the route's callers
   * know that a 202 is no success, and the route has no other effect.
   */
  allow202?: boolean;
}

/** The response for an error of a durable function. It shows the error's `data`, and none of its text. */
export function httpAnswer(error: SemelError, { requestHeaders = [], allow202 }: HttpAnswerOptions = {}): HttpAnswer {
  let { typeUri: type, title, status, detail, code, retryable, effect, state } = loggedAnswerOf(error);
  const lines = new HeaderLines(Symbol.iterator in requestHeaders ? requestHeaders : Object.entries(requestHeaders));
  const isPage = wantsPage(lines);
  const headers: Record<string, string> = { 'cache-control': 'no-store', 'content-type': 'application/problem+json' };
  if (isPage) headers['content-type'] = rules.PAGE_TYPE;
  Object.assign(headers, shouldRetryHeaders(retryable));
  if (error instanceof DeclinedError) {
    // There is no Semel-Error header, because this is an outcome that middleware or a proxy should record.
    const data = fromValue(error).json();
    if (isPage) {
      const reason = data ?? title;
      detail = typeof reason === 'string' ? reason : JSON.stringify(reason);
      return { status, headers, body: page({ code, detail, retryable, effect }) };
    }
    return { status, headers, body: JSON.stringify({ type, title, status, code: error.code, retryable, data }) };
  }
  const pending = error instanceof PendingError ? error : undefined;
  if (allow202 && pending?.accepted && rules.CALL_ACCEPTED_STATES.includes(state)) {
    [status, code] = [rules.CALL_ACCEPTED_STATUS, rules.CALL_ACCEPTED_CODE];
    // A page on another origin that can't read Semel-Effect would take this for a success.
    headers[EXPOSE_HEADERS] = rules.CALL_ACCEPTED_EXPOSED;
  }
  headers[rules.HEADER_ERROR] = code;
  if (retryable)
    headers['retry-after'] = String(Math.ceil((error.retryAfterMs || rules.DEFAULT_RETRY_AFTER_MS) / 1000));
  if (effect !== 'none') headers[rules.HEADER_EFFECT] = effect;
  if (isPage) return { status, headers, body: page({ code, detail, retryable, effect }) };
  const open = { state: state || undefined, data: pending?.data ?? undefined };
  return { status, headers, body: JSON.stringify({ type, title, status, detail, code, retryable, effect, ...open }) };
}

/** The number of a gRPC status code, and a message. Only a `DeclinedError` is FAILED_PRECONDITION, with up to 7.5 KiB of data. */
export function grpcStatus(error: SemelError): { code: number; message: string } {
  const { grpc, code, detail } = loggedAnswerOf(error);
  if (!(error instanceof DeclinedError)) return { code: grpc, message: `${code}: ${detail}` };
  // A client may turn over 8 KiB of trailers into RESOURCE_EXHAUSTED, which looks like a reason to retry.
  // gRPC percent-encodes a message, and grpc-js does so with encodeURI.
  const data = fromValue(error).text();
  return { code: grpc, message: `${code}: ${encodeURI(data).length > rules.CALL_GRPC_DATA_BYTES_MAX ? null : data}` };
}

/** Whether an error says what has become of a key. */
export function isAboutKey(error: unknown): boolean {
  return hasCode(error, 'pending', ...KEY_STATES) || resultErrors.has(error as Error);
}

/** Whether adapters answer this error. They leave a programming error to the framework, which logs it. */
export function isAnswerable(error: unknown): error is SemelError {
  if (error instanceof DeclinedError) return true;
  return error instanceof SemelError && callErrors.has(error) && ANSWERS.get(nameOf(error))?.status !== 500;
}

/** `httpAnswer`, with headers that a page on another origin may read. `header` reads those of the response so far. */
export function adapterAnswer(
  error: SemelError,
  requestHeaders: RequestHeaders,
  header: (name: string) => unknown,
): HttpAnswer {
  const answer = httpAnswer(error, { requestHeaders });
  answer.headers[EXPOSE_HEADERS] = mergeHeader(EXPOSE_HEADERS, rules.REPLAY_EXPOSED, header(EXPOSE_HEADERS));
  return answer;
}

/** The answer hides the error's text, so nobody would learn the cause of a 500, or of a 503 that is no outage. */
function loggedAnswerOf(error: SemelError): rules.CallAnswer {
  const answer = ANSWERS.get(nameOf(error)) as rules.CallAnswer;
  if (answer.log === 'error') console.error('semel: a call is answered with an internal error:', error);
  else if (answer.name === 'store_down' && !error.retryable)
    console.error('semel: the store has refused a call:', error);
  return answer;
}

function nameOf(error: SemelError): string {
  if (!(error instanceof SemelError)) throw new TypeError('Expected a SemelError. Rethrow others.', { cause: error });
  if (error instanceof DeclinedError) return 'declined';
  if (error instanceof PendingError) return error.state ?? 'unfinished';
  if (error instanceof ExpiredError && ['too_old', 'forgotten', 'cancelled'].includes(error.reason))
    return error.reason;
  if (isAboutKey(error) || hasCode(error, ...INVALID_CALLS, 'invalid_input', 'no_effect')) return error.code;
  if (error.effect !== 'none') return 'unfinished';
  if (hasCode(error, 'invalid_argument', 'quota_exceeded', 'rate_limited')) return error.code;
  if (hasCode(error, 'other_key')) return error.retryable ? 'failed' : 'misconfigured';
  // Even a final refusal, as of an expired token, says nothing about earlier attempts with this key.
  return error instanceof ConfigurationError ? 'misconfigured' : 'store_down';
}
