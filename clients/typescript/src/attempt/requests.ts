// The requests that every owner of a key sends.
import { className } from '../introspection/runtime/class-source.js';
import type { Report } from '../transport/reports.js';
import type { Call, Transport } from '../transport/transport.js';
import { causesOf, DeclinedError, hasCode, messageOf, UnusableResultError } from '../values/errors.js';
import { toNote } from '../values/limits.js';
import type { ClaimCommand, Grant, RecordId } from '../values/wire.js';

/** A claim that was granted. `record` is the one that has answered it. */
export interface Held {
  claim: ClaimCommand;
  grant: Grant;
  record: RecordId;
}

/** Returns the new lease's length. */
export async function sendRenewal(transport: Transport, { record, grant }: Held, call: Call): Promise<number> {
  return (await transport.call<{ lease_ms: number }>('renew', { record, fence: grant.fence }, call)).lease_ms;
}

/** Whether a `complete` that failed like this may succeed with the grant's proof, because a restore has lost its claim. */
export function needsProof(error: unknown, grant: Grant): boolean {
  return Boolean(grant.proof) && hasCode(error, 'stale_fence');
}

/** Sends a `complete`, and again with the grant's proof if the store does not know its fence. */
export function sendComplete(transport: Transport, body: object, { claim, grant }: Held, call: Call): Promise<unknown> {
  return transport.call('complete', body, call).catch((error: unknown) => {
    if (!needsProof(error, grant)) throw error;
    return transport.call(
      'complete',
      { ...body, claim: { ...claim, kept_request: undefined }, proof: grant.proof },
      call,
    );
  });
}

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
  const [, ...causes] = causesOf(error);
  if (causes.some((cause) => cause instanceof DeclinedError))
    return 'a DeclinedError is the cause of another error, so it does not count as a refusal; throw it alone';
  if (storeErrorText || error instanceof UnusableResultError) return messageOf(error);
  // AbortSignal.timeout throws this, and its class alone would hide the cause.
  if (error instanceof DOMException && error.name === 'TimeoutError') return error.name;
  return className(Object(error)) || 'Error';
}
