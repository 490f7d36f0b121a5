// A test kit over a real throw-away node, for any test runner.
import { once } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { Semel } from './client.js';
import { sharedNode } from './testing/node.js';
import { Relay } from './testing/relay.js';
import { ConfigurationError } from './values/errors.js';

const CALLS = ['claim', 'begin', 'renew', 'checkpoint', 'complete', 'release', 'suspend', 'cancel'] as const;

export interface TestKit {
  /** For the application's own client, for example as `SEMEL_ENDPOINT`. It stays the same after `reset`. */
  readonly endpoint: string;
  /** A client of that endpoint, which ignores the environment's token and certificates. */
  readonly client: Semel;
  /** Starts an empty key space and removes all faults. Call it before each test. */
  reset(): void;
  /** The next such call is applied, but its answer is lost. Defaults to `complete`. */
  loseAnswer(call?: (typeof CALLS)[number]): void;
  /**
   * The next outcome never reaches the store. Its caller gets an error, and its key is left as after a crash. A crash of a
   * step, or of a run whose key contains a route's `downstreamKey`, also ends the attempt around it. A `retry` step whose
   * result travels with the next write has no separate completion to lose.
   */
  crashAfterEffect(): void;
  /**
   * Ends the wait or the backoff of each open call of a durable function, so that `finishDue` runs it, and returns how
   * many there are. In a kit, `settlesAfterSeconds` is over at once.
   */
  makeDue(): Promise<number>;
  /** Every call fails at once as unavailable while `during` runs. */
  storeDown<T>(during: () => T | PromiseLike<T>): Promise<T>;
  /** Closes the endpoint. This is optional: a kit does not keep the process alive. */
  close(): Promise<void>;
}

/** All kits of a process share one node, which ends with it. Tests that run concurrently each need their own kit. */
export async function startTestKit(): Promise<TestKit> {
  const node = await sharedNode();
  let relay = new Relay(node);
  const server = createServer((req, res) => relay.handle(req, res).catch(() => res.destroy()));
  server.unref().on('connection', (socket) => socket.unref());
  await once(server.listen(0, '127.0.0.1'), 'listening');
  const endpoint = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  const client = new Semel({ endpoint, token: '', ca: '', cert: '', key: '' });
  return {
    endpoint,
    client,
    reset() {
      relay = new Relay(node);
    },
    loseAnswer(call = 'complete') {
      if (!CALLS.includes(call)) throw new ConfigurationError(`loseAnswer takes one of ${CALLS.join(', ')}.`);
      relay.answersToLose.push(call);
    },
    crashAfterEffect() {
      relay.crashes++;
    },
    makeDue: () => relay.makeDue(),
    async storeDown(during) {
      const current = relay;
      current.outages++;
      try {
        return await during();
      } finally {
        current.outages--;
      }
    },
    async close() {
      await client.close();
      server.close().closeAllConnections();
    },
  };
}
