// The unprotected checkout.
import { insert, pool, post, serve } from './shop.js';

serve(async (cart, key) => ({
  order: await insert(pool, cart),
  charge: await post('/charges', cart, key),
  mail: await post('/mails', cart),
}));
