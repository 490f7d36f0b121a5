// Runs the shared vectors of the HTTP contract (conformance/http/vectors/README.md).

import assert from 'node:assert/strict';
import { isUtf8 } from 'node:buffer';
import { readFileSync } from 'node:fs';
import { it } from 'node:test';
import { brotliCompressSync, zstdCompressSync } from 'node:zlib';
import * as fc from 'fast-check';
import { optionName, translate } from '../conformance/options.js';
import { respond } from '../src/http/contract/answers.js';
import { bind } from '../src/http/contract/callers.js';
import { keptRequest, labels, waitMs, within } from '../src/http/contract/claims.js';
import { decodeBody } from '../src/http/contract/encoding.js';
import { firstSent } from '../src/http/contract/first-sent.js';
import { type Identity, identify, operationName } from '../src/http/contract/identity.js';
import { canonicalJson } from '../src/http/contract/json.js';
import { findKey, needsBody } from '../src/http/contract/keys.js';
import { cut, HeaderLines } from '../src/http/contract/message.js';
import { parseOptions, requireStatements } from '../src/http/contract/options.js';
import { isStream, toOutcome } from '../src/http/contract/outcomes.js';
import { Problem } from '../src/http/contract/problems.js';
import { nextKey, redirectTarget, relation } from '../src/http/contract/redirects.js';
import { decide, instructions } from '../src/http/contract/verdicts.js';
import { withoutTokens } from '../src/stored/form-tokens.js';
import { identifyWithFormer } from '../src/stored/former-requests.js';
import { stepKey } from '../src/stored/step-keys.js';
import { canonical } from '../src/values/canonical.js';
import { ConfigurationError } from '../src/values/errors.js';
import { ROOT } from './server.js';

type Json = ReturnType<typeof JSON.parse>;

function load(name: string): Json[] {
  const text = readFileSync(`${ROOT}conformance/http/vectors/${name}.json`, 'utf8');
  return JSON.parse(text.replace(/<<(\d+)\*(.*?)>>/g, (_, count, piece) => piece.repeat(count)));
}

const bodyOf = ({ body = '', body_base64 }: Json = {}) =>
  body_base64 ? Buffer.from(body_base64, 'base64') : Buffer.from(body);
const bodyMember = (body: Buffer) =>
  isUtf8(body) ? { body: body.toString() || undefined } : { body_base64: body.toString('base64') };
const pick = (from: Json, like: object) =>
  Object.fromEntries(Object.keys(like).map((name) => [name, from[name] ?? null]));
const inCamelCase = (members = {}): Json => translate(members, (headers: HeaderLines, name) => headers.first(name));

function described(found: Identity) {
  const formerly = found.formerly.map(({ fingerprints, reserve, keep_fingerprints, ...rest }) => ({
    ...rest,
    fingerprints: fingerprints?.length ? fingerprints.map((one) => `${one.scheme}:${one.digest}`) : undefined,
    reserve: reserve && undefined,
    keep_fingerprints: keep_fingerprints || undefined,
  }));
  return { ...found.record, fingerprint: found.fingerprint.digest, formerly };
}

/** One function for each file of vectors. */
function functions(vector: Json): Record<string, () => unknown> {
  const { method = 'POST', target = '/orders', headers, peer = [] } = vector.request ?? {};
  const settings = parseOptions(inCamelCase(vector.options));
  const [path, query] = cut(target, '?');
  const request = { method, path, query, peer, headers: new HeaderLines(headers) };
  const resolve = (setting: Json) => (typeof setting === 'function' ? setting(request.headers) : setting);
  const resolved = {
    operation: resolve(settings.operation),
    tenant: resolve(settings.tenant),
    principal: resolve(settings.principal),
  };
  const body = decodeBody(request.headers, bodyOf(vector.request), settings.maxBodyBytes);
  const head = [vector.response?.status, new HeaderLines(vector.response?.headers)] as const;
  const key = () => findKey(settings, request, needsBody(settings, request) ? body : undefined);
  function identity(counted = body) {
    const parse = (text: string) => ({ scheme: Number(text[0]), digest: text.slice(2) });
    const stored = vector.stored?.map((old: Json) => ({ ...old, fingerprints: old.fingerprints.map(parse) }));
    return identifyWithFormer(settings, request, counted, String(key()), resolved, () => stored ?? []);
  }
  return {
    options: () => pick(settings, inCamelCase(vector.expect)),
    startup() {
      requireStatements(settings);
      return {};
    },
    key: () => (new Set([key(), key()]).size > 1 ? { random: true } : (key() ?? null)),
    first_sent: () => firstSent(request) ?? null,
    operation: () => operationName(request, resolved.operation),
    fingerprint: () => identify(settings, request, body, 'k', resolved).fingerprint.digest,
    identity: () => described(identity()),
    caller() {
      const [found] = withoutTokens(request.headers, body, (counted) =>
        bind(settings, request, resolved, identity(counted)),
      );
      return { ...described(found), bound: found.bound?.digest ?? null };
    },
    redirect: () => ({
      relation: relation(request, vector.first) ?? null,
      target: redirectTarget(vector.outcome, vector.first) ?? null,
      next_key: nextKey(vector.key ?? 'k'),
    }),
    instruction: () => instructions(request, head[1], decide(settings, request, ...head, inCamelCase(vector.attempt))),
    claim() {
      const kept = JSON.parse(keptRequest(settings, request, body.raw, resolved) ?? 'null');
      const found = { labels: labels(request), within: within(request), wait_ms: waitMs(settings, request), kept };
      return pick(found, vector.expect);
    },
    verdict() {
      const { verdict, invitesRetry } = decide(settings, request, ...head, inCamelCase(vector.attempt));
      return { verdict, invites_retry: invitesRetry };
    },
    outcome() {
      const stored = toOutcome(settings, request, ...head, bodyOf(vector.response));
      return { ...stored.toJSON(), body: undefined, ...bodyMember(stored.body), stream: isStream(...head) };
    },
    answer() {
      const answer = inCamelCase(vector.answer);
      answer.outcome &&= { ...answer.outcome, body: bodyOf(answer.outcome).toString('base64') };
      const { body, ...rest } = respond(settings, request, resolved, answer);
      const isJson = rest.headers['semel-error'] && rest.headers['content-type']?.includes('json');
      return { ...rest, ...(isJson ? { json: JSON.parse(String(body)) } : bodyMember(body)) };
    },
  };
}

function run(name: string, vector: Json): Json {
  try {
    return JSON.parse(JSON.stringify(functions(vector)[name]?.()));
  } catch (error) {
    if (error instanceof ConfigurationError) {
      return { refused: /\w+/.exec(error.message)?.[0] };
    }
    if (error instanceof Problem) return { problem: error.text.code, detail: error.message };
    throw error;
  }
}

for (const name of Object.keys(functions({}))) {
  it(`passes the ${name} vectors`, () => {
    for (const vector of load(name)) {
      const expected = name === 'options' ? inCamelCase(vector.expect) : vector.expect;
      if (expected?.refused) expected.refused = optionName(expected.refused);
      assert.deepEqual([vector.name, run(name, vector)], [vector.name, expected]);
    }
  });
}

it('computes the published digests of scheme 2', () => {
  for (const vector of JSON.parse(readFileSync(`${ROOT}tests/vectors/fingerprint-v2.json`, 'utf8')).requests) {
    const { fingerprint, fingerprint_headers } = vector;
    const request = { ...vector, headers: Object.entries(vector.headers), body: vector.body_bytes ?? vector.body };
    assert.equal(
      run('fingerprint', { options: { fingerprint, fingerprint_headers }, request }),
      vector.digest,
      vector.name,
    );
  }
});

it('computes the published keys of steps', () => {
  for (const { ids, suffix } of JSON.parse(readFileSync(`${ROOT}tests/vectors/step-keys.json`, 'utf8')).cases) {
    assert.equal(stepKey('k', ids), `k${suffix}`);
  }
  assert.deepEqual([stepKey('k', 7), stepKey('k', 7n)], [stepKey('k', ['7']), stepKey('k', '7')]);
  for (const id of [1.5, 2 ** 53, null, {}, [['a']]])
    assert.throws(() => stepKey('k', id as never), /id must be a string/);
});

it('decompresses br within the limit', () => {
  const headers = new HeaderLines([['content-encoding', 'br']]);
  const compressed = brotliCompressSync(Buffer.alloc(100));
  assert.deepEqual(decodeBody(headers, compressed, 100).decoded, Buffer.alloc(100));
  assert.equal(decodeBody(headers, Buffer.concat([compressed, compressed]), 100).decoded, undefined);
  assert.throws(() => decodeBody(headers, compressed, 99), /decompressed body is larger/);
});

it('counts a request in zstd by its bytes, as stored fingerprints do', () => {
  const headers = new HeaderLines([['content-encoding', 'zstd']]);
  assert.equal(decodeBody(headers, zstdCompressSync('paid'), 100).decoded, undefined);
});

it('gives JSON text the canonical form of its value', () => {
  fc.assert(
    fc.property(fc.jsonValue(), fc.subarray(['/0', '/1/0', '/', '//']), (value, ignore) => {
      assert.equal(canonicalJson(Buffer.from(JSON.stringify(value, null, 1)), ignore), canonical(value, ignore));
    }),
  );
});

for (const name of ['key', 'fingerprint']) {
  it(`a damaged body gives a ${name} or a client error`, () => {
    const vectors = load(name).filter(({ request }) => bodyOf(request).length > 0 && bodyOf(request).length < 1000);
    const noise = fc.array(fc.constantFrom(...Buffer.from('\r\n-;="\\%[]{}:,\0\xff', 'latin1')), { maxLength: 3 });
    fc.assert(
      fc.property(fc.constantFrom(...vectors), fc.nat(), fc.nat(3), noise, (vector, at, removed, added) => {
        const body = [...bodyOf(vector.request)];
        body.splice(at % body.length, removed, ...added);
        const result = run(name, { ...vector, request: { ...vector.request, body, body_base64: undefined } });
        assert.ok([undefined, 'key_invalid', 'key_missing', 'body_too_large'].includes(result?.problem));
      }),
      { numRuns: 500 },
    );
  });
}
