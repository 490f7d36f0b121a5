// Finds out whether the global fetch can be bypassed. Whatever is not recognized here goes through fetch.
import { types } from 'node:util';
import type { Dispatcher } from 'undici';

/** Where the fetch of Node.js finds its dispatcher. It ignores the one that undici 6 sets under another name. */
const GLOBAL_DISPATCHER = Symbol.for('undici.globalDispatcher.2');
const globals = globalThis as unknown as Record<symbol, Dispatcher | undefined>;

let checked: { fetch: unknown; dispatcher: unknown; isDefault: boolean } | undefined;

/** Reads the source, because a stub may have been installed before this module was loaded. */
function isNodeFetch(send: unknown): boolean {
  return typeof send === 'function' && Function.prototype.toString.call(send).includes('internal/deps/undici');
}

/** Whether it is an `Agent` that passes requests to none of the application's code. */
function isPlainAgent(dispatcher: Dispatcher): boolean {
  if (dispatcher.constructor?.name !== 'Agent') return false;
  if (types.isProxy(dispatcher) || Object.hasOwn(dispatcher, 'dispatch')) return false;
  const factory = Object.getOwnPropertySymbols(dispatcher).find((key) => key.description === 'factory');
  return factory !== undefined && Reflect.get(dispatcher, factory)?.name === 'defaultFactory';
}

/** The dispatcher of the global fetch, if both are those of Node.js. Node.js creates it at the first fetch. */
export function defaultDispatcher(): Dispatcher | undefined {
  const { fetch } = globalThis;
  const dispatcher = globals[GLOBAL_DISPATCHER];
  if (!dispatcher) return undefined;
  if (checked?.dispatcher !== dispatcher || checked.fetch !== fetch) {
    checked = { fetch, dispatcher, isDefault: isNodeFetch(fetch) && isPlainAgent(dispatcher) };
  }
  return checked.isDefault ? dispatcher : undefined;
}
