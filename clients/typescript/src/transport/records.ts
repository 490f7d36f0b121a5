import { randomUUID } from 'node:crypto';
import { ConfigurationError, hasCode, InvalidInputError, SemelError } from '../values/errors.js';
import { isName, KEY_BYTES_MAX, NAME_BYTES_MAX, toNote } from '../values/limits.js';
import { fromValue } from '../values/outcome.js';
import type { RecordId, State, StoredRecord } from '../values/wire.js';
import type { CallOptions } from './options.js';
import type { Transport } from './transport.js';

const PAGE_SIZE = 1000;
const ACTOR = 'semel-typescript';

/** What happened to an indeterminate record. `result` is what the handler would have returned. */
export type Verdict =
  | {
      verdict: 'completed';
      evidence: string;
      result: unknown;
      /** @internal The fence in a transaction step's receipt, if the question wants it. */
      receiptFence?: string;
    }
  | {
      verdict: 'no_effect';
      evidence: string;
      /** Set if the verdict rests on a missing receipt, so that the store checks that one was promised. */
      basis?: 'receipt' | 'adopted_receipt';
    }
  | { verdict: 'unknown' };

interface ServiceFilter {
  /** Only records of these services. `''` means none, and a trailing `*` any suffix. An automatic resolver must set it. */
  services?: readonly string[];
}

interface InvestigateOptions extends CallOptions, ServiceFilter {
  leaseMs?: number;
  /** Asks for `resend_ms_left`, to send the request again. It delays a `no_effect` verdict by `effect_ms_max`. */
  resend?: boolean;
}

export interface ListParams extends ServiceFilter {
  state?: State;
  operation?: string;
  principal?: string;
  tenant?: string;
}

export function verdictToWire(verdict: Verdict): object {
  if (verdict?.verdict === 'unknown') return { verdict: 'unknown' };
  if (verdict?.evidence?.trim()) {
    const wire = { verdict: verdict.verdict, evidence: toNote(verdict.evidence) };
    if (verdict.verdict === 'no_effect') return { ...wire, basis: verdict.basis };
    if (verdict.verdict === 'completed' && 'result' in verdict) {
      return { ...wire, outcome: fromValue(verdict.result), receipt_fence: verdict.receiptFence };
    }
  }
  throw new InvalidInputError(
    "A verdict is 'completed' with evidence and result, 'no_effect' with evidence, or 'unknown'.",
  );
}

/** Reads and reconciles records. */
export class Records {
  readonly #transport: Transport;
  /** @internal */
  readonly tenant: string | undefined;

  /** @internal */
  constructor(transport: Transport, tenant: string | undefined) {
    this.#transport = transport;
    this.tenant = tenant;
  }

  /** @internal Validates an id and fills in the client's tenant. */
  identify({ operation, key, principal, tenant }: RecordId): RecordId {
    if (!isName(operation, NAME_BYTES_MAX)) {
      throw new ConfigurationError(`operation must be a string of 1 to ${NAME_BYTES_MAX} printable ASCII characters.`);
    }
    if (!isName(key, KEY_BYTES_MAX)) {
      throw new InvalidInputError(
        `key must be a string of 1 to ${KEY_BYTES_MAX} printable ASCII characters. Hash or encode other keys.`,
      );
    }
    if (principal && !isName(principal, NAME_BYTES_MAX)) {
      throw new InvalidInputError(
        `principal must be a string of at most ${NAME_BYTES_MAX} printable ASCII characters.`,
      );
    }
    return { operation, key, principal, tenant: tenant ?? this.tenant };
  }

  /** Reads a record without claiming it. Returns `undefined` if there is none. */
  async get(id: RecordId, options: CallOptions & { withOutcome?: boolean } = {}): Promise<StoredRecord | undefined> {
    try {
      return await this.#transport.call(
        'get',
        { record: this.identify(id), with_outcome: options.withOutcome },
        options,
      );
    } catch (error) {
      if (hasCode(error, 'not_found')) return undefined;
      throw error;
    }
  }

  /** Lists records, fetching pages as needed. */
  async *list(params: ListParams = {}, options?: CallOptions): AsyncGenerator<StoredRecord> {
    const filter = { ...params, tenant: params.tenant ?? this.tenant, page_size: PAGE_SIZE };
    let page: { records: StoredRecord[]; cursor?: string | null } | undefined;
    do {
      page = await this.#transport.call<NonNullable<typeof page>>('list', { ...filter, cursor: page?.cursor }, options);
      yield* page.records;
    } while (page.cursor);
  }

  /** Reserves an indeterminate record for this reconciler, and gives it a new version. */
  async investigate(id: RecordId, options: InvestigateOptions = {}): Promise<StoredRecord> {
    return this.#transport.call(
      'investigate',
      {
        record: this.identify(id),
        actor: ACTOR,
        lease_ms: options.leaseMs,
        services: options.services,
        resend: options.resend || undefined,
      },
      options,
    );
  }

  /** Settles an indeterminate record, unless it has changed since it was read. */
  async resolve(
    { record, version }: Pick<StoredRecord, 'record' | 'version'>,
    verdict: Exclude<Verdict, { verdict: 'unknown' }>,
    options?: CallOptions & ServiceFilter,
  ): Promise<void> {
    const params = { record: this.identify(record), version, actor: ACTOR, request_id: randomUUID() };
    await this.#transport.call(
      'resolve',
      { ...params, services: options?.services, ...verdictToWire(verdict) },
      options,
    );
  }

  /** Which of up to 1,000 downstream keys may be in progress or indeterminate. */
  async openKeys(downstreamKeys: readonly string[], options?: CallOptions): Promise<string[]> {
    const params = { downstream_keys: downstreamKeys };
    const { open } = await this.#transport.call<{ open?: string[] }>('open-keys', params, options);
    if (!Array.isArray(open)) throw new SemelError('protocol', 'The answer lacks the list of open keys.');
    return open;
  }
}
