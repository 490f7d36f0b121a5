// The server's limits on names and text, and range checks for options.
import { createHash } from 'node:crypto';
import { ConfigurationError } from './errors.js';

export const KEY_BYTES_MAX = 255;
/** Of an operation, a principal or a service. */
export const NAME_BYTES_MAX = 128;
export const BATCH_ITEMS_MAX = 256;
export const OUTCOME_BYTES_DEFAULT = 1 << 20;
/** The most that fits into one API request as base64, beside its headers. */
export const OUTCOME_BYTES_MAX = (3 << 20) - (64 << 10);
const NOTE_BYTES_MAX = 1024;
/** Node.js fires longer timers at once. */
export const TIMER_MS_MAX = 2 ** 31 - 1;

export function isName(text: unknown, maxBytes: number): boolean {
  return typeof text === 'string' && text.length <= maxBytes && /^[ -~]+$/.test(text);
}

/** Makes any text a valid operation or principal. Different texts stay different. */
export function toName(text: string): string {
  if (isName(text, NAME_BYTES_MAX)) return text;
  const digest = createHash('sha256').update(text).digest('hex').slice(0, 32);
  return `${text.slice(0, NAME_BYTES_MAX - digest.length - 1).replace(/[^ -~]/g, '?')}~${digest}`;
}

/** Makes any text a valid reason or evidence. */
export function toNote(text: string, maxBytes = NOTE_BYTES_MAX): string {
  const bytes = Buffer.alloc(maxBytes);
  return bytes.toString('utf8', 0, bytes.write(text.replace(/\p{Cc}/gu, ' ')));
}

/** Checks the numeric options that are set. */
export function checkRange(options: Record<string, number | undefined>, min = 1, max = TIMER_MS_MAX): void {
  for (const name in options) {
    const value = options[name];
    if (value !== undefined && !(Number.isInteger(value) && value >= min && value <= max)) {
      throw new ConfigurationError(`${name} must be an integer from ${min} to ${max}.`);
    }
  }
}
