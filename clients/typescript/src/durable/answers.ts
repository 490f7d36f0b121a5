// Turns the error of a call into an HTTP response or a gRPC status. conformance/http/vectors/durable.json pins both.

import { toProblem } from '../http/contract/answers.js';
import { EXPOSE_HEADERS, mergeHeader } from '../http/contract/outcomes.js';
import { CODES, Problem, shouldRetryHeaders } from '../http/contract/problems.js';
import { shared } from '../values/copies.js';
import { DeclinedError, ExpiredError, hasCode, PendingError, SemelError } from '../values/errors.js';
import { fromValue } from '../values/outcome.js';
import * as rules from '../values/rules.js';

const PROBLEMS = new Map<string, rules.ProblemText>([
  ['key_missing', { ...rules.PROBLEM_KEY_MISSING, detail: 'this request needs an idempotency key' }],
  ['key_invalid', { ...rules.PROBLEM_KEY_EMPTY, detail: 'send a key of 1 to 255 printable ASCII characters' }],
  ['principal_missing', rules.PROBLEM_PRINCIPAL_MISSING],
  ['arguments_too_large', { ...rules.PROBLEM_KEPT_TOO_LARGE, detail: 'the request is too large to be stored' }],
  ['invalid_input', { code: 'invalid_argument', status: 400, effect: 'none', detail: 'the request cannot be stored' }],
  [
    'no_effect',
    { code: 'unavailable', status: 503, effect: 'none', detail: 'the request has had no effect; retry it' },
  ],
  ['not_stored', rules.PROBLEM_NOT_STORED],
]);
const FORMAT = { expiredStatus: rules.DEFAULT_EXPIRED_STATUS, problemBase: rules.DEFAULT_PROBLEM_BASE };
const [ALREADY_EXISTS, FAILED_PRECONDITION, UNAVAILABLE] = [6, 9, 14];
const GRPC_BY_STATUS: Record<number, number> = { 400: 3, 401: 16, 404: 5, 413: 3, 429: 8, 500: 13 };
/** A gRPC client may turn over 8 KiB of trailers into RESOURCE_EXHAUSTED, which looks like a reason to retry. */
const GRPC_DATA_BYTES_MAX = 7680;
const NO_CALL = {
  ...rules.PROBLEM_KEY_EMPTY,
  code: 'not_found',
  status: 404,
  detail: 'no request of this user has this key',
};

/** The errors that calls of durable functions have thrown. */
export const callErrors = shared('callErrors', () => new WeakSet<SemelError>());
/** The `not_found` errors of `result`, which are about the caller's key. Any other is a fault of the setup. */
export const resultErrors = shared('resultErrors', () => new WeakSet<Error>());

export interface HttpAnswer {
  status: number;
  headers: Record<string, string>;
  body: string;
}

/** The response for an error of a durable function. It shows the error's `data`, and none of its text. */
export function httpAnswer(error: SemelError): HttpAnswer {
  if (!(error instanceof DeclinedError)) {
    const { status, headers, body } = loggedProblemOf(error).toResponse(FORMAT);
    const data = error instanceof PendingError ? error.data : undefined;
    return { status, headers, body: data == null ? `${body}` : JSON.stringify({ ...JSON.parse(`${body}`), data }) };
  }
  // There is no Semel-Error header, because this is an outcome that middleware or a proxy should record.
  const headers = { 'cache-control': 'no-store', 'content-type': 'application/problem+json' };
  const problem = { type: `${FORMAT.problemBase}declined`, title: 'The request was declined', status: 422 };
  const body = JSON.stringify({ ...problem, code: error.code, retryable: false, data: fromValue(error).json() });
  return { status: problem.status, headers: { ...headers, ...shouldRetryHeaders(false) }, body };
}

/** The number of a gRPC status code, and a message. Only a `DeclinedError` is FAILED_PRECONDITION, with up to 7.5 KiB of data. */
export function grpcStatus(error: SemelError): { code: number; message: string } {
  if (error instanceof DeclinedError) {
    const data = fromValue(error).text();
    // gRPC percent-encodes a message, and grpc-js does so with encodeURI.
    return {
      code: FAILED_PRECONDITION,
      message: `declined: ${encodeURI(data).length > GRPC_DATA_BYTES_MAX ? null : data}`,
    };
  }
  const { text, message } = loggedProblemOf(error);
  const code = GRPC_BY_STATUS[text.status] ?? (CODES.get(text.code)?.retryable ? UNAVAILABLE : ALREADY_EXISTS);
  return { code, message: `${text.code}: ${message}` };
}

/** Whether adapters answer this error. They leave a programming error to the framework, which logs it. */
export function isAnswerable(error: unknown): error is SemelError {
  if (error instanceof DeclinedError) return true;
  return error instanceof SemelError && callErrors.has(error) && problemOf(error).text.status !== 500;
}

/** `httpAnswer`, with headers that a page on another origin may read. `header` reads those of the response so far. */
export function adapterAnswer(error: SemelError, header: (name: string) => unknown): HttpAnswer {
  const answer = httpAnswer(error);
  answer.headers[EXPOSE_HEADERS] = mergeHeader(EXPOSE_HEADERS, rules.REPLAY_EXPOSED, header(EXPOSE_HEADERS));
  return answer;
}

/** The answer hides the error's text, so nobody would learn the cause of a 500. */
function loggedProblemOf(error: SemelError): Problem {
  const problem = problemOf(error);
  if (problem.text.status === 500) console.error('semel: a call is answered with an internal error:', error);
  return problem;
}

function problemOf(error: SemelError): Problem {
  if (!(error instanceof SemelError)) throw new TypeError('Expected a SemelError. Rethrow others.', { cause: error });
  const { code: kind, retryAfterMs, retryable } = error;
  const known = resultErrors.has(error) ? NO_CALL : PROBLEMS.get(kind);
  if (known) return new Problem(known);
  if (hasCode(error, 'conflict', 'expired', 'in_progress', 'indeterminate')) {
    return toProblem({ kind, retryAfterMs, reason: error instanceof ExpiredError ? error.reason : '' }, false);
  }
  if (error.effect !== 'none') {
    const needsOperator = error instanceof PendingError && !retryable;
    return new Problem(rules.PROBLEM_UNFINISHED, undefined, { afterMs: retryAfterMs, needsOperator });
  }
  if (hasCode(error, 'invalid_argument', 'quota_exceeded', 'rate_limited')) {
    return toProblem({ kind, retryAfterMs, reason: CODES.get(kind)?.title }, false);
  }
  if (retryable) return new Problem(rules.PROBLEM_STORE_DOWN);
  return new Problem({ ...rules.PROBLEM_INTERRUPTED, status: 500 }, undefined, { needsOperator: true });
}
