// What an attempt reports when it has failed or had no effect.
import { className } from '../introspection/class-source.js';
import { messageOf, UnusableResultError } from '../values/errors.js';
import { toNote } from '../values/limits.js';
import type { Grant, RecordId } from '../values/wire.js';
import type { Report } from './reports.js';
import type { Call, Transport } from './transport.js';

type Attempt = Pick<Grant, 'fence' | 'attempt' | 'on_failure'>;

/** The parameters of `suspend` for a failure. */
export function failureReport(reason: string, ended: boolean): object {
  return { reason: toNote(reason), in_flight: true, ended: ended || undefined };
}

/**
 * Whether an attempt without effect may release its key. After a retake, that would erase the fingerprint of an earlier
 * attempt that may have acted, so the lease is left to lapse. Under `on_failure` the store keeps such a record itself.
 */
export async function mayRelease(
  transport: Transport,
  record: RecordId,
  grant: Attempt,
  call: Call = { owner: true },
): Promise<boolean> {
  if (grant.on_failure || grant.attempt <= 1) return true;
  const { on_lapse } = await transport.call<{ on_lapse?: string }>('get', { record }, call);
  return on_lapse !== 'retake';
}

/** The report of an attempt without effect. */
export function releaseReport(transport: Transport, record: RecordId, grant: Attempt, evidence: string): Report {
  const { fence } = grant;
  async function send(call: Call): Promise<void> {
    if (!(await mayRelease(transport, record, grant, call))) return;
    await transport.call('release', { record, fence, evidence: toNote(evidence) }, call);
  }
  return { method: 'release', status: 'release', record, fence, send };
}

/** What is stored about a handler's error. */
export function failureReason({ storeErrorText }: Transport, error: unknown): string {
  if (storeErrorText || error instanceof UnusableResultError) return messageOf(error);
  // AbortSignal.timeout throws this, and its class alone would hide the cause.
  if (error instanceof DOMException && error.name === 'TimeoutError') return error.name;
  return className(Object(error)) || 'Error';
}
