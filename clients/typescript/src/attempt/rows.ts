// Extends and reports many keys in one request, for an import and for the items of a step.
import { isTemporary, type Report } from '../transport/reports.js';
import type { Call, Transport } from '../transport/transport.js';
import { SemelError } from '../values/errors.js';
import { type Held, needsProof, sendComplete } from './requests.js';

/** The answer to `begin` or `renew`. */
export type Extended = { lease_ms: number } | SemelError;

export interface RowReport {
  row: Held;
  method: Report['method'];
  params: object;
}

export function extendRows(
  transport: Transport,
  method: 'begin' | 'renew',
  rows: Held[],
  call: Call,
): Promise<Extended[]> {
  return transport.batch<{ lease_ms: number }>(method, rows.map(extension), { ...call, owner: true });
}

/** The command to begin or renew a row. */
export function extension({ record, grant }: Held): object {
  return { record, fence: grant.fence, lease_ms: grant.lease_ms };
}

/** Returns the error of a report that is left to the background queue, or refused. */
export function sendOrQueue({ reports }: Transport, report: Report, timeoutMs: number): Promise<unknown> {
  return reports.send(report, { timeoutMs }).catch((error: unknown) => {
    reports.failed(report, error);
    return error;
  });
}

/**
 * Reports on rows, and sends the `next` commands behind that. Reports that fail go to the background queue. Returns the
 * error of the first one that matters, and the answers to `next`. After a refused release or suspend, the lease ends instead.
 */
export async function reportRows(
  transport: Transport,
  reports: RowReport[],
  next: { method: 'begin' | 'claim'; commands: object[] },
  { timeoutMs, trace }: Call & { timeoutMs: number },
): Promise<{ error: unknown; answers: unknown[] }> {
  const methods = [...reports.map(({ method }) => method), ...next.commands.map(() => next.method)];
  const commands = [
    ...reports.map(({ row, params }) => ({ record: row.record, fence: row.grant.fence, ...params })),
    ...next.commands,
  ];
  const answers = await transport
    .batch(methods, commands, { owner: true, timeoutMs, trace })
    .catch((error: unknown) => {
      if (error instanceof SemelError) return commands.map(() => error);
      throw error;
    });
  const errors = reports.map(async ({ row, method }, position): Promise<unknown> => {
    const [answer, command] = [answers[position], commands[position] as object];
    if (!(answer instanceof SemelError)) return undefined;
    const send = (call: Call): Promise<unknown> =>
      method === 'complete'
        ? sendComplete(transport, command, row, { ...call, trace })
        : transport.call(method, command, { ...call, trace });
    const report = { record: row.record, fence: row.grant.fence, method, status: method, send };
    if (method === 'complete' && needsProof(answer, row.grant)) return sendOrQueue(transport, report, timeoutMs);
    transport.reports.failed(report, answer);
    return method === 'complete' || isTemporary(answer) ? answer : undefined;
  });
  const error = (await Promise.all(errors)).find((one) => one !== undefined);
  return { error, answers: answers.slice(reports.length) };
}
