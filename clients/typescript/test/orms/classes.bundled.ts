// check-bundled builds this file in several ways, and each must treat an application's classes alike.
import assert from 'node:assert/strict';
import { it } from 'node:test';
import { Exclude, Expose, Transform } from 'class-transformer';
import { ConflictError, Fingerprint } from 'semel';
import { startTestKit } from 'semel/testing';
import { durableCall, fresh, mustNotRun } from '../faults.js';

const started = startTestKit();

it('refuses a hidden field wherever it is, and calls no transform', async (t) => {
  class Excluded {
    id = 1;
    @Exclude() password = 'secret';
  }
  class Grouped {
    @Expose({ groups: ['admin'] }) password = 'secret';
  }
  @Exclude()
  class Listed {
    @Expose() id = 1;
    password = 'secret';
  }
  const transform = t.mock.fn();
  class Visible {
    @Transform(transform) id = 1;
    @Expose({ name: 'label' }) name = 'a';
  }
  const { client } = await started;
  const run = (value: unknown) =>
    durableCall(client, (steps) => steps.retry('read', () => value).then((read) => ({ ...Object(read) })))();
  for (const user of [new Excluded(), new Grouped(), new Listed(), new (class extends Excluded {})()]) {
    for (const value of [user, { users: [user] }, new Set([user]), new Map([['a', user]])]) {
      await assert.rejects(run(value), /was not stored/);
    }
  }
  assert.deepEqual([await run(new Visible()), transform.mock.callCount()], [{ id: 1, name: 'a' }, 0]);
});

it('replays a request whose class has gained a field with an empty default', async () => {
  class Payment {
    cents = 500;
  }
  class Field extends Payment {
    note = null;
  }
  class Parameter extends Payment {
    constructor(
      readonly note = null,
      readonly gift = false,
    ) {
      super();
    }
  }
  class Destructured extends Payment {
    note: string;
    constructor({ note = '' } = {}) {
      super();
      this.note = note;
    }
  }
  const [{ client }, params] = [await started, fresh()];
  await client.run({ ...params, request: new Payment() }, () => 7);
  for (const request of [new Field(), new Parameter(), new Destructured()]) {
    assert.equal((await client.run({ ...params, request }, mustNotRun)).value, 7);
    await assert.rejects(
      client.run({ ...params, request: Object.assign(request, { note: 0 }) }, mustNotRun),
      ConflictError,
    );
  }
});

it('refuses a request with a private field', () => {
  class Money {
    currency = 'EUR';
    #cents = 500;
    get cents() {
      return this.#cents;
    }
  }
  assert.throws(() => Fingerprint.json(new Money()), /private fields/);
});

it('keeps the names of errors', async () => {
  class CardError extends Error {
    override name = 'CardError';
  }
  const [{ client }, params] = [await started, fresh()];
  await assert.rejects(client.run(params, () => Promise.reject(new CardError())));
  await assert.rejects(client.run(params, mustNotRun), { name: 'IndeterminateError', reason: 'CardError' });
});
