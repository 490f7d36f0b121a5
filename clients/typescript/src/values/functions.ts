// Checks of the functions that an application passes.
import { ConfigurationError } from './errors.js';

export function isPlainFunction(value: unknown): boolean {
  return typeof value === 'function' && !/Generator/.test(Reflect.get(value, Symbol.toStringTag));
}

export function checkHandler(handler: unknown): void {
  if (!isPlainFunction(handler))
    throw new ConfigurationError('The handler must be a plain or async function, not a promise or a generator.');
}
