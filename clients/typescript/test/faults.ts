// Controls the timing and the failures of a client's calls.
import { randomUUID } from 'node:crypto';
import type { Semel, Steps } from 'semel';

type Interceptor = (method: string, send: () => Promise<Response>, body: string) => Promise<Response>;

export function intercept(interceptor: Interceptor): typeof fetch {
  return (url, init) => interceptor(String(url).split('/').pop() ?? '', () => fetch(url, init), String(init?.body));
}

/** A fetch on which these API methods never reach the server. */
export function dropping(...methods: string[]): typeof fetch {
  return intercept((method, send) => (methods.includes(method) ? Promise.reject(new Error('dropped')) : send()));
}

export function gate(): { open(): void; opened: Promise<void> } {
  let open = (): void => {};
  const opened = new Promise<void>((resolve) => {
    open = resolve;
  });
  return { open, opened };
}

/** For tests that wait for a lease to lapse. */
export const SHORT_LEASE_MS = 3000;

export function fresh(operation = 'charge') {
  return { operation, key: randomUUID(), request: { amount: 100 } };
}

/** Defines a durable function, and returns calls of it that all have one key. */
export function durableCall<T>(client: Semel, body: (steps: Steps) => T) {
  const durable = client.durable(randomUUID(), (steps): unknown => body(steps));
  const call = { key: randomUUID(), principal: 'ann' };
  return () => durable(null, call);
}

export function mustNotRun(): never {
  throw new Error('the handler ran');
}

export function timeOut(): Promise<never> {
  return Promise.reject(new Error('timeout'));
}

export const RESEND = { onFailure: 'resend', resendForSeconds: 86_400 } as const;
