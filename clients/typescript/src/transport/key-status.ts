// Asks what has become of a key, and cancels it. The server derives a route's folded path and hashed principal.
import { explicitOperation, nameText } from '../http/contract/identity.js';
import { ConfigurationError, hasCode, SemelError } from '../values/errors.js';
import { addLabel } from '../values/labels.js';
import { toNote } from '../values/limits.js';
import { type MessageId, messageKey } from '../values/message-key.js';
import { decodeOutcome, isStored, type Outcome } from '../values/outcome.js';
import type { Activity, CallState, RecordId, State, StoredRecord } from '../values/wire.js';
import { waitOf } from './answers.js';
import type { CallOptions } from './options.js';
import type { Call, Transport } from './transport.js';

const STATES = ['not_started', 'in_progress', 'indeterminate', 'completed', 'cancelled'] as const;
const ROUTE = /^[a-z]+ \//i;
/** How the store refuses an owner whose key was cancelled. */
const DISOWNED = ['stale_fence', 'wrong_state', 'lease_lapsed', 'outcome_immutable'];

export interface StatusParams extends CallOptions {
  /** For a route: its `operation`, or else the method and the whole path as sent, such as `POST /api/orders/7/pay`. */
  operation: string;
  /** The key, or the id that `consume` or `importRows` was given. */
  key: MessageId;
  /** What the route's `principal` function returns. Pass `''` or `null` for a guest. Leave it out if keys have none. */
  principal?: string | number | bigint | null;
  /** Defaults to the client's tenant, then to the token's. */
  tenant?: string | number | bigint | null;
  /** Up to 4 earlier names of the operation. Those of this client's durable functions are added. */
  formerly?: readonly string[];
}

export interface CancelParams extends StatusParams {
  /** For the key's history and the audit log. */
  reason?: string;
}

/** What has become of a key. */
export interface KeyStatus {
  /** Only `cancelled` means that the request has not run and never will. After `not_started` it still may. */
  readonly state: (typeof STATES)[number];
  /** The result of a `completed` key, if it can be replayed and the token has `read_outcomes`. */
  readonly outcome?: Outcome;
  /** This and the next members describe an open call of a durable function. */
  readonly activity?: Activity;
  /** Why it needs a person. */
  readonly held?: string;
  /** If it is waiting: when it is due, and the `data` of its `LaterError`. */
  readonly waitsUntil?: Date;
  readonly data?: unknown;
  /** The steps that have started. */
  readonly steps?: readonly { name: string; state: State }[];
}

/** A call's key, or one label that the calls have. */
export type WakeParams = StatusParams | (CallOptions & { labels: Record<string, unknown> });

/** The middleware shortens a long `operation` in another way than a long path, and the two may look alike. */
function spellings(operation: unknown): string[] {
  if (typeof operation !== 'string' || !operation) {
    throw new ConfigurationError("operation must be a name, or a request's method and path, such as 'POST /orders'.");
  }
  const stored = explicitOperation(operation);
  return stored !== operation && ROUTE.test(operation) ? [operation, stored] : [stored];
}

/** The members that name a key in both calls. */
export function keyCommand({ operation, key, principal, tenant, formerly = [] }: StatusParams, defaultTenant?: string) {
  if (!Array.isArray(formerly)) throw new ConfigurationError("formerly must be a list, such as ['order.create'].");
  const [current, ...others] = [operation, ...formerly].flatMap(spellings);
  const record = {
    operation: current,
    key: messageKey(key),
    principal: principal === null ? '' : nameText(principal, 'principal must be'),
    tenant: nameText(tenant, 'tenant must be') ?? defaultTenant,
  };
  return { record, formerly: others };
}

export function cancelCommand(params: CancelParams, defaultTenant?: string): object {
  const reason = toNote(String(params.reason ?? '')).trim() || undefined;
  return { ...keyCommand(params, defaultTenant), reason };
}

export async function askKey(
  transport: Transport,
  method: 'key-status' | 'cancel',
  command: object,
  { signal, timeoutMs, trace }: CallOptions,
): Promise<KeyStatus> {
  const call: Call = { signal, timeoutMs, trace, owner: method === 'cancel' };
  const answer = await transport.call<{
    state: string;
    activity?: KeyStatus['activity'];
    record?: StoredRecord & CallState;
  }>(method, command, call);
  const state = STATES.find((known) => known === answer.state) ?? 'indeterminate';
  if (answer.activity && answer.record) {
    const { activity, record } = answer;
    const steps = (record.steps ?? []).map((step) => ({ name: step.record.operation, state: step.state }));
    return { state, activity, steps, ...(record.held && { held: record.held }), ...waitOf(record) };
  }
  const outcome = state === 'completed' && answer.record?.outcome && decodeOutcome(answer.record.outcome);
  return outcome && isStored(outcome) ? { state, outcome } : { state };
}

/** Returns how many open calls that are not held were found. */
export async function wake(transport: Transport, params: WakeParams, tenant: string | undefined): Promise<number> {
  const labels = new Map<string, string>();
  if ('labels' in params) {
    const [label, ...others] = Object.entries(params.labels ?? {});
    if (!label || others.length > 0 || 'key' in params)
      throw new ConfigurationError('Pass a key, or one label, as in wake({ labels: { order: 7 } }).');
    if (!addLabel(labels, ...label)) return 0; // No call has an empty label.
  }
  const command = 'labels' in params ? { tenant, labels: Object.fromEntries(labels) } : keyCommand(params, tenant);
  const { signal, timeoutMs, trace } = params;
  const answer = await transport.call<{ woken?: number }>('wake', command, { signal, timeoutMs, trace });
  return answer.woken ?? 0;
}

/** Whether the store has refused a call because this attempt no longer owns the record. */
export function isDisowned(error: unknown): boolean {
  return hasCode(error, ...DISOWNED);
}

/** Whether the store refused an owner's call because the key was cancelled. False if that cannot be learned. */
export async function lostToCancel(transport: Transport, record: RecordId, error: unknown): Promise<boolean> {
  if (!isDisowned(error)) return false;
  try {
    const command = { record: { ...record, principal: record.principal ?? '' }, stored_principal: true };
    return (await askKey(transport, 'key-status', command, {})).state === 'cancelled';
  } catch (failure) {
    if (failure instanceof SemelError) return false;
    throw failure;
  }
}
