import { placeOrder } from './actions';

const NOTICES = new Map([
  ['login', 'Sign in first.'],
  ['declined', 'Your card was declined.'],
  ['sent', 'You have sent this form before. Check your orders before you order again.'],
  ['pending', 'Your order is not confirmed yet. Send this form again to check; you will pay only once.'],
]);

export default async function Page({ searchParams }: { searchParams: Promise<Record<string, string | undefined>> }) {
  // Reading these renders the page for each request, so that each form has a new key.
  const { order, notice = '', key } = await searchParams;
  if (order) return <p>Thank you for order {Number(order)}.</p>;
  return (
    <form action={placeOrder}>
      <p>{NOTICES.get(notice)}</p>
      <input type="hidden" name="key" value={key || crypto.randomUUID()} />
      <label>
        Item <input name="item" required />
      </label>
      <label>
        Card token <input name="card" required />
      </label>
      <button type="submit">Order</button>
    </form>
  );
}
