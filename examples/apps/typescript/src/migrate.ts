// Creates the tables in an empty database.
import { closeServices, db, receipts } from './services.js';

await db.schema
  .createTable('users', (table) => {
    table.uuid('id').primary();
    table.string('name').notNullable().unique();
    table.binary('password_hash').notNullable();
  })
  .createTable('sessions', (table) => {
    table.string('token_hash').primary();
    table.uuid('user_id').notNullable().references('users.id');
  })
  .createTable('products', (table) => {
    table.string('item').primary();
    table.integer('stock').notNullable();
  })
  .createTable('orders', (table) => {
    table.uuid('id').primary();
    table.uuid('user_id').notNullable().references('users.id');
    table.string('item').notNullable();
  });
await db('products').insert({ item: 'tea', stock: 1000 });
await receipts.createTable();
await closeServices();
