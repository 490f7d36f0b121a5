// The checkout as a DBOS workflow, with a datasource transaction and two steps.
import { DBOS } from '@dbos-inc/dbos-sdk';
import { PostgresDataSource } from '@dbos-inc/postgres-datasource';
import { POOL_SIZE, POSTGRES_URL, pool, post, serve } from './shop.js';

const { hostname: host, port, username, pathname } = new URL(POSTGRES_URL);
const database = pathname.slice(1);
const source = new PostgresDataSource('orders', { host, port: Number(port), username, database, max: POOL_SIZE });

const insert = source.registerTransaction(
  async (cart: string): Promise<number> =>
    (await source.client`INSERT INTO orders (cart) VALUES (${cart}) RETURNING id`)[0].id,
  { name: 'order' },
);

const checkout = DBOS.registerWorkflow(
  async (cart: string) => ({
    order: await insert(cart),
    charge: await DBOS.runStep(() => post('/charges', cart, DBOS.workflowID), { name: 'charge' }),
    mail: await DBOS.runStep(() => post('/mails', cart), { name: 'mail' }),
  }),
  { name: 'checkout' },
);

DBOS.setConfig({
  name: 'shop',
  systemDatabaseUrl: POSTGRES_URL,
  systemDatabasePool: pool,
  enableOTLP: false,
  tracingEnabled: false,
  runAdminServer: false,
  logLevel: 'warn',
});
await DBOS.launch();
serve((cart, key) => DBOS.withNextWorkflowID(key, () => checkout(cart)));
