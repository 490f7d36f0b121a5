// The checkout as a DBOS workflow. The row is a plain step, which is cheaper than a datasource transaction.
import { DBOS } from '@dbos-inc/dbos-sdk';
import pg from 'pg';
import { commitOrder, POSTGRES_URL, pool, post, serve } from './shop.js';

const checkout = DBOS.registerWorkflow(
  async (cart: string) => ({
    order: await DBOS.runStep(() => commitOrder(cart), { name: 'order' }),
    charge: await DBOS.runStep(() => post('/charges', cart, DBOS.workflowID), { name: 'charge' }),
    mail: await DBOS.runStep(() => post('/mails', cart), { name: 'mail' }),
  }),
  { name: 'checkout' },
);

DBOS.setConfig({
  name: 'shop',
  systemDatabaseUrl: POSTGRES_URL,
  systemDatabasePool: new pg.Pool(pool.options),
  enableOTLP: false,
  tracingEnabled: false,
  runAdminServer: false,
  logLevel: 'warn',
});
await DBOS.launch();
serve((cart, key) => DBOS.withNextWorkflowID(key, () => checkout(cart)));
