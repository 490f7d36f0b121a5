// The package in Node.js against a real proxy and node. A new `createIntents` on the same storage is a restart.

import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { createIntents } from '../dist/index.js';
import { asyncStorage, held, Servers, until, WAIT_MS } from './servers.js';

const servers = new Servers();
const tea = { body: 'tea' };
const open = (options) =>
  createIntents({ user: 'u1', login: () => ({ user: 'u1' }), storage: asyncStorage(), timeoutMs: WAIT_MS, ...options });
const outcome = ({ state, reason, response }) => [state, reason, response?.status];
const times = (count, fault) => Array(count).fill(fault);
// A gateway's error that leaves the outcome unknown and ends the call.
const GIVE_UP = [504, { 'x-should-retry': 'false' }];

describe('through the proxy', { concurrency: true }, () => {
  before(() => servers.start());
  after(() => servers.stop());

  for (const fault of ['lose', 'cut', 'drop', [502], [429], [408]]) {
    test(`the identical request follows the fault ${fault}`, async () => {
      const route = servers.route({ faults: [fault] });
      const result = await open().send('a', route.url, { body: new URLSearchParams({ item: 'thé' }) });
      assert.deepEqual([result.state, await result.response.json()], ['done', { call: 1 }]);
      assert.deepEqual(route.calls, ['item=th%C3%A9']);
      const [first, second] = route.sent;
      assert.deepEqual([second.headers, second.body], [first.headers, first.body]);
      assert.equal(first.key, result.key);
      assert.match(first.headers['content-type'], /x-www-form-urlencoded/);
      assert.match(first.headers['idempotency-first-sent'], /^\d{4}-.*Z$/);
    });
  }

  test('a retry waits for Retry-After, and a wait beyond the time-out is pending', async () => {
    const route = servers.route({ faults: ['1', '3600'].map((wait) => [503, { 'retry-after': wait }]) });
    assert.deepEqual(outcome(await open().send('a', route.url, tea)), ['pending', 'status', 503]);
    assert.equal(route.sent.length, 2);
    assert.ok(route.sent[1].at - route.sent[0].at >= 990);
  });

  for (const kind of ['orders', 'stripe']) {
    for (const hideHeaders of [false, true]) {
      const variant = `(${kind}, headers ${hideHeaders ? 'hidden' : 'shown'})`;

      test(`a double click has one effect ${variant}`, async () => {
        const step = held();
        const route = servers.route({ kind, hideHeaders, shop: [step] });
        const storage = asyncStorage();
        const clicks = [1, 2].map(() => open({ storage }).send('a', route.url, tea));
        await until(() => route.sent.length >= 3, 'a retry of the second click');
        step.release();
        for (const { state, reason } of await Promise.all(clicks))
          assert.deepEqual([state, reason], ['done', undefined]);
        assert.deepEqual([route.keys().length, route.calls.length], [1, 1]);
      });

      test(`a held key is pending and ends the retries ${variant}`, async () => {
        const route = servers.route({ kind, hideHeaders, shop: [500] });
        const intents = open();
        const first = await intents.send('a', route.url, tea);
        const sent = route.sent.length;
        assert.equal(first.state, 'pending');
        assert.deepEqual(outcome(await intents.resume(first)), ['pending', 'outcome_indeterminate', 409]);
        assert.deepEqual([route.sent.length - sent, route.keys().length, route.calls.length], [1, 1, 1]);
      });

      test(`a corrected request gets a new key, and the same one doesn't run again ${variant}`, async () => {
        const route = servers.route({ kind, hideHeaders, shop: [422] });
        const intents = open();
        const refused = await intents.send('a', route.url, tea);
        assert.deepEqual(outcome(refused), ['refused', 'status', 422]);
        const again = await intents.send('a', route.url, tea);
        assert.deepEqual([again.state, again.key], ['refused', refused.key]);
        assert.equal((await intents.send('a', route.url, { body: 'coffee' })).state, 'done');
        assert.deepEqual([route.keys().length, route.calls], [2, ['tea', 'coffee']]);
      });

      test(`key_reused after a lost response is pending ${variant}`, async () => {
        const route = servers.route({ kind, hideHeaders, faults: ['lose'] });
        const tokens = ['old', 'new', 'old'];
        const intents = open({ login: () => ({ user: 'u1', headers: { authorization: tokens.shift() } }) });
        const result = await intents.send('a', route.url, tea);
        assert.deepEqual([result.state, result.reason], ['pending', 'key_reused']);
        assert.equal((await intents.send('a', route.url, tea)).state, 'done');
        assert.deepEqual([route.keys().length, route.calls.length], [1, 1]);
      });
    }
  }

  test('credentials that change after a refusal do not make it pending', async () => {
    const route = servers.route({ shop: [400] });
    const intents = open({ login: () => ({ user: 'u1', headers: { cookie: `session=${route.sent.length}` } }) });
    assert.deepEqual(outcome(await intents.send('a', route.url, tea)), ['refused', 'status', 400]);
    assert.equal((await intents.send('a', route.url, tea)).state, 'refused');
    assert.equal((await intents.send('a', route.url, { body: 'coffee' })).state, 'done');
  });

  test('a 401 that hides an effect is pending, also with renewed credentials', async () => {
    const route = servers.route({ faults: [[401]] });
    const login = async () => {
      // What a browser's or gateway's unseen copy of the first attempt does.
      const [first] = route.sent;
      if (first) await fetch(route.direct, { ...tea, method: 'POST', headers: { 'idempotency-key': first.key } });
      return { user: 'u1', headers: { authorization: `token-${route.sent.length}` } };
    };
    const intents = open({ login });
    const first = await intents.send('a', route.url, tea);
    assert.deepEqual(outcome(await intents.resume(first)), ['pending', 'key_reused', 422]);
  });

  test('a 401 is never retried, even if the server invites that', async () => {
    for (const kind of ['orders', 'relaying']) {
      const route = servers.route({ kind, shop: [401] });
      assert.deepEqual(outcome(await open().send('a', route.url, tea)), ['pending', 'status', 401]);
      assert.equal(route.sent.length, 1);
    }
  });

  test("after a 401 that may be a provider's, the request cannot change", async () => {
    const route = servers.route({ kind: 'relaying', shop: [401] });
    const intents = open();
    await intents.send('a', route.url, tea);
    assert.equal((await intents.send('a', route.url, { body: 'coffee' })).reason, 'request_changed');
  });

  test('a clock that is far behind is left out, unless an earlier attempt may have acted', async () => {
    const firstSent = '2020-01-01T00:00:00.000Z';
    async function sendBackdated(route) {
      const storage = asyncStorage();
      // While the login hangs, the intent is only stored.
      const intent = await open({ storage, login: () => new Promise(() => {}), timeoutMs: 50 }).send(
        'a',
        route.url,
        tea,
      );
      const stored = JSON.parse(storage.items.get('semel-fetch:u1'));
      stored.intents[0].firstSent = firstSent;
      storage.items.set('semel-fetch:u1', JSON.stringify(stored));
      return open({ storage, maxAgeMs: Infinity }).resume(intent);
    }
    const route = servers.route();
    assert.equal((await sendBackdated(route)).state, 'done');
    const dates = route.sent.map(({ headers }) => headers['idempotency-first-sent']);
    assert.deepEqual([dates, route.keys().length, route.calls.length], [[firstSent, undefined], 1, 1]);

    const lost = servers.route({ faults: ['drop'] });
    assert.deepEqual(outcome(await sendBackdated(lost)), ['pending', 'key_expired', 410]);
    assert.equal(lost.calls.length, 0);
  });

  test('a resend route is retried after a 500', async () => {
    const route = servers.route({ kind: 'resend', shop: [500] });
    assert.equal((await open().send('a', route.url, tea)).state, 'done');
    assert.deepEqual([route.keys().length, route.calls.length], [1, 2]);
  });

  test('a 4xx that the server does not record is no refusal after a failure', async () => {
    const route = servers.route({ kind: 'resend', hideHeaders: true, shop: [500, ...times(2, 409)] });
    assert.deepEqual(outcome(await open().send('a', route.url, tea)), ['pending', 'status', 409]);
  });

  test('a 4xx that leaves the key indeterminate is no refusal', async () => {
    const route = servers.route({ kind: 'inflight', hideHeaders: true, shop: [409] });
    assert.deepEqual(outcome(await open().send('a', route.url, tea)), ['pending', 'outcome_indeterminate', 409]);
  });

  test('a recorded refusal settles an unknown outcome', async () => {
    const route = servers.route({ faults: ['drop'], shop: [402] });
    const intents = open();
    const refused = await intents.send('a', route.url, tea);
    assert.deepEqual(outcome(refused), ['refused', 'status', 402]);
    await intents.forget(refused);
    assert.equal((await intents.send('a', route.url, tea)).state, 'done');
    await intents.forget(refused);
    assert.equal((await intents.send('a', route.url, tea)).state, 'done');
    assert.deepEqual([route.keys().length, route.calls.length], [2, 2]);
  });

  test('after an expired token, the intent is pending and is resumed to one effect', async () => {
    const route = servers.route({ faults: [[401]] });
    const intents = open();
    assert.deepEqual(outcome(await intents.send('a', route.url, tea)), ['pending', 'status', 401]);
    const [intent] = await intents.pending();
    assert.equal((await intents.resume(intent)).state, 'done');
    assert.deepEqual([route.keys().length, route.calls.length], [1, 1]);
  });

  test('after a 401, a request can change only while no attempt may have acted', async () => {
    for (const [faults, reason] of [
      [[], undefined],
      [['lose', GIVE_UP], 'request_changed'],
    ]) {
      const route = servers.route({ faults: [[401], ...faults] });
      const intents = open();
      const first = await intents.send('a', route.url, tea);
      if (reason) assert.equal((await intents.resume(first)).state, 'pending');
      const changed = await intents.send('a', route.url, { body: 'coffee' });
      assert.deepEqual([changed.state, changed.reason], [reason ? 'pending' : 'done', reason]);
      assert.deepEqual([route.keys().length, route.calls.length], [1, 1]);
    }
  });

  for (const status of [400, 403, 404]) {
    test(`a gateway's ${status} is a refusal only if nothing is unknown`, async () => {
      const storage = asyncStorage();
      const route = servers.route({ faults: [...times(2, [status]), 'lose', GIVE_UP, ...times(2, [status])] });
      const send = () => open({ storage }).send('a', route.url, tea);
      assert.deepEqual(outcome(await send()), ['refused', 'status', status]);
      assert.deepEqual(outcome(await send()), ['pending', 'status', 504]);
      assert.deepEqual(outcome(await send()), ['pending', 'status', status]);
      assert.equal((await send()).state, 'done');
      assert.deepEqual([route.keys().length, route.calls.length], [1, 1]);
    });
  }

  test('`effect: none` is a refusal only if nothing is unknown', async () => {
    const send = (faults) => open().send('a', servers.route({ kind: 'small', faults }).url, { body: 'a long body' });
    assert.deepEqual(outcome(await send([])), ['refused', 'body_too_large', 413]);
    assert.deepEqual(outcome(await send(['drop'])), ['pending', 'body_too_large', 413]);
  });

  test('a 401 is no refusal while another call is in flight', async () => {
    const step = held();
    const route = servers.route({ shop: [step], faults: [undefined, [401]] });
    const intents = open();
    const first = intents.send('a', route.url, tea);
    await until(() => route.calls.length, 'the first call');
    assert.deepEqual(outcome(await intents.send('a', route.url, tea)), ['pending', 'status', 401]);
    step.release();
    assert.equal((await first).state, 'done');
  });

  test('a changed request is not sent, and a done intent is not sent again', async () => {
    const route = servers.route({ faults: ['lose', GIVE_UP] });
    const intents = open();
    const { key } = await intents.send('a', route.url, tea);
    const changed = () => intents.send('a', route.url, { body: 'coffee' });
    assert.deepEqual(await changed(), { state: 'pending', key, reason: 'request_changed' });
    assert.deepEqual(await intents.pending(), [{ name: 'a', key }]);
    assert.equal((await intents.resume({ key })).state, 'done');
    assert.deepEqual(await (await intents.send('a', route.url, tea)).response.json(), { call: 1 });
    await assert.rejects(changed, /done with a different request/);
    assert.deepEqual([route.sent.length, route.calls, await intents.pending()], [4, ['tea'], []]);
  });

  test('an invalid request is corrected under its key, although an attempt is unknown', async () => {
    const route = servers.route({ kind: 'validated', shop: times(3, 422), faults: ['lose'] });
    const intents = open();
    assert.deepEqual(outcome(await intents.send('a', route.url, tea)), ['pending', 'status', 422]);
    assert.equal((await intents.send('a', `${route.url}?x`, { body: 'coffee' })).reason, 'request_changed');
    assert.equal((await intents.send('a', route.url, { body: 'coffee' })).state, 'done');
    assert.deepEqual([route.keys().length, route.calls.at(-1)], [1, 'coffee']);
  });

  test('a correction does not run if the unknown attempt did', async () => {
    const route = servers.route({ faults: ['lose', [422], [422]] });
    const intents = open();
    assert.deepEqual(outcome(await intents.send('a', route.url, tea)), ['pending', 'status', 422]);
    assert.deepEqual(outcome(await intents.send('a', route.url, { body: 'coffee' })), ['pending', 'key_reused', 422]);
    assert.deepEqual(route.calls, ['tea']);
  });

  test('an expired key stays pending and is never sent again', async () => {
    const route = servers.route({ kind: 'brief', faults: ['lose', GIVE_UP] });
    const intents = open();
    const { key } = await intents.send('a', route.url, tea);
    const probe = { ...tea, method: 'POST', headers: { 'idempotency-key': key } };
    await until(async () => (await fetch(route.direct, probe)).status === 410, 'the key to expire');
    assert.deepEqual(outcome(await intents.resume({ key })), ['pending', 'key_expired', 410]);
    assert.deepEqual(await intents.send('a', route.url, tea), { state: 'pending', key, reason: 'key_expired' });
    assert.deepEqual([route.sent.length, route.calls.length], [3, 1]);
  });

  async function cancel(route, key) {
    const body = JSON.stringify({ record: { operation: `POST ${new URL(route.url).pathname}`, key } });
    const init = { method: 'POST', headers: { 'content-type': 'application/json' }, body };
    assert.equal((await (await fetch(`${servers.node}/v1/cancel`, init)).json()).state, 'cancelled');
  }

  for (const kind of ['orders', 'stripe']) {
    test(`a cancelled key is refused, although earlier attempts had no answer (${kind})`, async () => {
      const route = servers.route({ kind, hideHeaders: true, faults: ['drop', GIVE_UP] });
      const intents = open();
      const { key } = await intents.send('a', route.url, tea);
      await cancel(route, key);
      assert.deepEqual(outcome(await intents.resume({ key })), ['refused', 'key_expired', 410]);
      assert.deepEqual(await intents.send('a', route.url, tea), { state: 'refused', key });
      assert.deepEqual([await intents.pending(), route.calls], [[], []]);
      assert.equal((await intents.send('a', route.url, { body: 'coffee' })).state, 'done');
    });
  }

  test('a cancelled key stays pending if an earlier attempt showed that it has run', async () => {
    const route = servers.route({ faults: [[500, { 'idempotent-replayed': 'true' }]] });
    const intents = open();
    const { key } = await intents.send('a', route.url, tea);
    await cancel(route, key);
    assert.deepEqual(outcome(await intents.resume({ key })), ['pending', 'key_expired', 410]);
    assert.deepEqual(await intents.resume({ key }), { state: 'pending', key, reason: 'key_expired' });
  });

  test('an intent that the server may have forgotten is not sent', async () => {
    const route = servers.route({ faults: ['lose', GIVE_UP] });
    const storage = asyncStorage();
    const { key } = await open({ storage }).send('a', route.url, tea);
    const result = await open({ storage, maxAgeMs: 1 }).send('a', route.url, tea);
    assert.deepEqual([result, route.sent.length], [{ state: 'pending', key, reason: 'too_old' }, 2]);
  });

  test('a redirect is pending, since it may lead to a login page', async () => {
    const route = servers.route({ faults: [[302, { location: '/login' }]] });
    assert.deepEqual(outcome(await open().send('a', route.url, tea)), ['pending', 'redirected', 302]);
  });

  test("an intent waits for its own user, and credentials aren't stored", async () => {
    const route = servers.route({ faults: ['drop'] });
    const storage = asyncStorage();
    const users = ['u1', 'u2', 'u1'];
    const login = () => ({ user: users[0], headers: { authorization: `secret-${users.shift()}` } });
    const result = await open({ storage, login }).send('a', route.url, tea);
    assert.deepEqual(outcome(result), ['pending', 'other_user', undefined]);
    assert.doesNotMatch([...storage.items.values()].join(), /secret/);
    const next = open({ storage, user: 'u2', login: () => ({ user: 'u2' }) });
    assert.deepEqual([await next.pending(), (await next.resume(result)).reason], [[], 'forgotten']);
    assert.equal((await open({ storage, login }).resume(result)).state, 'done');
    assert.deepEqual(
      route.sent.map((one) => one.headers.authorization),
      times(2, 'secret-u1'),
    );
  });

  test("a click in the previous user's page is refused, and not kept for later", async () => {
    const route = servers.route();
    const intents = open({ login: () => ({ user: 'u2' }) });
    assert.deepEqual(outcome(await intents.send('a', route.url, tea)), ['refused', 'other_user', undefined]);
    assert.deepEqual([route.sent, await intents.pending()], [[], []]);
  });

  test('a failed login is retried, and one that hangs is pending', async () => {
    const route = servers.route();
    let calls = 0;
    const login = async () => (calls++ ? { user: 'u1' } : assert.fail('offline'));
    assert.equal((await open({ login }).send('a', route.url, tea)).state, 'done');
    const hanging = open({ login: () => new Promise(() => {}), timeoutMs: 50 });
    assert.deepEqual([(await hanging.send('a', route.url, tea)).state, route.sent.length], ['pending', 1]);
  });

  test('an aborted call is pending, and its response is replayed', async () => {
    const step = held();
    const route = servers.route({ shop: [step] });
    const intents = open();
    const controller = new AbortController();
    const call = intents.send('a', route.url, { ...tea, signal: controller.signal });
    await until(() => route.calls.length, 'the first call');
    controller.abort();
    assert.deepEqual(outcome(await call), ['pending', 'no_response', undefined]);
    step.release();
    assert.deepEqual(await (await intents.resume(await call)).response.json(), { call: 1 });
  });

  test('whichever write fails, nothing is sent unrecorded and there is one effect', async () => {
    for (const [failing, state, sent] of [
      [1, 'thrown', 0],
      [2, 'pending', 0],
      [3, 'done', 1],
    ]) {
      const route = servers.route();
      const working = asyncStorage();
      let writes = 0;
      const setItem = async (...item) => (++writes === failing ? assert.fail('full') : working.setItem(...item));
      const intents = open({ storage: { ...working, setItem } });
      const result = await intents.send('a', route.url, tea).catch(() => ({ state: 'thrown' }));
      assert.deepEqual([result.state, route.sent.length], [state, sent]);
      assert.equal((await intents.send('a', route.url, tea)).state, 'done');
      assert.deepEqual([route.keys().length, route.calls.length], [1, 1]);
    }
  });
});
