// Sends a claim, and releases a grant that nobody will use. See "Unanswered claims" in conformance/clients/README.md.

import { sleep } from '../transport/retry.js';
import type { Call, Transport } from '../transport/transport.js';
import { hasCode, SemelError } from '../values/errors.js';
import type { ClaimAnswer, ClaimCommand, RecordId, StoredRecord } from '../values/wire.js';
import { releaseReport } from './requests.js';

/** How long an unanswered claim is assumed to be on its way into the store's log. */
const IN_FLIGHT_MS = 5000;
/** Short, so that a repeated claim frees its key even if the release is lost. */
const REPEAT_LEASE_MS = 100;
export const NOT_STARTED = 'the handler was never started';

type Granted = Extract<ClaimAnswer, { answer: 'new' }>;
type Found = StoredRecord & { attempt_id?: string };

/** Every record that may answer a claim. */
export function recordsOf({ record, formerly = [] }: ClaimCommand): RecordId[] {
  return [record, ...formerly.map((name) => ({ ...name, tenant: record.tenant }))];
}

/**
 * Sends the queued reports of its records first, which the claim must not overtake. If it may have been granted without an
 * answer, it is withdrawn, unless it `stays`.
 */
export async function sendClaim(
  transport: Transport,
  command: ClaimCommand,
  options: Call,
  stays = false,
): Promise<ClaimAnswer> {
  const { signal, timeoutMs, waitMs, trace } = options;
  const { reports } = transport;
  if (!reports.isEmpty) await reports.beforeClaim(recordsOf(command), { signal, timeoutMs, forClaim: true });
  try {
    return await transport.call<ClaimAnswer>('claim', command, { signal, timeoutMs, waitMs, trace, forClaim: true });
  } catch (error) {
    const isRefused = error instanceof SemelError && (error.effect === 'none' || error.code === 'cluster_changed');
    if (!isRefused && !stays) withdraw(transport, command, trace);
    throw error;
  }
}

/** Queues the release of a claim's grant, which it has to look up. */
export function withdraw(transport: Transport, command: ClaimCommand, trace: Call['trace']): void {
  const failedAt = performance.now();
  async function send(call: Call): Promise<void> {
    const traced = { ...call, trace };
    const grant = await findGrant(transport, command, failedAt, traced);
    if (grant) await releaseReport(transport, grant.record ?? command.record, grant.fence, NOT_STARTED).send(traced);
  }
  transport.reports.add({
    method: 'release',
    status: 'release',
    record: command.record,
    fence: 'unknown',
    attemptId: command.attempt_id,
    bytes: Buffer.byteLength(command.kept_request ?? ''),
    send,
  });
}

/** Reads first, because a repeat could take over from another attempt. */
async function findGrant(
  transport: Transport,
  command: ClaimCommand,
  failedAt: number,
  call: Call,
): Promise<StoredRecord | Granted | undefined> {
  const askedAt = performance.now();
  const isRecent = askedAt - failedAt < IN_FLIGHT_MS;
  // The lease of a staged claim frees its key. The store stages a call by itself.
  if ((command.staged || command.steps) && !isRecent) return undefined;
  let found = await read(transport, command, call);
  if (!found && !isRecent) {
    // The read may have overtaken the claim.
    const due = transport.reports.secondLookAt(failedAt);
    if (askedAt >= due) return undefined;
    await sleep(Math.max(0, due - performance.now()), call.signal);
    found = await read(transport, command, call);
  }
  if (found) {
    const isOpen = found.state === 'in_progress' || found.state === 'indeterminate';
    // Attempt 0 was never granted: it records a claim that a restore left in doubt.
    return isOpen && found.attempt_id === command.attempt_id && found.attempt > 0 ? found : undefined;
  }
  // Neither a step nor an item can be staged, and a worker creates no record.
  if (!isRecent || command.step_of || command.item_of || command.resumes) return undefined;
  const repeat = { ...command, staged: true, lease_ms: REPEAT_LEASE_MS, ttl_ms: IN_FLIGHT_MS };
  const answer = await transport.call<ClaimAnswer>('claim', repeat, call);
  return answer.answer === 'new' && !answer.nested ? answer : undefined;
}

async function read(transport: Transport, { record }: ClaimCommand, call: Call): Promise<Found | undefined> {
  try {
    return await transport.call<Found>('get', { record }, call);
  } catch (error) {
    if (hasCode(error, 'not_found', 'forbidden')) return undefined;
    throw error;
  }
}
