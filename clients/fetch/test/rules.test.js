// Input, limits, the stored format, and the reading of responses. `fetch` is a mock here.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import * as fc from 'fast-check';
import { classify, retryAfterMs } from '../dist/attempt.js';
import { createIntents } from '../dist/index.js';
import { asyncStorage } from './servers.js';

const API = 'https://shop.example/orders';
const options = { user: 'u1', login: () => ({ user: 'u1' }), storage: 'memory' };
const read = (path) => readFileSync(new URL(path, import.meta.url), 'utf8');
const answer = (t, status, headers) =>
  t.mock.method(globalThis, 'fetch', () => new Response(null, { status, headers }));
const mapStorage = (items = new Map()) => ({ getItem: (key) => items.get(key), setItem: items.set.bind(items) });

test('bad options are refused', () => {
  for (const [change, message] of [
    [{ storage: undefined }, /no IndexedDB/],
    [{ storage: {} }, /getItem and setItem/],
    [{ user: undefined }, /`user` must/],
    [{ login: undefined }, /`login` must/],
    [{ timeoutMs: Infinity }, /`timeoutMs` must/],
    [{ timeoutMs: '5000' }, /`timeoutMs` must/],
    [{ maxAgeMs: Number.NaN }, /`maxAgeMs`/],
  ]) {
    assert.throws(() => createIntents({ ...options, ...change }), message);
  }
});

test('a request that cannot be stored or repeated is neither stored nor sent', async (t) => {
  const fetch = answer(t, 201);
  const storage = asyncStorage();
  const intents = createIntents({ ...options, storage });
  for (const body of [new ReadableStream(), new FormData(), new Blob(['x']), new Uint8Array(1), { item: 'tea' }]) {
    await assert.rejects(intents.send('a', API, { body }), /body must be a string/);
  }
  for (const name of ['Authorization', 'Cookie', 'X-Api-Key', 'X-CSRF-Token', 'Idempotency-Key']) {
    await assert.rejects(intents.send('a', API, { headers: { [name]: 'x' } }), /can't be stored/);
  }
  for (const name of ['', undefined, 'n'.repeat(201)]) await assert.rejects(intents.send(name, API), /name must/);
  await assert.rejects(intents.send('a', '/relative'), /URL/);
  await assert.rejects(intents.send('a', new Request(API)), /URL must/);
  await assert.rejects(intents.send('a', API, { signal: AbortSignal.abort() }), /abort/);
  await assert.rejects(intents.send('a', API, { body: 'x'.repeat(400_000) }), /limited to/);
  await assert.rejects(intents.resume('a'), /pass a result/);
  await assert.rejects(intents.forget('a'), /pass a result/);
  assert.deepEqual([fetch.mock.callCount(), storage.items.size], [0, 0]);
});

test('the limits refuse a new intent and drop old finished ones, but never a pending one', async (t) => {
  const intents = createIntents({ ...options, storage: mapStorage() });
  const send = (name) => intents.send(String(name), API);
  const fetch = answer(t, 500, { 'x-should-retry': 'false' });
  const oldest = await send('oldest');
  for (let at = 1; at < 100; at++) await send(`pending ${at}`);
  await assert.rejects(send('one more'), /limited to 100 requests/);
  for (const intent of (await intents.pending()).slice(1)) await intents.forget(intent);

  fetch.mock.mockImplementation(() => new Response(null, { status: 204 }));
  const keys = [];
  for (let at = 0; at <= 500; at++) keys.push((await send(at)).key);
  assert.equal((await send(1)).key, keys[1]);
  assert.notEqual((await send(0)).key, keys[0]);
  assert.deepEqual(await intents.pending(), [{ name: 'oldest', key: oldest.key }]);
});

test("'memory' is shared within the process", async (t) => {
  const fetch = answer(t, 201);
  for (const _ of [1, 2]) assert.equal((await createIntents(options).send('__proto__', API)).state, 'done');
  assert.equal(new Set(fetch.mock.calls.map((call) => call.arguments[1].headers.get('idempotency-key'))).size, 1);
});

test('a done intent stays done whatever its replay gets, and is not sent once it is too old', async (t) => {
  const intents = createIntents({ ...options, user: 'late', login: () => ({ user: 'late' }) });
  const fetch = answer(t, 201);
  const { key } = await intents.send('a', API);
  const statuses = [302, 401, 410, 422, 503];
  for (const status of statuses) {
    fetch.mock.mockImplementation(() => new Response(null, { status }));
    assert.deepEqual(await intents.send('a', API), { state: 'done', key });
  }
  const tomorrow = Date.now() + 86_400_000;
  t.mock.method(Date, 'now', () => tomorrow);
  assert.deepEqual(await intents.send('a', API), { state: 'done', key });
  assert.equal(fetch.mock.callCount(), 1 + statuses.length);
});

test('the document in FORMAT.md is what is read and written', async (t) => {
  const golden = JSON.stringify(JSON.parse(/```json\n(.*?)```/s.exec(read('../FORMAT.md'))[1]));
  const [pending] = JSON.parse(golden).intents;
  const items = new Map([['semel-fetch:u1', golden]]);
  const intents = createIntents({ ...options, storage: mapStorage(items), maxAgeMs: Infinity });
  const fetch = answer(t, 201);
  assert.equal((await intents.send('cart-1', API, { body: 'tea' })).key, pending.key);
  const { headers } = fetch.mock.calls[0].arguments[1];
  assert.equal(headers.get('idempotency-key'), pending.key);
  assert.equal(headers.get('idempotency-first-sent'), pending.firstSent);
  const { request: _, ...done } = { ...pending, state: 'done', unknown: 2, replayable: true };
  assert.deepEqual(JSON.parse(items.get('semel-fetch:u1')), { version: 1, intents: [done] });
  assert.deepEqual(await intents.resume(pending), { state: 'done', key: pending.key });
});

test('a damaged document stops sending and is left as it is', async (t) => {
  const fetch = answer(t, 201);
  const wrongIntents = fc.array(fc.jsonValue(), { minLength: 1 }).map((intents) => ({ version: 1, intents }));
  const texts = fc.oneof(fc.string(), fc.json(), wrongIntents.map(JSON.stringify));
  const property = fc.asyncProperty(texts, async (text) => {
    const items = new Map([['semel-fetch:u1', text]]);
    await assert.rejects(createIntents({ ...options, storage: mapStorage(items) }).send('a', API), /damaged/);
    assert.equal(items.get('semel-fetch:u1'), text);
  });
  await fc.assert(property, { examples: [['{"version":2,"intents":[]}']] });
  assert.equal(fetch.mock.callCount(), 0);
});

test('React Native: keys need only getRandomValues, and a followed redirect is noticed', async (t) => {
  const intents = createIntents({ ...options, storage: asyncStorage() });
  const real = crypto;
  let current;
  t.mock.getter(globalThis, 'crypto', () => current);
  await assert.rejects(intents.send('a', API), /react-native-get-random-values/);
  current = { getRandomValues: (bytes) => real.getRandomValues(bytes) };
  const urls = ['https://shop.example/login', `${API}?a[]=%c3%a9`.replace('[]', '%5B%5D')];
  t.mock.method(globalThis, 'fetch', () =>
    Object.defineProperties(new Response('ok'), { redirected: { value: undefined }, url: { value: urls.shift() } }),
  );
  const result = await intents.send('a', `${API}?a[]=é`);
  assert.equal(result.reason, 'redirected');
  assert.match(result.key, /^[\da-f]{8}-[\da-f]{4}-4[\da-f]{3}-[89ab][\da-f]{3}-[\da-f]{12}$/);
  assert.equal((await intents.resume(result)).state, 'done');
});

test("each of the contract's errors is read from its body, in both shapes", () => {
  const { codes, problems } = JSON.parse(read('../../../conformance/http/rules.json'));
  for (const [name, problem] of Object.entries(problems)) {
    const { code, status, effect, retryable, stripe_code } = { ...codes[problem.code], ...problem };
    if (status === 401) continue;
    const isUnknown = effect === 'unknown' || code === 'key_reused';
    const expected = isUnknown
      ? { kind: 'unknown', retry: retryable, reason: code }
      : { kind: retryable ? 'no_effect' : 'refusal', retry: true, reason: code };
    assert.deepEqual(classify(status, new Headers(), JSON.stringify({ code, effect, retryable })), expected, name);
    const stripe = classify(status, new Headers(), JSON.stringify({ error: { code: stripe_code, effect } }));
    assert.deepEqual([stripe.kind === 'unknown', stripe.reason], [isUnknown, code], name);
  }
});

test('no 401 is retried, whatever it says', () => {
  const bodies = fc.oneof(fc.json(), fc.constant('{"code":"invalid_argument","effect":"none","retryable":true}'));
  const headers = fc.subarray([
    ['semel-effect', 'unknown'],
    ['x-should-retry', 'true'],
  ]);
  fc.assert(fc.property(headers, bodies, (pairs, body) => !classify(401, new Headers(pairs), body).retry));
});

test('a held key is not retried, also if CORS hides its headers', () => {
  const { status, headers, json } = JSON.parse(read('../../../conformance/http/vectors/answer.json')).find(
    (one) => one.name === 'indeterminate',
  ).expect;
  const expected = { kind: 'unknown', retry: false, reason: 'outcome_indeterminate' };
  for (const body of [json, { error: { code: json.code, effect: json.effect } }]) {
    for (const seen of [headers, {}]) {
      assert.deepEqual(classify(status, new Headers(seen), JSON.stringify(body)), expected);
    }
  }
});

test('a response that may follow an effect is never a refusal', () => {
  const bodies = fc.oneof(fc.string(), fc.json(), fc.constant('{"code":"key_missing","effect":"none"}'));
  const statuses = fc.integer({ min: 200, max: 599 });
  const marked = new Headers({ 'semel-effect': 'unknown' });
  fc.assert(fc.property(statuses, bodies, (status, body) => classify(status, marked, body).kind === 'unknown'));
  const failures = fc.oneof(fc.integer({ min: 500, max: 599 }), fc.constantFrom(408, 429, 499));
  const headers = fc.subarray([
    ['idempotent-replayed', 'false'],
    ['x-should-retry', 'false'],
  ]);
  const isUnknown = (status, pairs, body) => classify(status, new Headers(pairs), body).kind === 'unknown';
  fc.assert(fc.property(failures, headers, fc.json(), isUnknown));
  assert.ok(isUnknown(500, { 'idempotent-replayed': 'true' }, ''));
  assert.ok(isUnknown(409, { 'stripe-should-retry': 'true' }, ''));
});

test('Retry-After is seconds or a date', () => {
  const wait = (value) => retryAfterMs(new Response(null, { headers: { 'retry-after': value } }));
  assert.deepEqual([wait('2'), wait('soon'), retryAfterMs()], [2000, 0, 0]);
  assert.ok(wait('Fri, 01 Jan 2100 00:00:00 GMT') > 86_400_000);
});

test("a replay of another service's error is no refusal, since the handler may have acted first", () => {
  const body = JSON.stringify({ code: 'key_missing', effect: 'none', retryable: false });
  assert.equal(classify(400, new Headers({ 'idempotent-replayed': 'true' }), body).kind, 'unknown');
});

test('a cancellation counts only if it is repeated, and if no attempt has met a used key', async (t) => {
  const problem = (status, code, effect) => () => Response.json({ code, effect, retryable: false }, { status });
  const cancelled = problem(410, 'key_expired', 'none');
  const cases = {
    relayed: [cancelled, problem(409, 'outcome_indeterminate', 'unknown')],
    reused: [problem(422, 'key_reused', 'none'), cancelled, cancelled],
    notStored: [problem(410, 'outcome_not_stored', 'unknown'), cancelled, cancelled],
  };
  const fetch = answer(t, 201);
  for (const [name, responses] of Object.entries(cases)) {
    fetch.mock.mockImplementation(() => responses.shift()());
    const intents = createIntents({ ...options, storage: mapStorage() });
    let result = await intents.send(name, API);
    if (responses.length > 0) result = await intents.resume(result);
    assert.deepEqual([result.state, responses.length], ['pending', 0], name);
  }
});

test('the errors of durable functions are read correctly, also if CORS hides their headers', async (t) => {
  const cases = JSON.parse(read('../../../conformance/http/vectors/durable.json'));
  const failures = cases.filter((one) => one.function === 'failure');
  for (const { name, error, expect } of failures) {
    for (const headers of [expect.headers, {}]) {
      const { kind } = classify(expect.status, new Headers(headers), JSON.stringify(expect.json));
      assert.equal(kind === 'replayed_refusal', error.kind === 'declined', name);
      if (error.kind === 'pending') assert.equal(kind, 'unknown', name);
    }
  }
  const { json, status } = failures.find((one) => one.error.kind === 'declined').expect;
  const responses = [new Response(null, { status: 502 }), new Response(JSON.stringify(json), { status })];
  t.mock.method(globalThis, 'fetch', () => responses.shift());
  const result = await createIntents(options).send('order', API);
  assert.deepEqual([result.state, result.reason, await result.response.json()], ['refused', 'declined', json]);
});

test("a decline is recognized by its code, but an application's own `declined` is not", () => {
  const cases = JSON.parse(read('../../../conformance/http/vectors/durable.json'));
  const kindOf = (body, headers) => classify(422, new Headers(headers), JSON.stringify(body)).kind;
  for (const name of ['declined', 'declined without data']) {
    const { json } = cases.find((one) => one.name === name).expect;
    for (const type of [json.type, 'https://shop.example/errors#declined', undefined])
      assert.equal(kindOf({ ...json, type }), 'replayed_refusal', name);
    assert.equal(kindOf(json, { 'semel-effect': 'unknown' }), 'unknown');
    for (const member of ['code', 'status', 'retryable', 'data'])
      assert.equal(kindOf({ ...json, [member]: undefined }), 'refusal', member);
  }
});
