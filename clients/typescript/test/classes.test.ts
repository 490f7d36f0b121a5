// A request's class gains a field, and the package's own classes exist twice.
import assert from 'node:assert/strict';
import { createRequire } from 'node:module';
import { describe, it } from 'node:test';
import { Hono } from 'hono';
import * as esm from 'semel';
import { ConflictError, Fingerprint } from 'semel';
import { idempotency } from 'semel/hono';
import { fresh, mustNotRun, RESEND, timeOut } from './faults.js';
import { CALLERS, caller, result } from './http.js';
import { startKit } from './server.js';

const kit = await startKit();
const semel = kit.connect();

class Payment {
  cents = 500;
}
class WithFields extends Payment {
  note?: string | null = null;
  tags: string[] = [];
  tip = 0;
  urgent = false;
}
class WithParameter extends Payment {
  constructor(readonly note = '') {
    super();
  }
}
class WithFallback extends Payment {
  declare note: string | null;
  constructor(data: { note?: string } = {}) {
    super();
    this.note = data.note ?? null;
  }
}
class Patch {
  id = 1;
  declare note?: string | null;
  clear() {
    this.note = null;
  }
}
const compiled = (body: string) =>
  new Function('define', `return new (class { constructor() { this.cents=500;${body} } })`)(Reflect.set);
const DEPLOYED = [new WithFields(), new WithParameter(), new WithFallback()];
DEPLOYED.push(compiled('define(this, "note", null);'), compiled('this.a=!1,this.b={}'));

describe('a field with an empty default', { concurrency: true }, () => {
  it('is resent and replayed in both directions of a deploy', async () => {
    for (const deployed of DEPLOYED) {
      for (const [first, second] of [
        [new Payment(), deployed],
        [deployed, new Payment()],
        [{ cents: 500 }, deployed],
      ]) {
        const params = { ...fresh(), ...RESEND };
        await assert.rejects(semel.run({ ...params, request: { items: [first] } }, timeOut), /timeout/);
        assert.equal((await semel.run({ ...params, request: { items: [second] } }, (claim) => claim.attempt)).value, 2);
        assert.equal((await semel.run({ ...params, request: { items: [second] } }, mustNotRun)).value, 2);
      }
    }
  });

  it('matches a record of release 0.3.0, also under a former name', async () => {
    for (const old of [new Payment(), new WithFields()]) {
      const { operation, key } = fresh();
      await semel.run({ operation, key, fingerprint: Fingerprint.json(old) }, () => 7);
      for (const names of [{ operation }, { operation: 'renamed', formerly: [operation] }]) {
        assert.equal((await semel.run({ ...names, key, request: new WithFields() }, mustNotRun)).value, 7);
      }
    }
  });

  it('conflicts with any other value, and in a plain object or without a default', async () => {
    const changes = [{ note: '' }, { note: undefined }, { tags: [''] }, { tip: null }, { urgent: 0 }, { cents: 0 }];
    for (const pair of [
      ...changes.map((change) => [new WithFields(), Object.assign(new WithFields(), change)]),
      [new Patch(), Object.assign(new Patch(), { note: null })],
      [{ payment: new Payment() }, { payment: new Payment(), note: null }],
    ]) {
      for (const [first, second] of [pair, pair.toReversed()]) {
        const params = fresh();
        await semel.run({ ...params, request: first }, () => 1);
        await assert.rejects(semel.run({ ...params, request: second }, mustNotRun), ConflictError);
      }
    }
  });

  it('is stored as scheme 4, beside the digest of release 0.3.0', async () => {
    const params = { ...fresh(), request: new WithFields() };
    await semel.run(params, () => 1);
    assert.deepEqual((await semel.records.get(params))?.fingerprints, [
      Fingerprint.jsonText('{"cents":500,"note":null,"tags":[],"tip":0,"urgent":false}').toJSON(),
      { scheme: 4, digest: Fingerprint.jsonText('{"cents":500}').digest },
    ]);
  });
});

describe('the CommonJS build beside the ES module', { concurrency: true }, () => {
  const cjs: typeof esm = createRequire(import.meta.url)('semel');
  const other = new cjs.Semel(kit.endpoint);

  it('has the same errors, and keeps subclasses apart', () => {
    assert.notEqual(cjs.SemelError, esm.SemelError);
    const own = { ...esm };
    const names = Object.keys(own).filter((name) => name.endsWith('Error')) as 'SemelError'[];
    for (const name of names) {
      const error = Object.create(cjs[name].prototype);
      const classes = names.filter((one) => error instanceof own[one]);
      assert.deepEqual(new Set(classes), new Set([name, 'SemelError']));
    }
    class Refused extends esm.NoEffectError {}
    assert.ok(new Refused('a') instanceof cjs.NoEffectError && new Refused('a') instanceof Refused);
    for (const value of [new cjs.NoEffectError('a'), null, 'a']) assert.ok(!((value as object) instanceof Refused));
    assert.ok(!({ ...new cjs.NoEffectError('a') } instanceof esm.NoEffectError));
  });

  it('frees one key with each NoEffectError', async () => {
    const [inner, outer, refuse] = [fresh(), fresh(), () => Promise.reject(new cjs.NoEffectError('refused'))];
    await assert.rejects(
      other.run(outer, () => semel.run(inner, refuse)),
      /refused/,
    );
    assert.deepEqual(
      [await semel.records.get(inner), (await semel.records.get(outer))?.state],
      [undefined, 'indeterminate'],
    );
  });

  it("stores the other's Outcome, and acts on its client's errors and claims", async () => {
    const params = fresh();
    const { outcome } = await semel.run(params, () => new cjs.Outcome('paid', { status: 201 }));
    assert.deepEqual([outcome.status, outcome.text()], [201, 'paid']);
    assert.equal((await esm.consume(other, { ...params, request: 2 }, mustNotRun)).action, 'dead-letter');
    const guard = idempotency(other, { ...CALLERS, storeTimeoutMs: 30_000 });
    const app = new Hono().post('/orders', guard, (c) => c.json(1));
    const post = caller('', app.request);
    assert.deepEqual([await result(post()), await result(post())], [200, 'replayed']);
  });
});
