// How the event loop and a custom fetch share requests. conformance/clients has the rules that all clients follow.
import assert from 'node:assert/strict';
import { AsyncLocalStorage } from 'node:async_hooks';
import { createServer } from 'node:http';
import { text } from 'node:stream/consumers';
import { test } from 'node:test';
import { Semel, type SemelOptions } from 'semel';
import { Agent, type Dispatcher, getGlobalDispatcher, Pool, setGlobalDispatcher } from 'undici';
import { listen, logger } from './server.js';

/** A client of a scripted node. Each answer names its call's key as its fence. */
async function scripted(options: SemelOptions = {}) {
  const seen: number[] = [];
  const server = createServer(async (req, res) => {
    const keys = [...(await text(req)).matchAll(/"key":"([^"]*)"/g)].map((match) => match[1]);
    const answers = keys.map((fence) => JSON.stringify({ index: '1', fence }));
    if (keys[0] !== 'first') seen.push(keys.length);
    res.setHeader('Semel-Calls', '64');
    res.end(req.url === '/v1/calls' ? answers.map((answer) => `200 ${answer}\n`).join('') : answers[0]);
  });
  const { records } = new Semel({ endpoint: await listen(server), logger, ...options });
  const call = (key: string) => records.get({ operation: 'charge', key }).then((record) => record?.fence);
  /** Starts calls while another is in flight. */
  const busy = async <T>(start: () => Promise<T>[]) => (await Promise.all([call('first'), Promise.all(start())]))[1];
  const together = (...keys: string[]) => busy(() => keys.map(call));
  await call('first');
  /** `sizes` tells how many calls each request since the last look had. */
  return { call, busy, together, sizes: () => seen.splice(0) };
}

test('a lone call is sent at once, and only a shared request leaves the context of its caller', async () => {
  const storage = new AsyncLocalStorage<string>();
  const sent: string[] = [];
  const spy: typeof fetch = (url, init) => {
    sent.push(`${new URL(String(url)).pathname} ${storage.getStore()}`);
    return fetch(url, init);
  };
  const { call, busy } = await storage.run('setup', () => scripted({ fetch: spy, shareRequests: true }));
  const within = (key: string) => storage.run(key, () => call(key).then(() => storage.getStore()));
  const lone = within('lone');
  assert.equal(sent.at(-1), '/v1/get lone');
  await lone;
  await busy(() => [within('one')]);
  assert.equal(sent.at(-1), '/v1/get one');
  assert.deepEqual(await busy(() => ['a', 'b'].map(within)), ['a', 'b']);
  assert.equal(sent.at(-1), '/v1/calls undefined');
});

test('a replaced global fetch or dispatcher gets every call by itself', async (t) => {
  const { together, sizes } = await scripted();
  const stub = t.mock.method(globalThis, 'fetch');
  await together('a', 'b');
  assert.deepEqual([stub.mock.callCount(), sizes()], [3, [1, 1]]);
  stub.mock.restore();

  const original = getGlobalDispatcher();
  t.after(() => setGlobalDispatcher(original));
  let count = 0;
  const counting =
    (dispatch: Dispatcher['dispatch']): Dispatcher['dispatch'] =>
    (options, handler) => {
      count++;
      return dispatch(options, handler);
    };
  const factory = (origin: string | URL) => new Pool(origin).compose(counting);
  for (const dispatcher of [new Agent().compose(counting), new Agent({ factory })]) {
    count = 0;
    setGlobalDispatcher(dispatcher);
    await together('a', 'b');
    assert.deepEqual([count, sizes()], [3, [1, 1]]);
  }
  setGlobalDispatcher(original);
  await together('a', 'b');
  assert.deepEqual(sizes(), [2]);
});

test('a custom fetch shares only if the environment asks for it', async (t) => {
  t.after(() => delete process.env.SEMEL_SHARE_REQUESTS);
  for (const [variable, expected] of Object.entries({ '': [1, 1], yes: [2] })) {
    process.env.SEMEL_SHARE_REQUESTS = variable;
    const { together, sizes } = await scripted({ fetch });
    await together('a', 'b');
    assert.deepEqual(sizes(), expected);
  }
});
