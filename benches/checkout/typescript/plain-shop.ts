// The unprotected checkout.
import { commitOrder, post, serve } from './shop.js';

serve(async (cart, key) => ({
  order: await commitOrder(cart),
  charge: await post('/charges', cart, key),
  mail: await post('/mails', cart),
}));
