// The TypeScript SDK's NestJS adapter, renaming and Knex receipts: `node adapters.mjs PORT`. See ../README.md.
import 'reflect-metadata';
import { randomUUID } from 'node:crypto';
import { createServer } from 'node:http';
import { json } from 'node:stream/consumers';
import { All, Controller, Module } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import knex from 'knex';
import { Semel } from 'semel';
import { Receipts } from 'semel/knex';
import { Idempotent, SemelModule } from 'semel/nestjs';

const semel = new Semel();
const db = knex({ client: 'pg', connection: process.env.DATABASE_URL });
const postgres = new Receipts(semel, db);
const mysql = new Receipts(semel, knex({ client: 'mysql2', connection: process.env.MYSQL_URL }));
await postgres.createTable();
await mysql.createTable();

function effect() {
  const order = randomUUID().slice(0, 8);
  console.log('order', order);
  return order;
}

function authenticate(context) {
  const request = context.switchToHttp().getRequest();
  const user = decodeURIComponent(request.headers['x-user'] ?? '');
  if (user) request.user = /^\d+$/.test(user) ? { id: Number(user) } : { sub: user };
  return true;
}

// JavaScript has no decorators, so they are called.
class Orders {
  create() {
    return effect();
  }
}
const create = [Orders.prototype, 'create', Object.getOwnPropertyDescriptor(Orders.prototype, 'create')];
Idempotent({ principal: ({ user }) => user?.sub ?? user?.id })(...create);
All('{*path}')(...create);
Controller()(Orders);
class Shop {}
Module({ imports: [SemelModule.forRoot({ client: semel })], controllers: [Orders] })(Shop);
const app = await NestFactory.create(Shop, { logger: ['error'] });
await app.useGlobalGuards({ canActivate: authenticate }).init();

const calls = {
  run: (params) => semel.run(params, effect),
  renamed: (params) => semel.run({ ...params, operation: 'order.place', formerly: [params.operation] }, effect),
  'postgres-receipts': (params) => postgres.run(params, effect),
  joined: (params) => db.transaction((trx) => postgres.transacting(trx).run(params, effect)),
  'mysql-receipts': (params) => mysql.run(params, effect),
};

createServer(async (req, res) => {
  if (req.url !== '/call') return app.getHttpAdapter().getInstance()(req, res);
  try {
    const { entry, principal, ...params } = await json(req);
    res.end((await calls[entry]({ ...params, principal: principal ?? undefined })).value);
  } catch (error) {
    res.writeHead(500).end(String(error.cause ?? error));
  }
}).listen(Number(process.argv[2]), '127.0.0.1');
