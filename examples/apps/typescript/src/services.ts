// The application's settings and connections.
import knex from 'knex';
import { Semel } from 'semel';
import { Receipts } from 'semel/knex';

function setting(name: string): string {
  const value = process.env[name];
  if (!value) throw new Error(`Set ${name}: see README.md`);
  return value;
}

export const providerUrl = setting('PROVIDER_URL');
/** A line in this file stands for a mail. */
export const mailFile = setting('MAIL_FILE');
export const db = knex({ client: 'pg', connection: setting('DATABASE_URL') });
export const semel = new Semel({ followRestores: true });
export const receipts = new Receipts(semel, db);

/** Semel closes first: it waits for running handlers, which need the database. */
export async function closeServices(): Promise<void> {
  await semel.close();
  await db.destroy();
}
