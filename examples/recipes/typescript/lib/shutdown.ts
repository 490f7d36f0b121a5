import type { Semel } from 'semel';

const shared = globalThis as { semelClients?: Semel[] };
shared.semelClients ??= [];
/** The client of each copy of a module. */
export const clients = shared.semelClients;

/** Next.js exits after its last request, and would cut off a step that has none. So its handlers run after the drain. */
export function drainBeforeExit(): void {
  for (const signal of ['SIGTERM', 'SIGINT'] as const) {
    const handlers = process.listeners(signal);
    process.removeAllListeners(signal).on(signal, async () => {
      await Promise.all(clients.map((client) => client.close()));
      for (const handler of handlers) handler(signal);
    });
  }
}
