import assert from 'node:assert/strict';
import { after, beforeEach, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Customer, cleanUp, kit, sent } from './fixture.js';

// The application reads the fixture's settings when it is imported.
const { createApp } = await import('../build/app.js');
const { db, semel } = await import('../build/services.js');
const app = await createApp();
await app.listen(0, '127.0.0.1');
after(() => app.close().then(cleanUp));

let customer;
let sentBefore;
beforeEach(async () => {
  kit.reset();
  sentBefore = await sent();
  customer = await Customer.register(await app.getUrl());
});

/** The ids of the customer's orders, and the numbers of this test's charges and mails. */
const effects = async () => [await customer.orderIds(), ...(await sent()).map((count, at) => count - sentBefore[at])];

test('a retry gets the first order, and a changed request is rejected', async () => {
  const first = await customer.order('cart-1');
  assert.equal(first.status, 201);
  assert.deepEqual(await customer.order('cart-1'), first);
  assert.equal((await customer.order('cart-1', 'coffee')).status, 422);
  assert.deepEqual(await effects(), [[first.body.id], 1, 1]);
});

test('each customer has their own keys', async () => {
  const other = await Customer.register(customer.url);
  assert.equal((await customer.order('cart-1')).body.user_id, customer.id);
  assert.equal((await other.order('cart-1')).body.user_id, other.id);
});

test('a replay needs a valid login, but not the same one', async () => {
  const first = await customer.order('cart-1');
  await customer.send('DELETE', '/session');
  assert.equal((await customer.order('cart-1')).status, 401);
  await customer.logIn();
  assert.deepEqual(await customer.order('cart-1'), first);
});

for (const [item, card, reason] of [
  ['coffee', 'visa', 'out_of_stock'],
  ['tea', 'declined', 'card_declined'],
]) {
  test(`${reason} leaves no order, and is replayed`, async () => {
    const stock = await db('products');
    const refusal = await customer.order('cart-1', item, card);
    assert.deepEqual([refusal.status, refusal.body.data], [422, reason]);
    assert.deepEqual(await customer.order('cart-1', item, card), refusal);
    assert.deepEqual([await effects(), await db('products')], [[[], 0, 0], stock]);
  });
}

test('a lost answer from Semel does not reach the customer', async () => {
  kit.loseAnswer();
  const { body } = await customer.order('cart-1');
  assert.deepEqual(await effects(), [[body.id], 1, 1]);
});

test('a retry goes on after a crash that followed the commit', async () => {
  kit.crashAfterEffect();
  assert.notEqual((await customer.order('cart-1')).status, 201);
  const [id] = await customer.orderIds();
  assert.equal((await customer.order('cart-1')).body.id, id);
  assert.deepEqual(await effects(), [[id], 1, 1]);
});

test('a checkout that nobody retries is finished', async () => {
  kit.crashAfterEffect();
  await customer.order('cart-1');
  const [id] = await customer.orderIds();
  for (const deadline = Date.now() + 60_000; !(await semel.finishDue()); await sleep(100)) {
    assert.ok(Date.now() < deadline, 'the checkout was not finished');
  }
  assert.deepEqual(await effects(), [[id], 1, 1]);
  const { status, body } = await customer.order('cart-1');
  assert.deepEqual([status, body.id], [201, id]);
});

test('nothing is ordered while Semel is down', async () => {
  assert.equal((await kit.storeDown(() => customer.order('cart-1'))).status, 503);
  assert.deepEqual(await effects(), [[], 0, 0]);
  assert.equal((await customer.order('cart-1')).status, 201);
});
