// Values survive or are refused.
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { createRequire } from 'node:module';
import { Readable } from 'node:stream';
import { text } from 'node:stream/consumers';
import { it } from 'node:test';
import type express from 'express';
import * as fc from 'fast-check';
import { consume, Fingerprint, InvalidInputError, messageKey, NotStoredError } from 'semel';
import { idempotency } from 'semel/express';
import { fresh, mustNotRun } from './faults.js';
import { CALLERS, caller, result } from './http.js';
import { listen, ROOT, startKit } from './server.js';

const kit = await startKit();
const semel = kit.connect();
const express4: typeof express = createRequire(import.meta.url)('express4');

class Money {
  currency = 'EUR';
  readonly #cents: unknown;
  constructor(cents: unknown) {
    this.#cents = cents;
  }
  get cents() {
    return this.#cents;
  }
}

class Line {
  constructor(readonly cents: unknown) {}
  get label() {
    return this.#format();
  }
  #format() {
    return `#${this.cents}`;
  }
}

it('two requests that differ anywhere get two fingerprints, or are refused', () => {
  const container = fc.constantFrom<(value: unknown) => unknown>(
    (value) => [value],
    (value) => ({ value }),
    (value) => new Set([value]),
    (value) => new Map([['a', value]]),
    (value) => new Map([[value, 1]]),
    (value) => new Line(value),
    (value) => new Money(value),
    (value) => new (class extends Money {})(value),
    (value) => ({ [Symbol.for('cents')]: value }),
    (value) => Object.create({ value }),
    (value) => Object.assign([1], { value }),
    (cause) => new Error('', { cause }),
  );
  const leaf = fc.constantFrom<(value: number) => unknown>(
    Number,
    String,
    BigInt,
    (n) => new Date(n),
    (n) => Int32Array.of(n),
    (n) => new Blob([`${n}`]),
    (value) => Object.defineProperty({}, 'cents', { value }),
  );
  fc.assert(
    fc.property(fc.array(container, { maxLength: 3 }), leaf, fc.integer(), (layers, make, n) => {
      const digest = (cents: number) =>
        Fingerprint.json(layers.reduce((inner, wrap) => wrap(inner), make(cents))).digest;
      try {
        return digest(n) !== digest(n + 1);
      } catch (error) {
        return error instanceof InvalidInputError;
      }
    }),
    { numRuns: 1000 },
  );
  assert.deepEqual(Fingerprint.json(new Line(1)), Fingerprint.json({ cents: 1 }));
});

it('a replay equals the first result, or the first caller keeps its value and there is no replay', async () => {
  const anything = fc.anything({
    withBigInt: true,
    withDate: true,
    withMap: true,
    withSet: true,
    withTypedArray: true,
    maxDepth: 2,
  });
  await fc.assert(
    fc.asyncProperty(anything, async (value) => {
      const params = fresh();
      const first = await semel.run(params, () => value);
      await semel.run(params, mustNotRun).then(
        (replay) => assert.deepEqual(replay.value, first.value),
        (error) => assert.ok(error instanceof NotStoredError && Object.is(first.value, value)),
      );
    }),
    { numRuns: 25 },
  );
  for (const lossy of [
    new Blob(['a']),
    new Money(1),
    new Error('a'),
    /a/,
    new ArrayBuffer(1),
    Readable.from([]),
    new Map([[{}, 1]]),
    Number.NaN,
  ]) {
    const [params, value] = [fresh(), { lossy }];
    assert.equal((await semel.run(params, (): unknown => value)).value, value);
    await assert.rejects(semel.run(params, mustNotRun), NotStoredError);
  }
});

it('makes the shared keys from message ids', async () => {
  for (const { text, bytes_hex, integer, uuid, key } of JSON.parse(
    readFileSync(`${ROOT}tests/vectors/message-keys.json`, 'utf8'),
  ).cases) {
    if (uuid) continue; // JavaScript has no UUID type.
    const id = text ?? (integer ? BigInt(integer) : Buffer.from(bytes_hex, 'hex'));
    if (key) assert.equal(messageKey(id), key);
    else assert.throws(() => messageKey(id), InvalidInputError);
  }
  for (const id of ['\ud800', 1.5, 2 ** 53, true, null, undefined, {}])
    assert.throws(() => messageKey(id as string), InvalidInputError);
  for (const duplicate of [false, true])
    assert.deepEqual(await consume(semel, { ...fresh(), key: 'Köln-1:500' }, () => 1), { action: 'ack', duplicate });
});

it("compares Express 4's rawBody string", async () => {
  const app = express4()
    .use(express4.json(), (req, _, next) => text(req).then((rawBody) => Object.assign(req, { rawBody }) && next()))
    .use(idempotency(semel, CALLERS), (_, res) => res.end());
  const post = caller(await listen(createServer(app)));
  assert.deepEqual([await result(post({ body: '100' })), await result(post({ body: '999' }))], [200, 'key_reused']);
});

it("stores neither a middleware's principal nor an error's text", async () => {
  const app = express4().use(idempotency(semel, { principal: () => 'secret-api-key' }), (_, res) => res.end());
  assert.equal(await result(caller(await listen(createServer(app)))()), 200);
  const params = fresh();
  await assert.rejects(semel.run(params, () => Promise.reject(new RangeError('secret-card'))));
  assert.equal((await semel.records.get(params))?.reason, 'RangeError');
  const records = [];
  for await (const record of semel.records.list()) records.push(record);
  assert.doesNotMatch(JSON.stringify(records), /secret/);
});
