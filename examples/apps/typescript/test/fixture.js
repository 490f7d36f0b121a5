// A Semel node, a payment provider and an empty database for one test file.
import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import knex from 'knex';
import { startTestKit } from 'semel/testing';

const directory = mkdtempSync(join(tmpdir(), 'shop-'));
const provider = spawn('python3', ['../provider.py', '0'], { stdio: ['ignore', 'pipe', 'ignore'] });
process.once('exit', () => provider.kill());
const [greeting] = await once(createInterface(provider.stdout), 'line');

assert.ok(process.env.SEMEL_TEST_POSTGRES, 'Run the tests under scripts/with-postgres');
const admin = knex({ client: 'pg', connection: process.env.SEMEL_TEST_POSTGRES });
const database = `shop_${randomUUID().slice(0, 8)}`;
await admin.raw('CREATE DATABASE ??', database);

export const kit = await startTestKit();
Object.assign(process.env, {
  SEMEL_ENDPOINT: kit.endpoint,
  DATABASE_URL: new URL(database, process.env.SEMEL_TEST_POSTGRES).href,
  PROVIDER_URL: /http:\S+/.exec(greeting)[0],
  MAIL_FILE: join(directory, 'mails'),
});
execFileSync(process.execPath, ['build/migrate.js']);

/** The numbers of charges and of mails so far. */
export async function sent() {
  const charges = await (await fetch(`${process.env.PROVIDER_URL}/charges`)).json();
  return [charges, readFileSync(process.env.MAIL_FILE, { encoding: 'utf8', flag: 'a+' }).split('\n').length - 1];
}

export async function cleanUp() {
  provider.kill();
  rmSync(directory, { recursive: true });
  await admin.raw('DROP DATABASE ?? WITH (FORCE)', database);
  await admin.destroy();
}

export class Customer {
  account = { name: randomUUID(), password: 'correct horse' };

  static async register(url) {
    const customer = Object.assign(new Customer(), { url });
    customer.id = (await customer.send('POST', '/users', customer.account)).body.id;
    await customer.logIn();
    return customer;
  }

  async logIn() {
    this.token = (await this.send('POST', '/session', this.account)).body.token;
  }

  order(key, item = 'tea', card = 'visa') {
    return this.send('POST', '/orders', { item, card }, { 'idempotency-key': key });
  }

  async orderIds() {
    return (await this.send('GET', '/orders')).body.map(({ id }) => id);
  }

  async send(method, path, body, headers) {
    const response = await fetch(this.url + path, {
      method,
      headers: { 'content-type': 'application/json', authorization: `Bearer ${this.token}`, ...headers },
      body: JSON.stringify(body),
    });
    return { status: response.status, body: JSON.parse((await response.text()) || 'null') };
  }
}
