import assert from 'node:assert/strict';
import { createServer } from 'node:http';
import { test } from 'node:test';
import { ConfigurationError, createResolver, type Resolver, type ResolverOptions } from 'semel';
import { Webhook } from 'standardwebhooks';
import { fresh, mustNotRun, RESEND, timeOut } from './faults.js';
import { cli, listen, logger, startNode } from './server.js';

const secret = `whsec_${btoa('a secret for tests')}`;
const QUESTION = JSON.stringify({
  record: { operation: 'charge', key: 'order-7' },
  downstream_key: 'sml_1',
  fence: '7',
  version: '9',
  fingerprints: [],
  reason: 'lease_lapsed',
  since: '2026-01-01T00:00:00.000Z',
  labels: {},
  checkpoint: { name: 'sent', data: btoa('ch_1') },
});

function signed(body = QUESTION, at = new Date()): RequestInit {
  const headers = {
    'webhook-id': 'msg_1',
    'webhook-timestamp': String(Math.floor(at.getTime() / 1000)),
    'webhook-signature': `v1,retired ${new Webhook(secret).sign('msg_1', at, body)}`,
  };
  return { method: 'POST', headers, body };
}

for (const kind of ['fetch', 'node']) {
  async function ask(init: RequestInit, resolver: Resolver, options: ResolverOptions = { secret }): Promise<Response> {
    const handler = createResolver({ ...options, logger }, resolver);
    const request = new Request(await listen(createServer(handler.node)), init);
    return kind === 'node' ? fetch(request) : handler.fetch(request);
  }

  test(`${kind}: answers a signed question`, async () => {
    const resolver: Resolver = (question) => ({
      verdict: 'completed',
      evidence: question.downstreamKey,
      result: String(question.checkpoint?.data),
    });
    const outcome = {
      status: 200,
      headers: { 'semel-python-value': '1' },
      content_type: 'application/json',
      body: btoa('"ch_1"'),
    };
    for (const accepted of [`${secret}\n`, ['another', 'a secret for tests'], false] as const) {
      const response = await ask(signed(), resolver, { secret: accepted });
      assert.deepEqual(await response.json(), { verdict: 'completed', evidence: 'sml_1', outcome });
    }
  });

  test(`${kind}: rejects unsigned, altered, old, malformed and oversized requests`, async () => {
    for (const [init, status] of [
      [{ ...signed(), headers: {} }, 401],
      [{ ...signed(), body: `${QUESTION} ` }, 401],
      [signed(QUESTION, new Date(Date.now() - 301_000)), 401],
      [signed('null'), 400],
      [{ ...signed(), body: 'x'.repeat(2 << 20) }, 413],
      [{}, 405],
    ] as const) {
      assert.equal((await ask(init, mustNotRun)).status, status);
    }
  });

  test(`${kind}: an error or a verdict without evidence is unknown`, async () => {
    for (const resolver of [
      () => Promise.reject(new Error('down')),
      () => ({ verdict: 'no_effect', evidence: ' ' }) as const,
    ]) {
      assert.deepEqual(await (await ask(signed(), resolver)).json(), { verdict: 'unknown' });
    }
  });
}

test('a missing secret is an error', () => {
  for (const secret of [undefined, '', [], 'whsec_', 'whsec_!']) {
    assert.throws(() => createResolver({ secret }, mustNotRun), ConfigurationError);
  }
});

test('a resolver finishes a kept request that nobody retries', async () => {
  const node = await startNode();
  const semel = node.client({ service: 'shop' });
  const params = { ...fresh(), ...RESEND, keepRequest: true };
  let uuid = '';
  await assert.rejects(
    semel.run(params, (claim) => {
      uuid = claim.downstreamUuid('capture');
      return timeOut();
    }),
  );
  const handler = createResolver({ secret: false }, (q) => ({
    verdict: 'completed',
    evidence: 'sent again',
    result: [q.service, q.onFailure, q.attempt, q.request, q.resendMsLeft > 0, q.downstreamUuid('capture')],
  }));
  await node.reconcile('charge', handler, '--service', 'shop');
  assert.deepEqual((await semel.run(params, mustNotRun)).value, ['shop', 'resend', 1, params.request, true, uuid]);
});

test('semel reconcile settles keys through the handler', async () => {
  const node = await startNode();
  await node.policy('charge', 'effect_ms_max=0');
  const semel = node.client();
  const [charged, lost] = [fresh(), fresh()];
  for (const params of [charged, lost]) {
    const { claim } = await semel.claim(params);
    if (params === charged) await claim?.checkpoint('sent', 'ch_1');
    await claim?.suspend('timeout');
  }
  const handler = createResolver({ secret }, ({ checkpoint }) =>
    checkpoint
      ? { verdict: 'completed', evidence: 'found', result: String(checkpoint.data) }
      : { verdict: 'no_effect', evidence: 'not found' },
  );
  const url = await listen(createServer(handler.node));
  await cli(
    'reconcile',
    '--endpoint',
    node.endpoint,
    '--operation',
    'charge',
    '--url',
    url,
    '--secret',
    secret,
    '--once',
  );
  assert.equal((await semel.run(charged, mustNotRun)).value, 'ch_1');
  assert.equal((await semel.run(lost, () => 'ch_2')).value, 'ch_2');
});
