// Claims, extends and reports many keys in one request, for an import and for the items of a step.
import type { Report } from '../transport/reports.js';
import type { Call, Transport } from '../transport/transport.js';
import { SemelError } from '../values/errors.js';
import type { ClaimAnswer, ClaimCommand } from '../values/wire.js';
import { recordsOf } from './claiming.js';
import { type Held, needsProof, sendComplete } from './requests.js';

/** The answer to `begin` or `renew`. */
export type Extended = { lease_ms: number } | SemelError;

export interface RowReport {
  row: Held;
  method: Report['method'];
  params: object;
}

/** Sends the queued reports of these records first, which the claims must not overtake. */
export async function claimRows(transport: Transport, claims: ClaimCommand[], signal?: AbortSignal) {
  await transport.reports.beforeClaim(claims.flatMap(recordsOf), { signal });
  return transport.batch<ClaimAnswer>('claim', claims);
}

export function extendRows(
  transport: Transport,
  method: 'begin' | 'renew',
  rows: Held[],
  call: Call,
): Promise<Extended[]> {
  return transport.batch<{ lease_ms: number }>(method, rows.map(extension), { ...call, owner: true });
}

function extension({ record, grant }: Held): object {
  return { record, fence: grant.fence, lease_ms: grant.lease_ms };
}

export function shortestMs(answers: Extended[]): number {
  const leases = answers.map((answer) => {
    if (answer instanceof SemelError) throw answer;
    return answer.lease_ms;
  });
  return Math.min(...leases);
}

/** Returns the error of a report that is left to the background queue, or refused. */
export function sendOrQueue({ reports }: Transport, report: Report, timeoutMs: number): Promise<unknown> {
  return reports.send(report, { timeoutMs }).catch((error: unknown) => {
    reports.failed(report, error);
    return error;
  });
}

/**
 * Reports on rows, and then begins the `next` one. Reports that fail go to the background queue. Returns the first error
 * of a completion, and the answer to `begin`.
 */
export async function reportRows(transport: Transport, reports: RowReport[], next?: Held) {
  const methods: string[] = reports.map(({ method }) => method);
  const commands: object[] = reports.map(({ row, params }) => ({
    record: row.record,
    fence: row.grant.fence,
    ...params,
  }));
  if (next) {
    methods.push('begin');
    commands.push(extension(next));
  }
  const timeoutMs = methods.includes('complete') ? transport.reportTimeoutMs : transport.timeoutMs;
  const answers = await transport.batch(methods, commands, { owner: true, timeoutMs }).catch((error: unknown) => {
    if (error instanceof SemelError) return commands.map(() => error);
    throw error;
  });
  const errors = reports.map(async ({ row, method }, position): Promise<unknown> => {
    const [answer, command] = [answers[position], commands[position] as object];
    if (!(answer instanceof SemelError)) return undefined;
    const send = (call: Call): Promise<unknown> =>
      method === 'complete' ? sendComplete(transport, command, row, call) : transport.call(method, command, call);
    const report = { record: row.record, fence: row.grant.fence, method, status: method, send };
    if (method === 'complete' && needsProof(answer, row.grant)) return sendOrQueue(transport, report, timeoutMs);
    transport.reports.failed(report, answer);
    return method === 'complete' ? answer : undefined;
  });
  return { error: (await Promise.all(errors)).find((error) => error !== undefined), begun: answers[reports.length] };
}
