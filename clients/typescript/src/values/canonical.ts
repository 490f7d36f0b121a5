// Canonical JSON of fingerprint scheme 1: RFC 8785, except that integers keep all their digits.

import { className, type Defaults } from '../introspection/runtime/class-source.js';
import { ConfigurationError, InvalidInputError } from './errors.js';
import { DEPTH_MAX, ExactNumber } from './json-parser.js';
import { isInvalidDate, lostFromRequest } from './lossy.js';

const INTEGER_DIGITS_MAX = 1024;
const POINTERS_MAX = 16;
/** Characters that exponents such as 1e1000 may add to one document. */
const EXPANSION_MAX = 4 << 20;

export type Pointers = string[][];

function reject(what: string): never {
  throw new InvalidInputError(`Cannot fingerprint a request that contains ${what}. Pass plain JSON data.`);
}

export function parsePointers(ignore: readonly string[]): Pointers {
  if (
    !Array.isArray(ignore) ||
    ignore.length > POINTERS_MAX ||
    ignore.some((p) => p[0] !== '/' || /~(?![01])/.test(p))
  ) {
    throw new ConfigurationError(`ignore must list at most ${POINTERS_MAX} JSON pointers, such as ['/sent_at'].`);
  }
  return ignore.map((pointer: string) =>
    pointer
      .slice(1)
      .split('/')
      .map((token) => token.replaceAll('~1', '/').replaceAll('~0', '~')),
  );
}

function string(text: string): string {
  return /\p{Cs}/u.test(text) ? reject('an unpaired surrogate') : JSON.stringify(text);
}

function number(text: string): string {
  const [, sign, whole = '', fraction = '', exponent = '0'] =
    /^(-?)(\d+)(?:\.(\d+))?(?:e(.+))?$/i.exec(text) ?? reject(text);
  const digits = whole + fraction;
  const start = digits.search(/[1-9]/);
  if (start < 0) return '0';
  let end = digits.length;
  while (digits[end - 1] === '0') end--;
  const integerDigits = Number(exponent) + whole.length - start;
  if (integerDigits > INTEGER_DIGITS_MAX) reject(`a number of more than ${INTEGER_DIGITS_MAX} digits`);
  if (integerDigits >= end - start) return sign + digits.slice(start, end).padEnd(integerDigits, '0');
  return Number.isFinite(Number(text)) ? String(Number(text)) : reject('a fraction beyond the range of a double');
}

export { number as canonicalNumber, string as canonicalString };

function members(value: object): [string, unknown][] {
  if (value instanceof Map) {
    return [...value].map(([name, member]) => [
      typeof name === 'string' ? name : reject('a Map key that is not a string'),
      member,
    ]);
  }
  // JSON.stringify writes a Promise, a FormData or a class with private fields as {}: all requests would be equal.
  const tag = Object.prototype.toString.call(value);
  if (tag !== '[object Object]') reject(tag);
  const entries = Object.entries(value);
  if (entries.length === 0 && className(value) !== 'Object')
    reject(`a ${className(value)} without public fields or toJSON()`);
  const lost = lostFromRequest(value);
  return lost ? reject(lost) : entries;
}

function toData(value: unknown): unknown {
  if (typeof value !== 'object' || value === null) return value;
  if (value instanceof Uint8Array) return Buffer.from(value).toString('base64');
  if (isInvalidDate(value)) reject('an invalid Date');
  return 'toJSON' in value && typeof value.toJSON === 'function' ? value.toJSON() : value;
}

/** One text for all ways to write a value, without the parts that `ignore` points to and the members at their default. */
export function canonical(
  root: unknown,
  ignore: readonly string[],
  defaultsOf?: (value: object) => Defaults | undefined,
): string {
  let expansion = 0;

  function write(input: unknown, pointers: Pointers, depth: number): string {
    const value = toData(input);
    if (value === null || value === undefined) return 'null';
    if (typeof value === 'string') return string(value);
    if (typeof value === 'boolean' || Number.isSafeInteger(value)) return String(value);
    if (typeof value === 'number' || typeof value === 'bigint') return number(String(value));
    if (typeof value !== 'object') reject(`a ${typeof value}`);
    if (value instanceof ExactNumber) {
      const text = number(value.text);
      expansion += text.length - value.text.length;
      return expansion > EXPANSION_MAX ? reject('too many numbers with large exponents') : text;
    }
    if (depth === DEPTH_MAX) reject(`a cycle or more than ${DEPTH_MAX} levels of nesting`);

    const parts: string[] = [];
    const add = (token: string | number, prefix: string, child: unknown, omitted?: string): void => {
      const below = pointers.filter((pointer) => pointer[0] === String(token)).map((pointer) => pointer.slice(1));
      if (below.some((pointer) => pointer.length === 0)) return;
      // A handler can tell undefined from the default.
      const text = omitted && child === undefined ? 'undefined' : write(child, below, depth + 1);
      if (text !== omitted) parts.push(prefix + text);
    };
    if (Array.isArray(value) || value instanceof Set) {
      if (/\D/.test(Object.keys(value).at(-1) ?? '')) reject('a list with named properties');
      let index = 0;
      for (const item of value) add(index++, '', item);
      return `[${(value instanceof Set ? parts.sort() : parts).join(',')}]`;
    }
    const defaults = defaultsOf?.(value);
    for (const [name, member] of members(value).sort(([a], [b]) => (a < b ? -1 : 1))) {
      if (member !== undefined || defaults?.has(name)) add(name, `${string(name)}:`, member, defaults?.get(name));
    }
    return `{${parts.join(',')}}`;
  }

  return write(root, parsePointers(ignore), 0);
}
