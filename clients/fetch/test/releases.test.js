// An intent that a release stored keeps its key and its request. `fetch` is a mock here.

import assert from 'node:assert/strict';
import { describe, test } from 'node:test';
import { createIntents } from '../dist/index.js';
import { API, answer, CANCELLED, optionsFor, REQUESTS, releases, sentBy } from './releases.js';

test('a release has stored intents', () => assert.ok(releases.length));

for (const { commit, madeAt, items, cases } of releases) {
  /** Runs `check` for each intent with one of the histories, on a new copy of the storage an hour later. */
  function each(histories, title, respond, check) {
    for (const one of cases.filter(({ history }) => histories.includes(history))) {
      test(`${one.name} ${title}`, async (t) => {
        t.mock.method(Date, 'now', () => madeAt + 3_600_000);
        const fetch = t.mock.method(globalThis, 'fetch', respond);
        const intents = createIntents(optionsFor({ ...items }));
        const send = (change) => intents.send(one.name, API, { ...REQUESTS[one.request], ...change });
        await check(one, { intents, send, sent: () => fetch.mock.calls.map((call) => sentBy(...call.arguments)) });
      });
    }
  }
  const staysPending = async (_, { send }) => assert.equal((await send()).state, 'pending');

  describe(`the intents of ${commit}`, () => {
    each(
      ['done', 'declined', 'cancelled', 'expired'],
      'is not sent again',
      answer(201),
      async (one, { send, sent }) => {
        const { state, key } = await send();
        assert.deepEqual([state, key, sent()], [one.state, one.key, []]);
      },
    );

    each(['done-replayable', 'declined-replayable'], 'asks for a replay', answer(201), async (one, { send, sent }) => {
      const { state, key } = await send();
      assert.deepEqual([state, key, sent()], [one.state, one.key, [one.sent]]);
    });

    each(['lost', 'unauthorized', 'used', 'invalid'], 'is sent as before', answer(201), async (one, { send, sent }) => {
      assert.deepEqual([(await send()).state, sent()], ['done', [one.sent]]);
    });

    each(['lost'], 'is listed and resumed', answer(201), async (one, { intents, sent }) => {
      const listed = (await intents.pending()).find(({ name }) => name === one.name);
      assert.deepEqual([(await intents.resume(listed)).state, sent()], ['done', [one.sent]]);
    });

    each(['lost'], 'takes no other request', answer(201), async (_, { send, sent }) => {
      assert.deepEqual([(await send({ body: 'other' })).reason, sent()], ['request_changed', []]);
    });

    each(['invalid'], 'takes a correction under its key', answer(201), async (one, { send, sent }) => {
      await send({ body: 'corrected' });
      assert.deepEqual(sent(), [{ ...one.sent, body: 'corrected' }]);
    });

    each(['lost'], 'stays pending after a refusal', answer(401), staysPending);
    each(['used'], 'stays pending after a cancellation', CANCELLED, staysPending);
  });
}
