// Finishes requests with steps that nobody has retried.
import { hasCode, messageOf } from '../values/errors.js';
import { checkRange } from '../values/limits.js';
import type { RecordId } from '../values/wire.js';
import type { Semel } from './client.js';
import type { Steps } from './steps.js';

const OLDER_THAN_SECONDS = 60;
/** The errors of a claim that another attempt has come before. */
const NOT_OWNED = ['conflict', 'in_progress', 'indeterminate', 'expired', 'not_stored'];

export interface FinishOptions {
  /** For how long a caller's own retries go first. Defaults to 60. */
  olderThanSeconds?: number;
}

export type Finisher = (abandoned: Abandoned, steps: Steps) => unknown;

/** A request that stopped between its steps, as `keepRequest` has kept it. */
export class Abandoned {
  /** @internal */
  constructor(record: RecordId, request: unknown) {
    this.record = record;
    this.request = request;
  }

  readonly record: RecordId;
  /** The `request` of a call. For a route: `method`, `url`, `headers`, `body` in base64, and `principal`. */
  readonly request: unknown;

  /** For a route: the id of the user, as text. */
  get principal(): string | undefined {
    return Object(this.request).principal;
  }

  /** For a route: the body, as it was sent. */
  get body(): Buffer {
    return Buffer.from(Object(this.request).body, 'base64');
  }

  /** For a route: the value of its JSON body. */
  json<T = unknown>(): T {
    return JSON.parse(new TextDecoder().decode(this.body));
  }
}

/** One pass. See `Semel.finish`. */
export async function finish(
  semel: Semel,
  operation: string,
  handler: Finisher,
  { olderThanSeconds = OLDER_THAN_SECONDS }: FinishOptions,
): Promise<number> {
  checkRange({ olderThanSeconds }, 0);
  const filter = {
    operation: semel.records.identify({ operation, key: '-' }).operation,
    state: 'indeterminate' as const,
    services: [semel.defaultService ?? ''],
    older_than_ms: olderThanSeconds * 1000,
  };
  let finished = 0;
  for await (const { record, has_steps, has_kept_request, next } of semel.records.list(filter)) {
    if (has_steps && has_kept_request && next === 'retry' && (await finishOne(semel, record, handler))) finished++;
  }
  return finished;
}

async function finishOne(semel: Semel, record: RecordId, handler: Finisher): Promise<boolean> {
  const found = await semel.records.get(record, { withOutcome: true });
  // Without a step, nothing shows that the handler has accepted the request: its caller may have been refused.
  if (!found?.steps?.length || !found.kept_request) return false;
  const params = { ...record, request: null, fingerprints: found.fingerprints, steps: true };
  const { claim } = await semel.claim(params).catch((error) => {
    if (hasCode(error, ...NOT_OWNED)) return { claim: undefined };
    throw error;
  });
  if (!claim) return false;
  if (!claim.recovering) {
    await claim.release('the request was freed before it could be finished');
    return false;
  }
  try {
    await claim.complete(await handler(new Abandoned(record, JSON.parse(found.kept_request)), claim.steps));
    return true;
  } catch (error) {
    await claim.fail(error, { ended: true });
    semel.transport.logger.warn(
      `semel: could not finish a request of ${record.operation}, and will try again: ${JSON.stringify(messageOf(error))}`,
    );
    return false;
  }
}
