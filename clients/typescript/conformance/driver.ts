// Exposes Semel.run on stdin and stdout. conformance/clients/README.md describes the protocol.
import { randomUUID } from 'node:crypto';
import { writeFileSync } from 'node:fs';
import { setImmediate } from 'node:timers/promises';
import {
  type CancelParams,
  type Claim,
  type ClaimParams,
  Fingerprint,
  IndeterminateError,
  importRows,
  NoEffectError,
  type OnFailure,
  Semel,
  SemelError,
} from 'semel';

interface Connect {
  op: 'connect';
  id: string;
  env: Record<string, string>;
  deadline_ms: number;
  report_ms?: number;
  drain_ms: number;
  share_requests?: boolean | null;
  reports_max: number;
  report_bytes_max: number;
}

interface Try {
  op: 'try';
  id: string;
  verb: string;
  body: object;
  timeout_ms: number;
  traceparent: string;
}

interface KeyCommand extends CancelParams {
  op: 'status' | 'cancel_key';
  id: string;
}

type Command =
  | Connect
  | KeyCommand
  | Try
  | RunCommand
  | ImportCommand
  | { op: 'return' | 'throw' | 'no_effect' | 'cancel' | 'close'; id: string; value: unknown; evidence: string }
  | { op: 'together'; id: string; commands: Command[] }
  | { op: 'token'; id: string; path: string; text: string }
  | { op: 'expire'; id: string; timeout_ms: number };

/** What `try` and an unstaged claim need of the client. */
interface Internals {
  transport: { call(method: string, params: object, options: object): Promise<unknown> };
  acquire(command: object, options: object): Promise<unknown>;
}

interface RunCommand {
  op: 'run';
  id: string;
  operation: string;
  key: string;
  request: unknown;
  lease_ms?: number;
  on_failure?: OnFailure;
  resend_for_s?: number;
  service?: string;
  keep_request?: boolean;
  formerly?: string[];
  reserve_former?: boolean;
  wait_ms: number;
  staged?: boolean;
}

interface ImportCommand extends Pick<RunCommand, 'id' | 'operation' | 'lease_ms' | 'resend_for_s'> {
  op: 'import';
  on_failure?: Exclude<OnFailure, 'receipt'>;
  rows: number;
  pause_at: number[];
}

interface Run {
  controller: AbortController;
  resolve?: (value: unknown) => void;
  reject?: (error: unknown) => void;
}

class HandlerError extends Error {}

const RESULTS = ['conflict', 'in_progress', 'indeterminate', 'expired', 'no_effect', 'unrecorded', 'unavailable'];
const timeoutMs = Number(process.env.CONFORMANCE_DEADLINE_MS) || undefined;
let semel = new Semel({ timeoutMs, reportTimeoutMs: timeoutMs });
const runs = new Map<string, Run>();
const errors = new Set<unknown>();
const internals = () => semel as unknown as Internals;

function emit(event: object): void {
  console.log(JSON.stringify(event));
}

function classify(error: unknown, signal: AbortSignal): string {
  if (error === signal.reason) return 'cancelled';
  if (error instanceof HandlerError) return 'threw';
  return error instanceof SemelError && RESULTS.includes(error.code) ? error.code : 'error';
}

/** `run`, or for `receipt` the explicit claim that `Receipts` is built on. */
async function runOnce(
  { onFailure, ...params }: ClaimParams,
  handler: (claim: Claim) => Promise<unknown>,
): Promise<{ value: unknown; replayed: boolean }> {
  if (onFailure !== 'receipt') return semel.run({ ...params, onFailure }, handler);
  const { claim, outcome } = await semel.claim({ ...params, onFailure });
  if (!claim) return { value: outcome.json(), replayed: true };
  const value = await handler(claim).catch(async (error) => {
    if (error instanceof NoEffectError) await claim.release(error.evidence);
    else await claim.suspend(String(error), { ended: !claim.signal.aborted });
    throw error;
  });
  await claim.complete(value);
  return { value, replayed: false };
}

async function run(command: RunCommand, state: Run): Promise<object> {
  const { id, operation, key, request, service } = command;
  const { signal } = state.controller;
  if (command.staged === false) {
    const claim = { record: { operation, key }, fingerprints: [Fingerprint.json(request)], attempt_id: randomUUID() };
    await internals().acquire({ ...claim, lease_ms: command.lease_ms, staged: false }, { signal });
    return { result: 'error' };
  }
  const params = {
    operation,
    key,
    request,
    service,
    signal,
    leaseMs: command.lease_ms,
    waitMs: command.wait_ms,
    onFailure: command.on_failure,
    resendForSeconds: command.resend_for_s,
    formerly: command.formerly,
    reserveFormer: command.reserve_former,
    keepRequest: command.keep_request,
  };
  const { value, replayed } = await runOnce(params, (claim) => {
    emit({
      event: 'handler',
      id,
      fence: claim.fence,
      downstream_key: claim.downstreamKey,
      downstream_uuid: claim.downstreamUuid(),
      attempt: claim.attempt,
      recovering: claim.recovering,
    });
    return new Promise((resolve, reject) => {
      Object.assign(state, { resolve, reject });
      signal.addEventListener('abort', () => reject(signal.reason));
    });
  });
  return { result: replayed ? 'replayed' : 'ran', value };
}

async function runImport(command: ImportCommand, state: Run): Promise<object> {
  const { id, operation, lease_ms: leaseMs, on_failure: onFailure, resend_for_s: resendForSeconds } = command;
  const rows = Array(command.rows).keys();
  const started: number[] = [];
  await importRows(semel, { operation, rows, key: String, leaseMs, onFailure, resendForSeconds }, async (items) => {
    for (const { row } of items) {
      started.push(row);
      if (!command.pause_at.includes(row)) continue;
      emit({ event: 'handler', id });
      await new Promise((resolve, reject) => Object.assign(state, { resolve, reject }));
    }
  });
  return { result: 'imported', value: started };
}

async function attempt({ verb, body, timeout_ms, traceparent }: Try, { controller }: Run): Promise<object> {
  const options = { onceMs: timeout_ms, signal: controller.signal, trace: { traceparent, tracestate: 'a=b' } };
  return { result: 'answered', answer: await internals().transport.call(verb, body, options) };
}

async function ask({ op, id, ...params }: KeyCommand): Promise<object> {
  const { state, outcome } = await (op === 'status' ? semel.status(params) : semel.cancel(params));
  return { result: state, value: outcome?.json() };
}

async function connect(command: Connect): Promise<object> {
  Object.assign(process.env, command.env);
  semel = new Semel({
    timeoutMs: command.deadline_ms,
    reportTimeoutMs: command.report_ms ?? command.deadline_ms,
    drainTimeoutMs: command.drain_ms,
    shareRequests: command.share_requests ?? undefined,
    maxReports: command.reports_max,
    maxReportBytes: command.report_bytes_max,
    onEvent: ({ kind, result }) => kind === 'report' && emit({ event: 'report', id: command.id, result }),
  });
  return { result: 'connected' };
}

/** Does the work of a command, and prints its `done` event. */
async function start({ op, id }: Command, work: (state: Run) => Promise<object>): Promise<void> {
  const state: Run = { controller: new AbortController() };
  runs.set(id, state);
  try {
    emit({ event: 'done', id, ...(await work(state)) });
  } catch (error) {
    const { code, effect } = error instanceof SemelError ? error : { code: undefined, effect: undefined };
    const result = op === 'try' && code && !errors.has(error) ? 'failed' : classify(error, state.controller.signal);
    errors.add(error);
    const step = error instanceof IndeterminateError ? error.step?.operation : undefined;
    emit({ event: 'done', id, result, code, effect, step, detail: String(error) });
  } finally {
    runs.delete(id);
  }
}

async function together(commands: Command[]): Promise<void> {
  // From here, timers that are due fire before the held calls are sent.
  await setImmediate();
  const busy = new AbortController();
  const silent = internals().transport.call('silent', {}, { signal: busy.signal });
  for (const command of commands) {
    dispatch(command);
    // Lets the call run as far as it can within this turn of the event loop.
    await new Promise(process.nextTick);
  }
  busy.abort();
  await silent.catch(() => {});
}

function dispatch(command: Command): void {
  const state = runs.get(command.id);
  if (command.op === 'run') void start(command, (own) => run(command, own));
  if (command.op === 'status' || command.op === 'cancel_key') void start(command, () => ask(command));
  if (command.op === 'import') void start(command, (own) => runImport(command, own));
  if (command.op === 'try') void start(command, (own) => attempt(command, own));
  if (command.op === 'connect') void start(command, () => connect(command));
  if (command.op === 'close') void start(command, () => semel.close().then(() => ({ result: 'closed' })));
  if (command.op === 'return') state?.resolve?.(command.value);
  if (command.op === 'throw') state?.reject?.(new HandlerError('the handler failed'));
  if (command.op === 'no_effect') state?.reject?.(new NoEffectError(command.evidence));
  if (command.op === 'cancel') state?.controller.abort();
  if (command.op === 'expire') Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2 * command.timeout_ms);
  if (command.op === 'token') {
    writeFileSync(command.path, command.text);
    // The client reads the file again after 5 s.
    const now = performance.now.bind(performance);
    performance.now = () => now() + 5000;
  }
}

const capabilities = ['cancel', 'connect', 'report_bytes_max', 'fails_fast', 'imports'];
emit({ event: 'ready', ...Object.fromEntries(capabilities.map((name) => [name, true])) });
// node:readline would also end a line at U+2028, which JSON allows in a string.
let rest = '';
for await (const chunk of process.stdin.setEncoding('utf8')) {
  const lines = (rest + chunk).split('\n');
  rest = lines.pop() ?? '';
  for (const line of lines) {
    const command: Command = JSON.parse(line);
    if (command.op === 'together') await together(command.commands);
    else dispatch(command);
  }
}
process.exit(0);
