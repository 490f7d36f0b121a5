import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import * as fc from 'fast-check';
import { ConfigurationError, Fingerprint, InvalidInputError } from 'semel';
import { ROOT } from './server.js';

test('matches the published vectors', () => {
  const vectors = JSON.parse(readFileSync(`${ROOT}tests/vectors/fingerprint-v1.json`, 'utf8'));
  for (const { text, digest } of vectors.json) assert.equal(Fingerprint.jsonText(text).digest, digest, text);
  for (const text of vectors.json_refused) assert.throws(() => Fingerprint.jsonText(text), InvalidInputError, text);
  for (const { hex, digest } of vectors.raw) assert.equal(Fingerprint.raw(Buffer.from(hex, 'hex')).digest, digest);
  for (const vector of vectors.multipart) {
    const parts = vector.parts.map((part: { hex: string; content_type: string }) => ({
      ...part,
      contentType: part.content_type,
      content: Buffer.from(part.hex, 'hex'),
    }));
    assert.equal(Fingerprint.multipart(parts).digest, vector.digest);
  }
  for (const vector of vectors.http) {
    const body = { form: vector.form, digest: vector.body_digest };
    assert.equal(Fingerprint.http({ ...vector, body }).digest, vector.digest);
  }
});

test('a value and its JSON text have one fingerprint', () => {
  fc.assert(
    fc.property(fc.jsonValue({ stringUnit: 'binary' }), (value) => {
      assert.deepEqual(Fingerprint.jsonText(JSON.stringify(value, null, '\t')), Fingerprint.json(value));
    }),
    { numRuns: 500 },
  );
});

test('damaged text is valid JSON or an InvalidInputError', () => {
  fc.assert(
    fc.property(fc.json(), fc.nat(), fc.constantFrom('', ...'{}[]",:\\-.e0 \n'), (json, position, character) => {
      const at = position % json.length;
      const text = json.slice(0, at) + character + json.slice(at + 1);
      try {
        Fingerprint.jsonText(text);
      } catch (error) {
        return error instanceof InvalidInputError;
      }
      return JSON.parse(text) !== undefined;
    }),
    { numRuns: 2000 },
  );
});

test('ordinary JavaScript values count by their content', () => {
  const value = {
    a: new Date(0),
    b: 2n ** 64n,
    c: new Map([['x', 1]]),
    d: new Set([2, 1]),
    e: Buffer.from('hi'),
    f: undefined,
  };
  const text = '{"a":"1970-01-01T00:00:00.000Z","b":18446744073709551616,"c":{"x":1},"d":[1,2],"e":"aGk="}';
  assert.deepEqual(Fingerprint.json(value), Fingerprint.jsonText(text));
});

test('a Temporal value counts as its ISO text', () => {
  const value = [Temporal.Instant.fromEpochNanoseconds(1n), Temporal.PlainDate.from('2027-01-08')];
  const digest = Fingerprint.jsonText('["1970-01-01T00:00:00.000000001Z","2027-01-08"]');
  assert.deepEqual(Fingerprint.json(value), digest);
});

test('rejects values whose content JSON would lose, and text that would explode', () => {
  const cycle: unknown[] = [];
  cycle.push(cycle);
  for (const value of [cycle, Number.NaN, () => 1, Promise.resolve(), new FormData(), new (class Opaque {})()]) {
    assert.throws(() => Fingerprint.json({ value }), InvalidInputError);
  }
  for (const text of [`[${'1e1000,'.repeat(100_000)}0]`, '['.repeat(100_000), Buffer.from([0x22, 0xff, 0x22])]) {
    assert.throws(() => Fingerprint.jsonText(text), InvalidInputError);
  }
});

test('ignores what JSON pointers name', () => {
  assert.deepEqual(
    Fingerprint.json({ 'a/b': 1, c: [{ d: 2, e: 3 }] }, ['/a~1b', '/c/0/d']),
    Fingerprint.json({ c: [{ e: 3 }] }),
  );
  assert.throws(() => Fingerprint.json({}, ['sent_at']), ConfigurationError);
});
