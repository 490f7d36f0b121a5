import type { Claim } from '../claim.js';
import { messageOf } from '../errors.js';
import { OUTCOME_BYTES_DEFAULT } from '../limits.js';
import type { Logger } from '../options.js';
import { notStored } from '../outcome.js';
import type { HeaderMap } from './message.js';
import type { MiddlewareOptions } from './options.js';
import { toOutcome } from './replay.js';

/** Statuses that turn a request away before it is processed. */
const RELEASING = [307, 308, 401, 403, 407, 421, 425, 429];
const ABANDON_AFTER_MS = 300_000;
const LIST_HINT = 'See: semel list --state indeterminate';

/** Whether a timeout or a gateway gave up on a handler that may still be running. */
function isAbandoned(status: number): boolean {
  return [408, 502, 504].includes(status) || status >= 520;
}

function asksForRetry(headers: HeaderMap): boolean {
  return ['stripe-should-retry', 'x-should-retry'].some((name) => headers[name]?.toLowerCase() === 'true');
}

/** Whether an error has a status that was not chosen as the response, as the errors of a provider's SDK do. */
function hasForeignStatus(error: unknown): boolean {
  const { status, statusCode, expose, getResponse, name, validation }: Record<string, unknown> = Object(error);
  const deliberate =
    typeof expose === 'boolean' || // http-errors, which Express's body parsers use
    typeof getResponse === 'function' || // Hono's HTTPException
    name === 'FastifyError' ||
    Array.isArray(validation) || // Fastify's schemas
    error instanceof URIError; // Express, for a malformed path parameter
  return !deliberate && [status, statusCode].some((value) => Number(value) > 0);
}

/** Collects the response to a key's first request, and reports it to Semel. */
export class Recorder {
  #chunks: Buffer[] | undefined = [];
  #size = 0;
  #ended = false;
  #timedOut = false;
  #foreignStatus = false;
  #abandon: NodeJS.Timeout | undefined;

  constructor(
    readonly claim: Claim,
    private readonly request: HeaderMap,
    private readonly options: MiddlewareOptions<never>,
    private readonly logger: Logger,
  ) {}

  /** Bytes of the body so far. */
  get size(): number {
    return this.#size;
  }

  get overflowed(): boolean {
    return !this.#chunks;
  }

  write(chunk: Uint8Array): void {
    this.#size += chunk.length;
    if (this.#size > (this.options.maxResponseBytes ?? OUTCOME_BYTES_DEFAULT)) this.#chunks = undefined;
    this.#chunks?.push(Buffer.from(chunk));
  }

  /** The caller has gone. The handler may still finish, but its lease is not renewed for ever. */
  disconnected(): void {
    if (this.#ended) return;
    const abandon = () => this.fail('the connection closed and the response never ended');
    this.#abandon ??= setTimeout(abandon, this.options.abandonAfterMs ?? ABANDON_AFTER_MS).unref();
  }

  /** The framework has stopped waiting for the handler, so a response does not show that it has ended. */
  timedOut(): void {
    this.#timedOut = true;
  }

  /** The handler did not catch this error. Error handlers copy its status, which may say nothing about the effect. */
  threw(error: unknown): void {
    this.#foreignStatus ||= hasForeignStatus(error);
  }

  finish(status: number, headers: HeaderMap): Promise<void> {
    const ended = !isAbandoned(status) && !this.#timedOut;
    if (this.#foreignStatus) return this.fail(`an uncaught error was answered with ${status}`, { ended });
    const reason = `the handler answered ${status}`;
    // Connect's RESOURCE_EXHAUSTED, which servers also send after the handler ran, when its reply is too large.
    const exhausted = status === 429 && 'connect-protocol-version' in this.request;
    const failed = status >= 500 || status === 408 || exhausted;
    const refused = !failed && (RELEASING.includes(status) || (status >= 400 && asksForRetry(headers)));
    if (refused || this.options.release?.includes(status)) {
      return this.#timedOut ? this.fail(`${reason} after a timeout`) : this.#end(() => this.claim.release(reason));
    }
    if (failed) return this.fail(reason, { ended });
    const response = this.#chunks && { status, headers, body: Buffer.concat(this.#chunks) };
    return this.#end(() =>
      this.claim.complete(response ? toOutcome(response, this.request, this.options.recordHeaders) : notStored(status)),
    );
  }

  fail(error: unknown, { ended = false } = {}): Promise<void> {
    return this.#end(async () => {
      await this.claim.fail(error, { ended });
      if (this.claim.decided) return;
      const advice = (this.claim.onFailure ?? 'hold') === 'hold' ? LIST_HINT : 'A retry may run it again.';
      this.#warn(`is indeterminate: ${JSON.stringify(messageOf(error))}`, advice);
    });
  }

  /** Never throws: the caller gets the handler's response even if Semel has gone down meanwhile. */
  async #end(report: () => Promise<unknown>): Promise<void> {
    this.#ended = true;
    clearTimeout(this.#abandon);
    if (!this.claim.decided) await report().catch((error) => this.#warn(`was not recorded: ${messageOf(error)}`));
  }

  #warn(what: string, advice = LIST_HINT): void {
    const { record, fence } = this.claim;
    this.logger.warn(`semel: ${record.operation} (fence ${fence}) ${what}. ${advice}`);
  }
}
