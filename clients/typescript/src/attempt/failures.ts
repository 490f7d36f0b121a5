// What an attempt reports when it has failed or had no effect.
import { className } from '../introspection/runtime/class-source.js';
import type { Report } from '../transport/reports.js';
import type { Call, Transport } from '../transport/transport.js';
import { messageOf, UnusableResultError } from '../values/errors.js';
import { toNote } from '../values/limits.js';
import type { RecordId } from '../values/wire.js';

/** The parameters of `suspend` for a failure. */
export function failureReport(reason: string, ended: boolean): object {
  return { reason: toNote(reason), in_flight: true, ended: ended || undefined };
}

/** The report of an attempt without effect. */
export function releaseReport(transport: Transport, record: RecordId, fence: string, evidence: string): Report {
  const send = (call: Call) => transport.call('release', { record, fence, evidence: toNote(evidence) }, call);
  return { method: 'release', status: 'release', record, fence, send };
}

/** What is stored about a handler's error. */
export function failureReason({ storeErrorText }: Transport, error: unknown): string {
  if (storeErrorText || error instanceof UnusableResultError) return messageOf(error);
  // AbortSignal.timeout throws this, and its class alone would hide the cause.
  if (error instanceof DOMException && error.name === 'TimeoutError') return error.name;
  return className(Object(error)) || 'Error';
}
