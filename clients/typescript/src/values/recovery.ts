// The recovery options of a claim. The client checks their form and passes them on; the store applies them.

import { createHash } from 'node:crypto';
import { ConfigurationError } from './errors.js';
import { checkRange, isName, NAME_BYTES_MAX } from './limits.js';
import { refuseRemoved } from './removed.js';
import type { OnFailure } from './wire.js';

export const RESEND_SECONDS_MAX = 2 ** 32 - 1;
export const RESEND_FORM =
  "If the provider remembers keys for 24 hours, use 23: onFailure: 'resend', resendForSeconds: 82_800.";

export interface RecoveryOptions {
  /**
   * What a retry does after an attempt has failed. Defaults to the operation's policy, then to `hold`.
   *
   * - `hold`: it is rejected until the key is resolved.
   * - `resend`: it runs at once. For calls to a provider that honors the downstream key.
   * - `retry`: it runs once the failed attempt has stopped. For effects that are harmless to repeat.
   */
  onFailure?: Exclude<OnFailure, 'receipt'>;
  /** How long the provider remembers a key. Required with `onFailure: 'resend'`. */
  resendForSeconds?: number;
  /** Stores the request for the resolver, as JSON of up to 64 KiB. It is deleted on completion. */
  keepRequest?: boolean;
  /** Whose resolver may settle the key. Defaults to the client's service. */
  service?: string;
}

/** A downstream key as a UUID, for providers that limit a key's length. Each named `step` gets its own. */
export function downstreamUuid(downstreamKey: string, step?: string): string {
  const bytes = createHash('sha256')
    .update(step ? `${downstreamKey}/${step}` : downstreamKey)
    .digest();
  bytes[6] = (bytes.readUInt8(6) & 0x0f) | 0x40;
  bytes[8] = (bytes.readUInt8(8) & 0x3f) | 0x80;
  return bytes.toString('hex', 0, 16).replace(/^(.{8})(.{4})(.{4})(.{4})/, '$1-$2-$3-$4-');
}

/** Throws for options that are wrong under any policy. */
export function checkRecovery(
  options: Omit<RecoveryOptions, 'onFailure'> & { onFailure?: OnFailure },
  { allowReceipt = false } = {},
): void {
  const { onFailure, resendForSeconds, keepRequest = false } = options;
  refuseRemoved(options);
  checkRange({ resendForSeconds }, 1, RESEND_SECONDS_MAX);
  checkService(options.service);
  if (typeof keepRequest !== 'boolean') throw new ConfigurationError('keepRequest must be true or false.');
  if (onFailure === undefined) return;
  if (!['hold', 'resend', 'retry', 'receipt'].includes(onFailure)) {
    throw new ConfigurationError("onFailure must be 'hold', 'resend' or 'retry'.");
  }
  if (onFailure === 'receipt' && !allowReceipt) {
    throw new ConfigurationError(
      "This call writes no receipt. Use Receipts from 'semel/pg', 'semel/knex', 'semel/typeorm' or 'semel/prisma', which sets onFailure.",
    );
  }
  if ((onFailure === 'resend') !== (resendForSeconds !== undefined)) {
    throw new ConfigurationError(`Set onFailure: 'resend' and resendForSeconds together. ${RESEND_FORM}`);
  }
}

export function checkService(service: string | undefined, setting = 'service'): void {
  if (service === undefined || (isName(service, NAME_BYTES_MAX) && !/[ *]/.test(service))) return;
  throw new ConfigurationError(
    `${setting} must be 1 to ${NAME_BYTES_MAX} printable ASCII characters without spaces or *.`,
  );
}
