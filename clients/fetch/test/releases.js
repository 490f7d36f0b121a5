// The intents that releases have stored. `node releases.js DIST FILE` writes those of the build in DIST, once.

import { existsSync, readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath, pathToFileURL } from 'node:url';

const FIXTURES = fileURLToPath(new URL('../../../tests/compat', import.meta.url));
export const USER = 'Üser 7';
export const API = 'https://shop.example/orders?b=2&a=é#part';
// These stand for users' code: add requests, but don't change one.
export const REQUESTS = {
  text: { body: 'thé 😀' },
  json: { method: 'put', headers: { 'X-B': '1', 'Content-Type': 'application/json' }, body: '{"n": 1}' },
  form: { body: new URLSearchParams({ item: 'thé vert' }), credentials: 'include' },
  empty: {},
};

export const answer = (status, headers) => () => new Response(null, { status, headers });
const problem = (status, code, effect) => () => Response.json({ code, effect, retryable: false }, { status });
export const CANCELLED = problem(410, 'key_expired', 'none');
const LOST = answer(504, { 'x-should-retry': 'false' });
// The response to each call of `send`.
const HISTORIES = {
  done: [answer(201)],
  lost: [LOST],
  unauthorized: [answer(401)],
  declined: [answer(402, { 'idempotent-replayed': 'true' })],
  cancelled: [LOST, CANCELLED],
  expired: [problem(410, 'key_expired', 'unknown')],
  used: [problem(422, 'key_reused', 'none')],
  invalid: [LOST, answer(422)],
};

export const releases = readdirSync(FIXTURES).flatMap((commit) => {
  const file = join(FIXTURES, commit, 'intents.json');
  return existsSync(file) ? [{ commit, ...JSON.parse(readFileSync(file, 'utf8')) }] : [];
});

/** What a server sees of a call of `fetch`. */
export function sentBy(url, { method, headers, body = null, credentials = null }) {
  return { url, method, headers: Object.fromEntries(headers), body, credentials };
}

export function optionsFor(items) {
  const storage = { getItem: (key) => items[key], setItem: (key, text) => Object.assign(items, { [key]: text }) };
  return { user: USER, login: () => ({ user: USER }), storage };
}

async function record(dist, file) {
  const { createIntents } = await import(pathToFileURL(join(dist, 'index.js')));
  const fixture = { madeAt: Date.now(), items: {}, cases: [] };
  const intents = createIntents(optionsFor(fixture.items));
  for (const [history, responses] of Object.entries(HISTORIES)) {
    for (const request of history === 'done' || history === 'lost' ? Object.keys(REQUESTS) : ['text']) {
      const one = { name: `${history}:${request}`, history, request };
      for (const respond of responses) {
        globalThis.fetch = (...call) => {
          one.sent = sentBy(...call);
          return respond();
        };
        const { state, key } = await intents.send(one.name, API, REQUESTS[request]);
        Object.assign(one, { state, key });
      }
      // Since 0.5.0, a later call asks for the replay of a recorded response.
      if (history === 'done' || history === 'declined') one.history = `${history}-replayable`;
      fixture.cases.push(one);
    }
  }
  writeFileSync(file, `${JSON.stringify(fixture, null, 1)}\n`, { flag: 'wx' });
}

if (process.argv[1] === fileURLToPath(import.meta.url)) await record(...process.argv.slice(2));
