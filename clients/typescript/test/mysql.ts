import { spawn } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { join } from 'node:path';
import knex from 'knex';
import { ROOT, skipUnless } from './server.js';

const shared = process.env.SEMEL_TEST_MYSQL;

export const isMariaDb = process.env.SEMEL_TEST_MYSQL_SERVER !== 'mysql';

export const skipWithoutMysql = skipUnless(shared, 'SEMEL_TEST_MYSQL is not set; use scripts/with-mysql');

export async function createDatabase(server = shared) {
  const admin = knex({ client: 'mysql2', connection: server });
  const name = `test_${randomUUID().slice(0, 8)}`;
  await admin.raw(`CREATE DATABASE ${name}`);
  return {
    url: new URL(name, server).href,
    drop: () => admin.raw(`DROP DATABASE ${name}`).finally(() => admin.destroy()),
  };
}

/** A server of its own, for options that cannot change while one runs. It also stops when this process ends. */
export async function startMysql(...options: string[]) {
  const child = spawn(join(ROOT, 'scripts/with-mysql'), ['sh', '-c', 'echo "$SEMEL_TEST_MYSQL"; cat'], {
    env: { ...process.env, MARIADB_OPTIONS: options.join(' ') },
    stdio: ['pipe', 'pipe', 'inherit'],
  });
  const exited = once(child, 'exit');
  const failed = exited.then(() => Promise.reject(new Error('The database did not start')));
  const [line] = await Promise.race([once(child.stdout, 'data'), failed]);
  return { url: String(line).trim(), stop: () => Promise.all([child.stdin.end(), exited]) };
}
