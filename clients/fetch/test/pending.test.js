// The answers for an open call of a durable function, from the shared vectors, through a real proxy. Pages that are
// already deployed have the last release's package, so that is built from its commit and gets the same answers.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { fileURLToPath, pathToFileURL } from 'node:url';
import * as today from '../dist/index.js';
import { releases } from './releases.js';
import { asyncStorage, Servers, WAIT_MS } from './servers.js';

const path = (relative) => fileURLToPath(new URL(relative, import.meta.url));
const vectors = JSON.parse(readFileSync(path('../../../conformance/http/vectors/durable.json'), 'utf8'));
const answerOf = (name) => vectors.find((one) => one.name === name).expect;
const servers = new Servers();
const packages = { today };

function open(name) {
  const options = { user: 'u1', login: () => ({ user: 'u1' }), storage: asyncStorage(), timeoutMs: WAIT_MS };
  return packages[name].createIntents(options);
}

async function buildLastRelease() {
  const { commit } = releases.toSorted((one, other) => one.madeAt - other.madeAt).at(-1);
  const archive = execFileSync('git', ['archive', commit, 'clients/fetch'], { cwd: path('../../..') });
  execFileSync('tar', ['-x'], { cwd: servers.dir, input: archive });
  const cwd = join(servers.dir, 'clients/fetch');
  execFileSync(process.execPath, [path('../node_modules/typescript/bin/tsc')], { cwd });
  return import(pathToFileURL(join(cwd, 'dist/index.js')));
}

describe('an open call', { concurrency: true }, () => {
  before(async () => {
    packages.released = await buildLastRelease();
    await servers.start();
  });
  after(() => servers.stop());

  for (const name of ['today', 'released']) {
    test(`${name}: a 202 keeps the intent open, and a route that ignores keys lets its retry through`, async () => {
      const route = servers.route({ kind: 'durable', shop: ['202: running', '202: waiting'].map(answerOf) });
      const intents = open(name);
      const { state, key, response } = await intents.send('a', route.url);
      assert.deepEqual([state, response.status, route.calls.length], ['pending', 202, 2]);
      assert.deepEqual((await response.json()).data, { redirect: 'https://bank.test/3ds' });
      assert.deepEqual(await intents.pending(), [{ name: 'a', key }]);
      assert.deepEqual([(await intents.resume({ key })).state, route.keys()], ['done', [key]]);
    });

    test(`${name}: a refusal after a 202 is final`, async () => {
      const route = servers.route({ kind: 'durable', shop: ['202: running', 'declined'].map(answerOf) });
      const { state, reason } = await open(name).send('a', route.url);
      assert.deepEqual([state, reason], ['refused', 'declined']);
    });

    test(`${name}: no answer for an open call ends its intent, nor does a wrong token after it`, async () => {
      const pending = vectors.filter((one) => one.function === 'failure' && one.error.kind === 'pending');
      const check = async ({ name: vector, expect }) => {
        const answers = [expect];
        const url = await servers.listen((_, response) => {
          const { status, headers, json } = answers.shift() ?? answerOf('a wrong token');
          response.writeHead(status, headers).end(JSON.stringify(json));
        });
        const intents = open(name);
        const result = await intents.send('a', url);
        assert.deepEqual([result.state, (await intents.resume(result)).state], ['pending', 'pending'], vector);
      };
      await Promise.all(pending.map(check));
    });
  }

  for (const vector of ['waiting', '202: waiting']) {
    test(`the data of "${vector}" is returned at once, also if CORS hides the headers`, async () => {
      const route = servers.route({ kind: 'durable', shop: [answerOf(vector)], hideHeaders: true });
      const { state, data } = await open('today').send('a', route.url);
      assert.deepEqual([state, data, route.sent.length], ['pending', { redirect: 'https://bank.test/3ds' }, 1]);
    });
  }

  test("an application's own 202 is a success, and is recorded", async () => {
    const route = servers.route({ shop: [{ status: 202, json: { code: 'pending', data: 1 } }], faults: ['lose'] });
    const { state, response } = await open('today').send('a', route.url);
    assert.deepEqual([state, response.status, route.calls.length], ['done', 202, 1]);
  });
});
