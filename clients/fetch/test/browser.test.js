// The package in Chromium, loaded by a script tag. The page and the API have different origins.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { after, before, describe, test } from 'node:test';
import { releases, USER } from './releases.js';
import { held, Servers, until, WAIT_MS } from './servers.js';

const FLAGS = [
  '--headless',
  '--disable-gpu',
  '--disable-quic',
  '--no-first-run',
  '--disable-background-networking',
  '--disable-component-update',
  '--disable-sync',
  '--disable-dev-shm-usage',
  // Unlike 127.0.0.1, shop.test is no secure context, so it has neither Web Locks nor crypto.randomUUID.
  '--host-resolver-rules=MAP shop.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1',
  ...(process.getuid() === 0 ? ['--no-sandbox'] : []),
];
const PAGE = `<!doctype html><script type="module">
import { createIntents } from '/dist/index.js';
const login = () => ({ user: /user=(\\w+)/.exec(document.cookie)?.[1] ?? 'u1' });
window.create = (options) => createIntents({ user: 'u1', login, timeoutMs: ${WAIT_MS / 2}, ...options });
window.show = async ({ state, key, reason = null, response }) =>
  ({ state, key, reason, body: (await response?.text()) ?? null });
window.send = (url, options) => create(options).send(url, url, { body: 'tea', credentials: 'include' }).then(show);
window.resume = async () => Promise.all((await create().pending()).map((one) => create().resume(one).then(show)));
</script>`;
// Writes a new database with the names and the version in FORMAT.md.
const STORE_AS_RELEASED = `return new Promise((resolve, reject) => {
  indexedDB.deleteDatabase('semel-fetch');
  const open = indexedDB.open('semel-fetch', 1);
  open.onupgradeneeded = () => {
    const store = open.result.createObjectStore('intents');
    for (const [key, text] of Object.entries(arguments[0])) store.put(text, key);
  };
  open.onsuccess = () => resolve(open.result.close());
  open.onerror = () => reject(open.error);
})`;
const read = (path) => readFileSync(new URL(path, import.meta.url), 'utf8');

const servers = new Servers();
let session;
let page;
let tabs;

async function command(path, body = {}, method = 'POST') {
  const response = await fetch(session + path, { method, body: method === 'POST' ? JSON.stringify(body) : null });
  const { value } = await response.json();
  assert.ok(response.ok, value?.message);
  return value;
}
const run = (script, ...args) => command('/execute/sync', { script, args });
const send = (url, options = {}) => run('return send(...arguments)', url, options);
const startSending = (url) => run('window.result = send(arguments[0])', url);
const reload = () => command('/url', { url: page });
const useTab = (index) => command('/window', { handle: tabs[index] });
const setOffline = (offline) =>
  command('/chromium/network_conditions', { network_conditions: { offline, latency: 0, throughput: -1 } });

/** The driver picks a free IPv6 port, and exits if that is taken on IPv4. Returns its port. */
function startDriver(tries = 10) {
  const started = servers.run('chromedriver', ['--port=0'], /successfully on port (\d+)/);
  return started.catch((error) => {
    if (tries === 1 || !error.message.startsWith('chromedriver exited')) throw error;
    return startDriver(tries - 1);
  });
}

describe('in Chromium', () => {
  before(async () => {
    await servers.start();
    const site = await servers.listen(({ url }, response) => {
      const isScript = /^\/dist\/\w+\.js$/.test(url);
      response.setHeader('content-type', isScript ? 'text/javascript' : 'text/html');
      response.end(isScript ? read(`..${url}`) : PAGE);
    });
    page = site.replace('127.0.0.1', 'shop.test');
    const port = await startDriver();
    const options = { args: [...FLAGS, `--user-data-dir=${servers.dir}/chromium`] };
    session = `http://127.0.0.1:${port}/session`;
    const alwaysMatch = { 'goog:chromeOptions': options, timeouts: { script: WAIT_MS } };
    session += `/${(await command('', { capabilities: { alwaysMatch } })).sessionId}`;
    tabs = [await command('/window', {}, 'GET'), (await command('/window/new', { type: 'window' })).handle];
    for (const index of [1, 0]) await useTab(index).then(reload);
    assert.deepEqual(await run('return [isSecureContext, !!navigator.locks, !!crypto.randomUUID]'), [
      false,
      false,
      false,
    ]);
  });
  after(() => command('', {}, 'DELETE').finally(() => servers.stop()));

  for (const { commit, items, cases } of releases) {
    test(`the intents of ${commit} are found in IndexedDB`, async () => {
      const pending = cases.filter(({ state }) => state === 'pending').map(({ name, key }) => ({ name, key }));
      await run(STORE_AS_RELEASED, items);
      assert.deepEqual(await run('return create({ user: arguments[0] }).pending()', USER), pending);
    });
  }

  test('a lost response is replayed', async () => {
    const route = servers.route({ faults: ['lose'] });
    const { state, body } = await send(route.url);
    assert.deepEqual([state, body, route.sent.length, route.calls.length], ['done', '{"call":1}', 2, 1]);
  });

  test('after a reload in mid-request, a 401 is pending and the resumed intent gets the response', async () => {
    const step = held();
    const route = servers.route({ shop: [step], faults: [undefined, [401]] });
    await startSending(route.url);
    await until(() => route.calls.length, 'the first call');
    await reload();
    const [key] = route.keys();
    assert.deepEqual(await run('return resume()'), [{ state: 'pending', key, reason: 'status', body: '' }]);
    step.release();
    assert.deepEqual(await run('return resume()'), [{ state: 'done', key, reason: null, body: '{"call":1}' }]);
    const firstSent = new Set(route.sent.map((one) => one.headers['idempotency-first-sent']));
    assert.deepEqual([route.keys(), firstSent.size, route.calls.length], [[key], 1, 1]);
  });

  test('two tabs that start together share each key and response', async () => {
    const routes = Array.from({ length: 10 }, () => servers.route());
    const race = `const channel = new BroadcastChannel('start');
      const start = () => Promise.all(arguments[0].map((url) => send(url)));
      window.result = new Promise((resolve) => (channel.onmessage = resolve)).then(start);`;
    const urls = routes.map((route) => route.url);
    for (const index of [0, 1]) await useTab(index).then(() => run(race, urls));
    await run("new BroadcastChannel('start').postMessage(null)");
    for (const index of [1, 0]) {
      const results = await useTab(index).then(() => run('return result'));
      const expected = routes.map((route) => ['done', route.keys(), 1, '{"call":1}']);
      assert.deepEqual(
        results.map(({ state, key, body }, at) => [state, [key], routes[at].calls.length, body]),
        expected,
      );
    }
  });

  test('a late tab gets the same success or refusal', async () => {
    for (const status of [201, 402]) {
      const route = servers.route({ shop: [status] });
      const first = await useTab(1).then(() => send(route.url));
      const late = await useTab(0).then(() => send(route.url));
      assert.deepEqual([late, late.body, route.calls.length], [first, '{"call":1}', 1]);
    }
  });

  test('a form with another CSRF token is replayed, and a changed form gets a page', async () => {
    const route = servers.route({ kind: 'form' });
    async function submit(token, item) {
      const fields = `<input name=key value=k><input name=_csrf value=${token}><input name=item value=${item}>`;
      await run('document.body.innerHTML = arguments[0]', `<form method=post action=${route.direct}>${fields}</form>`);
      await run('setTimeout(() => document.forms[0].submit())');
      await until(async () => (await command('/url', {}, 'GET')) === route.direct, 'the response');
      return run("return document.querySelector('h2, pre').textContent").finally(reload);
    }
    assert.deepEqual([await submit('a', 'tea'), await submit('b', 'tea')], ['{"call":1}', '{"call":1}']);
    assert.match(await submit('c', 'coffee'), /^This form was already sent/);
  });

  test('an intent made offline is sent after a reload, but not while another user is signed in', async () => {
    const route = servers.route();
    await setOffline(true);
    const { state, reason, key } = await send(route.url, { timeoutMs: 1000 }).finally(() => setOffline(false));
    assert.deepEqual([state, reason], ['pending', 'no_response']);
    await useTab(1);
    await run("document.cookie = 'user=u2'");
    await useTab(0).then(reload);
    assert.deepEqual(await run('return resume()'), [{ state: 'pending', key, reason: 'other_user', body: null }]);
    assert.equal(route.sent.length, 0);
    await run("document.cookie = 'user=u1'");
    assert.deepEqual(await run('return resume()'), [{ state: 'done', key, reason: null, body: '{"call":1}' }]);
  });

  test('a replayed refusal is readable across origins', async () => {
    const route = servers.route({ faults: ['lose'], shop: [402] });
    const { state, body } = await send(route.url);
    assert.deepEqual([state, body, route.calls.length], ['refused', '{"call":1}', 1]);
  });

  test('a redirect is pending', async () => {
    const result = await send(servers.route({ shop: [302] }).direct);
    assert.deepEqual([result.state, result.reason], ['pending', 'redirected']);
    await run('return create().forget(arguments[0])', result);
  });

  test('a held key is pending until an operator resolves it', async () => {
    const route = servers.route({ shop: [500] });
    assert.equal((await send(route.direct)).state, 'pending');
    await reload();
    const { state, reason, key } = await send(route.direct);
    assert.deepEqual([state, reason], ['pending', 'outcome_indeterminate']);
    const record = { operation: `POST ${new URL(route.url).pathname}`, key };
    const call = async (verb, fields) => {
      const init = { method: 'POST', headers: { 'content-type': 'application/json' } };
      const response = await fetch(`${servers.node}/v1/${verb}`, { ...init, body: JSON.stringify(fields) });
      assert.ok(response.ok, await response.clone().text());
      return response.json();
    };
    const { version } = await call('get', { record });
    const outcome = { status: 201, body: btoa('found') };
    await call('resolve', { record, version, verdict: 'completed', outcome, evidence: 'order 1', actor: 'test' });
    assert.deepEqual(await run('return resume()'), [{ state: 'done', key, reason: null, body: 'found' }]);
    assert.equal(route.calls.length, 1);
  });

  test('nothing is sent with localStorage, or if IndexedDB fails', async () => {
    const route = servers.route();
    await assert.rejects(run('create({ storage: localStorage })'), /only IndexedDB is atomic/);
    await run('IDBObjectStore.prototype.put = function () { this.transaction.abort(); }');
    assert.match(await run('return send(arguments[0]).catch(String)', route.url), /IndexedDB aborted/);
    await reload();
    assert.equal(route.sent.length, 0);
  });

  test("the README's example places one order", async () => {
    const route = servers.route({ path: '/guide', faults: ['lose'] });
    const example = /```js\n(.*?)```/s
      .exec(read('../README.md'))[1]
      .replace(/import (.*) from 'semel-fetch'/, "const $1 = await import('/dist/index.js')")
      .replace('https://api.example.com/orders', route.url);
    const script = `return (async () => {
      const session = { userId: 'u3', token: 't' }, cart = { id: 17 }, shown = [];
      const show = (result) => shown.push(result.state);
      ${example}
      return shown;
    })()`;
    assert.deepEqual([await run(script), route.calls], [['done'], ['{"id":17}']]);
  });
});
