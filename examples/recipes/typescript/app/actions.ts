'use server';

import { redirect } from 'next/navigation';
import { ConflictError, DeclinedError, ExpiredError } from 'semel';
import { checkout } from '../lib/checkout';
import { currentUser } from '../lib/login';

export async function placeOrder(form: FormData): Promise<never> {
  const customer = await currentUser();
  const [key, item, card] = ['key', 'item', 'card'].map((name) => String(form.get(name) ?? ''));
  const order = await checkout({ customer, item, card }, { key, principal: customer }).catch((error) => {
    if (error instanceof DeclinedError) redirect('/?notice=declined'); // Another card needs a new key.
    if (error instanceof ConflictError || error instanceof ExpiredError) redirect('/?notice=sent');
    console.error(error);
    redirect(`/?${new URLSearchParams({ notice: 'pending', key })}`); // The order may exist, so the form keeps its key.
  });
  redirect(`/?order=${order}`);
}
