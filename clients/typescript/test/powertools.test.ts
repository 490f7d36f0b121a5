import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { describe, test } from 'node:test';
import {
  IdempotencyAlreadyInProgressError,
  IdempotencyConfig,
  IdempotencyValidationError,
  makeIdempotent as makePowertoolsIdempotent,
} from '@aws-lambda-powertools/idempotency';
import { ConfigurationError, IndeterminateError, NoEffectError } from 'semel';
import { makeIdempotent, SemelPersistenceLayer } from 'semel/powertools';
import { dropping, gate, RESEND, SHORT_LEASE_MS, timeOut } from './faults.js';
import { startNode, until } from './server.js';

const node = await startNode();
const lambdaContext = { getRemainingTimeInMillis: () => 30_000 };
const durableReplay = { lambdaContext, step() {}, durableExecutionMode: 'ReplayMode' };

function lambda(wrap: typeof makeIdempotent, handler: (event: object, context: object) => Promise<unknown>) {
  const persistenceStore = new SemelPersistenceLayer({ client: node.client() });
  const config = new IdempotencyConfig({ eventKeyJmesPath: 'id', payloadValidationJmesPath: 'cents' });
  const wrapped = wrap(handler, { persistenceStore, config });
  const id = randomUUID();
  return {
    invoke: (cents = 1, context: object = lambdaContext) => wrapped({ id, cents }, context),
    read: (cents = 1) => persistenceStore.getRecord({ id, cents }),
  };
}

for (const [name, wrap] of Object.entries({ Powertools: makePowertoolsIdempotent, Semel: makeIdempotent })) {
  test(`${name}'s makeIdempotent replays and validates the payload`, async (t) => {
    for (const value of [{ paid: true }, null, undefined]) {
      const handler = t.mock.fn(async () => value);
      const { invoke, read } = lambda(wrap, handler);
      assert.deepEqual([await invoke(), await invoke(), (await read()).getResponse()], [value, value, value]);
      await assert.rejects(invoke(2), IdempotencyValidationError);
      await assert.rejects(read(2), IdempotencyValidationError);
      assert.equal(handler.mock.callCount(), 1);
    }
  });

  test(`${name}'s makeIdempotent runs neither a twin nor a durable replay`, async (t) => {
    const finish = gate();
    const handler = t.mock.fn(() => finish.opened);
    const { invoke } = lambda(wrap, handler);
    const first = invoke();
    await until(() => handler.mock.callCount());
    const wrapped = (error: Error) => error.cause instanceof IdempotencyAlreadyInProgressError;
    await assert.rejects(invoke(), name === 'Semel' ? IdempotencyAlreadyInProgressError : wrapped);
    await assert.rejects(invoke(1, durableReplay), name === 'Semel' ? ConfigurationError : wrapped);
    finish.open();
    await first;
    assert.equal(handler.mock.callCount(), 1);
  });
}

test('NoEffectError frees the key, and any other error holds it', async () => {
  const errors = [new NoEffectError('refused'), new Error('timeout')];
  const { invoke, read } = lambda(makeIdempotent, () => Promise.reject(errors.shift()));
  for (const error of [...errors]) await assert.rejects(invoke(), error);
  await until(() =>
    read().then(
      () => false,
      () => true,
    ),
  );
  await assert.rejects(invoke(), (error: Error) => error.cause instanceof IndeterminateError);
});

for (const [name, wrap] of Object.entries({ Powertools: makePowertoolsIdempotent, Semel: makeIdempotent })) {
  test(`${name}'s makeIdempotent resends, and leaves a resolver what it needs`, async () => {
    const client = node.client();
    const event = { id: randomUUID(), headers: { Authorization: 'secret', accept: '*/*' }, cookies: ['a=1'] };
    const labels = ({ id }: typeof event) => ({ order: id });
    const persistenceStore = new SemelPersistenceLayer({ client, ...RESEND, keepRequest: true, service: name, labels });
    const invoke = wrap(
      async (given: object, _context: object) => {
        const claim = persistenceStore.claimFor(given);
        return claim.recovering ? claim.downstreamKey : timeOut();
      },
      { persistenceStore },
    );
    await assert.rejects(invoke(event, lambdaContext), /timeout/);
    const { value: listed } = await client.records.list({ services: [name] }).next();
    const record = await client.records.get(listed.record, { withOutcome: true });
    assert.deepEqual(record?.labels, { order: event.id });
    assert.deepEqual(JSON.parse(String(record?.kept_request)), { id: event.id, headers: { accept: '*/*' } });
    assert.equal(await invoke(event, lambdaContext), record?.downstream_key);
    assert.throws(() => persistenceStore.claimFor(event), ConfigurationError);
  });
}

describe('under a policy', { concurrency: true }, () => {
  const call = (keyPrefix: string, handler: (...args: object[]) => Promise<unknown>, client = node.client()) =>
    makeIdempotent(handler, { persistenceStore: new SemelPersistenceLayer({ client }), keyPrefix })(
      { id: 1 },
      { getRemainingTimeInMillis: () => SHORT_LEASE_MS },
    );

  test('retry runs at once after an error', async () => {
    await node.policy('thrown', 'on_failure=retry');
    await assert.rejects(call('thrown', timeOut), /timeout/);
    assert.equal(await call('thrown', async () => 'ran'), 'ran');
  });

  for (const [policy, expected] of Object.entries({ 'on_failure=retry': 'ran', 'on_failure=hold': 'indeterminate' })) {
    test(`${policy} after a crash: ${expected}`, async () => {
      await node.policy(expected, policy, 'effect_ms_max=0');
      await assert.rejects(
        call(expected, async () => 1, node.client({ fetch: dropping('complete'), reportTimeoutMs: 50 })),
      );
      const retry = () =>
        call(expected, async () => 'ran').catch(({ cause }) => cause.code !== 'in_progress' && cause.code);
      assert.equal(await until(retry), expected);
    });
  }
});
