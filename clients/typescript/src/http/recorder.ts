import type { Claim } from '../attempt/claim.js';
import type { Logger } from '../transport/options.js';
import { isTemporary } from '../transport/reports.js';
import type { Emit } from '../transport/telemetry.js';
import { messageOf, provesNoEffect, UnrecordedError } from '../values/errors.js';
import * as rules from '../values/rules.js';
import { refusal } from './contract/answers.js';
import { proofOfRefusal } from './contract/claims.js';
import type { HeaderLines, HttpRequest, HttpResponse } from './contract/message.js';
import { mergeHeader, toOutcome } from './contract/outcomes.js';
import { Problem } from './contract/problems.js';
import { type Decision, decide, instructions, isFailure, type Verdict } from './contract/verdicts.js';
import type { GuardSettings } from './options.js';
import { RequestCommits } from './request-commits.js';

export const CUT_OFF = 'the response was cut off';
const NOT_COMMITTED = 'the handler answered with success, but its transaction was not seen to commit';
const LIST_HINT = 'It is held; find it with `semel list --needs-person`.';

/** The Fetch API also refuses a body with 205. */
export function allowsBody(status: number): boolean {
  return status !== 205 && !rules.STATUS_WITHOUT_BODY.includes(status);
}

/** Whether an error is the framework's way to choose a response. */
function isDeliberate(error: unknown): boolean {
  const { status, expose, getResponse, name, validation }: Record<string, unknown> = Object(error);
  return (
    typeof expose === 'boolean' || // http-errors, which Express's body parsers use
    typeof getResponse === 'function' || // Hono's HTTPException
    name === 'FastifyError' ||
    Array.isArray(validation) || // Fastify's schemas
    (error instanceof URIError && status === 400) // Express, for a malformed path parameter
  );
}

/** Providers' SDKs use the same names for their errors, so a name alone does not count. */
function isFromAuthentication(error: unknown): boolean {
  const fields: Record<string, unknown> = Object(error);
  return (
    (fields.name === 'UnauthorizedError' && 'inner' in fields) || // express-jwt
    (fields.name === 'AuthenticationError' && Object.keys(fields).join() === 'name,message,status') || // Passport
    String(Object(fields.headers)['WWW-Authenticate']).startsWith('Bearer realm="api"') // express-oauth2-jwt-bearer
  );
}

/** What to change, if a route fails with this response although nothing is wrong. */
function adviceFor(verdict: Verdict, status: number, headers: HeaderLines): string {
  if (headers.has(rules.HEADER_ERROR)) return `; ${rules.STATUS_RELAYED_ADVICE}`;
  return verdict === 'failed' && status >= 300 && status < 500 ? `; ${rules.STATUS_RELEASE_ADVICE}` : '';
}

/** Collects the response to a key's first request, and reports it to Semel. */
export class Recorder {
  /** Whether the application's own error handler responds, rather than the framework's default one. */
  errorHandled = false;
  /** If not, any error status may be that of an uncaught error, so it holds the key. */
  seesErrors = true;
  /** Whether the handler gave the whole body at once. Compression may still turn it into a stream. */
  bodyIsFixed = false;
  /** The size of a file that was piped into the response to its end. */
  wholeAtSize: number | undefined;
  readonly commits = new RequestCommits();
  #markEnded = (): void => {};
  /** Resolves when the attempt has been reported or given up. */
  readonly ended = new Promise<void>((resolve) => {
    this.#markEnded = resolve;
  });
  #responding = false;
  #cut = false;
  #returnedStatus: number | undefined;
  #chunks: Buffer[] | undefined = [];
  #size = 0;
  #ended = false;
  #timedOut = false;
  #raised = false;
  #foreignStatus = false;
  #noEffect: Error | undefined;
  #abandon: NodeJS.Timeout | undefined;

  constructor(
    readonly claim: Claim,
    private readonly request: HttpRequest,
    private readonly settings: GuardSettings,
    private readonly logger: Logger,
    private readonly emit: Emit,
    private readonly isGuest = false,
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
    if (this.#size > this.settings.maxResponseBytes) this.#chunks = undefined;
    this.#chunks?.push(Buffer.from(chunk));
  }

  /** The caller has gone. The handler may still finish, but its lease is not renewed for ever. */
  disconnected(): void {
    if (this.#ended) return;
    this.claim.detach();
    const abandon = () => this.abandon('the connection closed and the response never ended');
    this.#abandon ??= setTimeout(abandon, this.settings.abandonAfterMs).unref();
  }

  /** The framework has stopped waiting for the handler, so a response does not show that it has ended. */
  timedOut(): void {
    this.#timedOut = true;
  }

  /** The body may be incomplete, so it must not be replayed. */
  cutOff(): void {
    this.#cut = true;
  }

  /** The handler has succeeded with this status. A refusal by an outer layer comes too late to free the key. */
  returned(status: number): void {
    this.#returnedStatus ??= status;
  }

  /** The handler did not catch this error. Express reports it once for each router that it passes. */
  threw(error: unknown): void {
    if (error === this.#noEffect) return;
    if (this.#responding) this.cutOff();
    if (provesNoEffect(error)) this.#noEffect = error;
    else if (!isDeliberate(error) && !isFromAuthentication(error)) {
      const { status, statusCode }: Record<string, unknown> = Object(error);
      this.#raised = true;
      // The default error handlers copy the status of a provider's error, which nobody chose as the response.
      this.#foreignStatus ||= [status, statusCode].some((value) => Number(value) > 0);
    }
  }

  /** The headers to set on the handler's response. Those without a value are removed. */
  headerChanges(status: number, headers: HeaderLines): [name: string, value?: string][] {
    this.#responding = true;
    const changes: [string, string?][] = headers.has(rules.HEADER_REPLAYED) ? [[rules.HEADER_REPLAYED]] : [];
    const decision = this.#decide(status, headers);
    const added = instructions(this.request, headers, decision);
    if (headers.has(rules.HEADER_ERROR)) {
      // Another service's error says nothing about what the handler that relays it did.
      added[rules.HEADER_EFFECT] = 'unknown';
      added[rules.HEADER_ERROR] = [...headers.lines(rules.HEADER_ERROR), added[rules.HEADER_ERROR] ?? []]
        .flat()
        .join(', ');
    } else if (this.claim.nested) Object.assign(added, this.#forProxy(status, headers, decision));
    for (const [name, value] of Object.entries(added))
      changes.push([name, mergeHeader(name, value, headers.joined(name))]);
    return changes;
  }

  /** The proxy sees only the response, so tell it what the status does not show. */
  #forProxy(status: number, headers: HeaderLines, { verdict }: Decision): Record<string, string> {
    const { onFailure, recovering } = this.claim;
    const seen = decide(this.settings, this.request, status, headers, { onFailure, recovering, isGuest: this.isGuest });
    // The proxy's `release` may list this status, which here can have followed an effect.
    const mayBeListed =
      verdict === 'failed' && status < 500 && (this.#raised || this.#replacesSuccess(status) || !this.seesErrors);
    if (verdict === seen.verdict && !mayBeListed) return {};
    if (verdict === 'released') return { [rules.HEADER_ERROR]: 'unavailable', ...proofOfRefusal(this.request) };
    return { [rules.HEADER_ERROR]: 'outcome_indeterminate', [rules.HEADER_EFFECT]: 'unknown' };
  }

  /** `headers` has the bytes that the caller gets. Returns the error to send instead, if the response could not be recorded. */
  async finish(status: number, headers: HeaderLines): Promise<HttpResponse | undefined> {
    const { verdict } = this.#decide(status, headers);
    const reason = `${this.#raised ? 'an uncaught error was answered with' : 'the handler answered'} ${status}`;
    if (isFailure(verdict)) return this.abandon(reason + adviceFor(verdict, status, headers), verdict === 'failed');
    if (verdict === 'released') return this.#end(() => this.claim.release(this.#noEffect?.message ?? reason));
    if (this.#cut) return this.abandon(CUT_OFF);
    if (status < 400 && !this.commits.isEmpty && !(await this.commits.allCommitted())) {
      await this.abandon(NOT_COMMITTED);
      return this.#problem({ ...rules.PROBLEM_NOT_RECORDED, detail: NOT_COMMITTED });
    }
    // If this response is never recorded, a retry runs the route again, and gets its result from the receipt.
    const mayRunAgain = (this.claim.onFailure ?? 'hold') !== 'hold';
    if (status < 400 && mayRunAgain && this.commits.hasReceipt) this.claim.relyOnReceipt();
    const body = this.#chunks && Buffer.concat(this.#chunks);
    return this.#end(() => this.claim.complete(toOutcome(this.settings, this.request, status, headers, body)));
  }

  /** The contract's decision, corrected by what only the middleware sees. */
  #decide(status: number, headers: HeaderLines): Decision {
    const { onFailure, recovering, gaveUp, nested } = this.claim;
    const attempt = { onFailure, recovering, raised: this.#raised, isGuest: this.isGuest, isNested: nested };
    const decision = decide(this.settings, this.request, status, headers, attempt);
    let { verdict } = decision;
    if (verdict === 'completed' && this.#foreignStatus) verdict = 'failed';
    if (verdict === 'released' && this.#foreignStatus && !this.errorHandled) verdict = 'failed';
    // A 403 also tells the caller, and perhaps a proxy, that the handler has not run.
    const isRefusal =
      verdict === 'released' ||
      (verdict === 'completed' && status === 403 && !this.settings.recordStatuses.includes(status));
    if (isRefusal && (this.#replacesSuccess(status) || this.#timedOut)) verdict = 'failed';
    if (!this.seesErrors && status >= 400 && !isFailure(verdict)) verdict = 'failed';
    if (this.#noEffect && !this.#raised) verdict = 'released';
    if (verdict !== 'completed' && (this.#timedOut || gaveUp === 'suspended')) verdict = 'in_flight';
    if (gaveUp === 'released') verdict = 'released';
    return { ...decision, verdict };
  }

  #replacesSuccess(status: number): boolean {
    return status !== (this.#returnedStatus ?? status);
  }

  #problem(text: rules.ProblemText): HttpResponse {
    return refusal(this.settings, this.request, new Problem(text));
  }

  /** Ends the attempt with an error that no response follows. */
  async fail(error: unknown): Promise<void> {
    await this.#end(() => this.claim.fail(error, { ended: false }), messageOf(error));
  }

  /** Makes the key indeterminate. A handler that finishes later still completes it. */
  async abandon(reason: string, ended = false): Promise<HttpResponse | undefined> {
    return !this.#ended || ended ? this.#end(() => this.claim.failBecause(reason, ended), reason) : undefined;
  }

  /** Never throws. A report that fails is queued or logged by the client. */
  async #end(report: () => Promise<unknown>, failure?: string): Promise<HttpResponse | undefined> {
    const { claim } = this;
    const isFirst = !this.#ended;
    this.#ended = true;
    this.commits.close();
    clearTimeout(this.#abandon);
    const error: unknown = claim.decided ? undefined : await report().catch((error) => error);
    this.#markEnded();
    if (error instanceof UnrecordedError) {
      if (isFirst) this.emit('unrecorded');
      const text = isTemporary(error.cause) ? rules.PROBLEM_NOT_RECORDED_YET : rules.PROBLEM_NOT_RECORDED;
      return this.#problem(text);
    }
    if (isFirst) this.emit(claim.gaveUp ? { released: 'no_effect', suspended: 'failed' }[claim.gaveUp] : 'ran');
    if (!claim.decided && !claim.nested) {
      const retry = 'A retry may run it again.';
      const advice = (claim.onFailure ?? 'hold') === 'hold' ? LIST_HINT : retry;
      this.logger.warn(
        `semel: ${claim.record.operation} (fence ${claim.fence}) has an unknown outcome: ${JSON.stringify(failure)}. ${advice}`,
      );
    }
    return undefined;
  }
}

/** Whether a header of a handler's response also belongs on the response that replaces it. */
export function isCorsHeader(name: string): boolean {
  return name === 'vary' || name.startsWith('access-control-');
}
