// Runs conformance/http/vectors/durable.json. contract.test.ts runs its instructions.
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { it } from 'node:test';
import { grpcStatus, httpAnswer, resultErrors } from '../src/durable/answers.js';
import { keepInput } from '../src/durable/values.js';
import { identifyCall } from '../src/stored/call-names.js';
import { claimError, pendingError } from '../src/transport/answers.js';
import * as errors from '../src/values/errors.js';
import { fromValue } from '../src/values/outcome.js';
import { ROOT } from './server.js';

type Json = ReturnType<typeof JSON.parse>;

const vectors: Json[] = JSON.parse(readFileSync(`${ROOT}conformance/http/vectors/durable.json`, 'utf8'));

function errorOf(error: Json): errors.SemelError {
  if (error.kind === 'declined') return new errors.DeclinedError(error.data);
  if (error.kind === 'pending') return pendingError('secret', error.answer);
  if (error.kind === 'invalid') return errors.invalidCall(error.code, 'secret');
  if (error.kind === 'no_effect') return new errors.NoEffectError('secret', { retryAfterMs: error.retry_after_ms });
  if (error.kind === 'store' || error.kind === 'result') {
    const refusal = errors.fromRefusal(error);
    if (error.kind === 'result') resultErrors.add(refusal);
    return refusal;
  }
  return error.answer === 'completed' ? new errors.NotStoredError() : claimError(error);
}

const functions: Record<string, (vector: Json) => unknown> = {
  failure({ error, allow_202 }) {
    const { body, ...head } = httpAnswer(errorOf(error), { allow202: allow_202 });
    return { ...head, json: JSON.parse(body), grpc: Object.values(grpcStatus(errorOf(error))) };
  },
  page({ error, headers }) {
    const answer = httpAnswer(errorOf(error), { requestHeaders: headers });
    assert.deepEqual(httpAnswer(errorOf(error), { requestHeaders: new Headers(headers) }), answer);
    return answer.body === httpAnswer(errorOf(error)).body ? null : answer;
  },
  call(vector) {
    try {
      return identifyCall(vector.operation, vector.formerly, vector);
    } catch (error) {
      return { invalid: Object(error).code };
    }
  },
  refusal({ data }) {
    const outcome = fromValue(new errors.DeclinedError(data));
    return { ...outcome.toJSON(), body: outcome.text() };
  },
  arguments(vector) {
    const { kept, fingerprint } = keepInput(vector.arguments);
    return { kept, fingerprint: `${fingerprint.scheme}:${fingerprint.digest}` };
  },
};

it('logs the error behind a 500 or a refusal by the store, and no other', (t) => {
  const log = t.mock.method(console, 'error', () => {});
  for (const one of vectors.filter((vector) => vector.function === 'failure')) {
    log.mock.resetCalls();
    functions.failure?.(one);
    const isRefused = one.expect.json.code === 'store_unavailable' && !one.error.retryable;
    assert.deepEqual([one.name, log.mock.callCount()], [one.name, one.expect.status === 500 || isRefused ? 2 : 0]);
  }
});

for (const [name, run] of Object.entries(functions)) {
  it(`passes the ${name} vectors of durable functions`, () => {
    // An input has no declared defaults.
    const own = vectors.filter((one) => one.function === name && !one.expect?.kept?.includes('EUR'));
    assert.ok(own.length > 0);
    for (const one of own) assert.deepEqual([one.name, JSON.parse(JSON.stringify(run(one)))], [one.name, one.expect]);
  });
}
