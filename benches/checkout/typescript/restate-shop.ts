// The checkout as a Restate service, and an Express route that calls it.
import { createServer } from 'node:http2';
import * as restate from '@restatedev/restate-sdk';
import { Pool } from 'undici';
import { commitOrder, KEEP_ALIVE_MS, POOL_SIZE, post, serve } from './shop.js';

async function checkout(ctx: restate.Context, { id: cart }: { id: string }) {
  const key = ctx.rand.uuidv4();
  return {
    order: await ctx.run('order', () => commitOrder(cart)),
    charge: await ctx.run('charge', () => post('/charges', cart, key)),
    mail: await ctx.run('mail', () => post('/mails', cart)),
  };
}

const services = [restate.service({ name: 'Shop', handlers: { checkout } })];
// `restate.serve` does the same, but listens on every interface.
createServer(restate.createEndpointHandler({ services })).listen(Number(process.env.SERVICE_PORT), '127.0.0.1');

const ingress = new Pool(String(process.env.RESTATE_URL), { connections: POOL_SIZE, keepAliveTimeout: KEEP_ALIVE_MS });
serve(async (id, key) => {
  const headers = { 'content-type': 'application/json', 'idempotency-key': key };
  const path = '/restate/call/Shop/checkout';
  const { body } = await ingress.request({ method: 'POST', path, body: JSON.stringify({ id }), headers });
  return (await body.json()) as object;
});
