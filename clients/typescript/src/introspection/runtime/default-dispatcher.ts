// Finds out whether the global fetch can be bypassed. Whatever is not recognized here goes through fetch.
import { types } from 'node:util';
import type { Dispatcher } from 'undici';

// Where all copies of undici, also the one inside Node.js, keep the global dispatcher for each version of the handler API.
const API_1 = Symbol.for('undici.globalDispatcher.1');
const API_2 = Symbol.for('undici.globalDispatcher.2');
const globals = globalThis as unknown as Record<symbol, Dispatcher | undefined>;

let checked: { fetch: unknown; dispatcher: unknown; isDefault: boolean } | undefined;

/** Reads the source, because a stub may have been installed before this module was loaded. */
function isNodeFetch(send: unknown): boolean {
  return typeof send === 'function' && /internal\/deps\/undici|lazyUndici/.test(Function.prototype.toString.call(send));
}

/** Whether it is an `Agent` that passes requests to none of the application's code. */
function isPlainAgent(dispatcher: Dispatcher): boolean {
  if (dispatcher.constructor?.name !== 'Agent') return false;
  if (types.isProxy(dispatcher) || Object.hasOwn(dispatcher, 'dispatch')) return false;
  const { factory, options } = Object.fromEntries(
    Object.getOwnPropertySymbols(dispatcher).map((key) => [key.description, Reflect.get(dispatcher, key)]),
  );
  return factory?.name === 'defaultFactory' && !options?.interceptors;
}

/** The dispatcher of the global fetch, if both are those of Node.js. Node.js creates it at the first fetch. */
export function defaultDispatcher(): Dispatcher | undefined {
  const { fetch } = globalThis;
  const dispatcher = globals[API_2] ?? globals[API_1];
  if (!dispatcher) return undefined;
  if (checked?.dispatcher !== dispatcher || checked.fetch !== fetch) {
    checked = { fetch, dispatcher, isDefault: isNodeFetch(fetch) && isPlainAgent(dispatcher) };
  }
  if (!checked.isDefault) return undefined;
  // An older copy of undici replaces only the first of the two.
  const first = globals[API_1];
  return first === dispatcher || first?.constructor?.name.endsWith('Dispatcher1Wrapper') ? first : undefined;
}
