import { createHash } from 'node:crypto';
import { types } from 'node:util';
import { InvalidInputError } from './errors.js';
import { isName, KEY_BYTES_MAX } from './limits.js';

/** The id of a message or a row, as a broker or a database gives it. */
export type MessageId = string | number | bigint | Uint8Array;

/** The key under which `consume` and `importRows` record an id. It is the same in every Semel client. */
export function messageKey(id: MessageId): string {
  const isText = typeof id === 'string' ? !/\p{Cs}/u.test(id) : typeof id === 'bigint' || Number.isSafeInteger(id);
  const bytes = types.isUint8Array(id) ? Buffer.from(id) : Buffer.from(isText ? String(id) : '');
  if (bytes.length === 0) {
    throw new InvalidInputError('key must be non-empty, well-formed text, bytes, a safe integer or a bigint.');
  }
  const text = bytes.toString('latin1');
  return isName(text, KEY_BYTES_MAX) ? text : `sha256-${createHash('sha256').update(bytes).digest('hex')}`;
}
