import { randomUUID } from 'node:crypto';
import { Claim } from '../attempt/claim.js';
import type { Client } from '../attempt/run.js';
import { withoutTokens } from '../stored/form-tokens.js';
import { DEFERRED, identifyWithFormer, withFormerCaller, withoutDeferred } from '../stored/former-requests.js';
import { storedFingerprints, storedNames } from '../stored/scheme1-requests.js';
import { errorCode } from '../transport/telemetry.js';
import type { Call } from '../transport/transport.js';
import { ConfigurationError, ExpiredError, hasCode, InvalidInputError, SemelError } from '../values/errors.js';
import { VALUE_HEADER } from '../values/outcome.js';
import * as rules from '../values/rules.js';
import type { ClaimCommand, NoGrant, RecordId, StoredRecord, WireFingerprint } from '../values/wire.js';
import { type ConsumedBody, rebuildBody } from './consumed-body.js';
import { type Answer, refusal, respond } from './contract/answers.js';
import { bind, isGuest } from './contract/callers.js';
import { keptRequest, labels, waitMs, within } from './contract/claims.js';
import { type Body, decodeBody } from './contract/encoding.js';
import { firstSent } from './contract/first-sent.js';
import { type Identity, nameText, type Resolved } from './contract/identity.js';
import { findKey, needsBody, takesHeader } from './contract/keys.js';
import type { HttpRequest, HttpResponse } from './contract/message.js';
import { refuse, requireStatements } from './contract/options.js';
import { foldPath } from './contract/paths.js';
import { Problem, unlessProblem } from './contract/problems.js';
import { nextKey, redirectTarget, relation } from './contract/redirects.js';
import { type GuardSettings, type MiddlewareOptions, toSettings } from './options.js';
import { Recorder } from './recorder.js';
import { type Head, peerCredentials, toRequest } from './request.js';

/** The bytes as they were sent, what a parser has left of them, or why they were not read. */
export type ReadBody = Buffer | ConsumedBody | Problem;

/** `isValue`: it replays a value, such as a resolver's, which has not been through the route's serializer. */
type Reply = HttpResponse & { isValue?: boolean };

/** The second is sent if the first is a conflict. */
type Commands = [ClaimCommand, ClaimCommand?];
/** The claim of a request as if it had been sent to this path with this key. */
type CommandAt = (path: string, key: string) => Commands;
/** The identities of a request's commands, with the fingerprints of release 0.2.0 that those lack. */
type InFull = () => [Identity, Identity?];

interface Claiming {
  request: HttpRequest;
  resolved: Resolved;
  key: string;
  command: Commands;
  inFull: InFull | undefined;
  commandAt: CommandAt;
}

const NO_USER =
  "the framework has found no user for this request, so it could get another caller's response. Add " +
  "credentialHeaders: ['Authorization'], with every header that identifies a guest. Or add principal: ({ user }) => " +
  'user?.sub ?? user?.userId ?? user?.id, which keeps the keys of users. With another id, their retries run again.';

/** Decides whether a request runs, is replayed or is rejected. Each framework's middleware is an adapter around it. */
export class Guard<Context> {
  readonly settings: GuardSettings;
  readonly #semel: Client;
  readonly #options: MiddlewareOptions<Context>;
  readonly #addsPrincipal: boolean;
  readonly #needsUser: boolean;

  /**
   * `addsPrincipal`: the route may have been behind middleware that ran before authentication, and knew no user.
   * `hasDefaultPrincipal`: the adapter has chosen `principal`, so nobody has said what tells guests apart.
   */
  constructor(
    semel: Client,
    options: MiddlewareOptions<Context>,
    { addsPrincipal = false, hasDefaultPrincipal = false } = {},
  ) {
    if (!semel?.records) throw new ConfigurationError('Pass a client first: idempotency(new Semel(), options).');
    this.settings = toSettings(options);
    this.#addsPrincipal = addsPrincipal && this.settings.upgrade !== 'done' && typeof options.principal === 'function';
    this.#needsUser = hasDefaultPrincipal && this.settings.credentialHeaders.length === 0 && !this.settings.preset;
    // With `credentialHeaders`, the framework may know none of the users, who would then all be guests.
    if (hasDefaultPrincipal && !this.#needsUser) requireStatements({ ...this.settings, principal: undefined });
    this.#semel = semel;
    this.#options = options;
  }

  /** False if the request passes unprotected, whatever its body. */
  applies(method: string, head: () => Head): boolean {
    if (!takesHeader(this.settings, method)) return false;
    const request = toRequest(head());
    return needsBody(this.settings, request) || !unlessProblem(() => findKey(this.settings, request) === undefined);
  }

  /** Returns a recorder if the handler is to run under a claim, undefined if without one, else the response to send. */
  async admit(context: Context, head: Head, read: ReadBody): Promise<Recorder | Reply | undefined> {
    const { settings } = this;
    const request = { ...toRequest(head), peer: peerCredentials(head) };
    try {
      const keyInHead = needsBody(settings, request) ? undefined : findKey(settings, request);
      if (read instanceof Problem) throw read;
      const body = Buffer.isBuffer(read)
        ? decodeBody(request.headers, read, settings.maxBodyBytes)
        : rebuildBody(settings, request, read);
      const key = keyInHead ?? findKey(settings, request, body);
      if (key === undefined) return undefined;
      const resolved = await this.#resolve(context);
      if (this.#needsUser && !resolved.principal) refuse('principal', NO_USER);
      const bodies = { raw: body.raw, consumed: Buffer.isBuffer(read) ? undefined : (read.scheme1 ?? read.content) };
      const identities = (stored: (caller: Resolved) => WireFingerprint[]) =>
        withoutTokens(request.headers, body, (counted) => {
          const identifyAs = (caller: Resolved): Identity =>
            identifyWithFormer(settings, request, counted, key, caller, () =>
              storedNames(this.#options, head, key, caller, stored(caller)),
            );
          const own = bind(settings, request, resolved, identifyAs(resolved));
          if (!this.#addsPrincipal || !resolved.principal) return own;
          const guest = { ...resolved, principal: undefined };
          const outer = identifyAs(guest);
          return withFormerCaller(own, { ...outer, bound: bind(settings, request, guest, outer).bound });
        });
      const identity = identities(() => DEFERRED);
      const inFull =
        settings.upgrade === 'done'
          ? undefined
          : () => identities((caller) => storedFingerprints(this.#options, head, bodies, caller));
      const commandAt: CommandAt = (path, otherKey) => {
        const moved = { ...request, path };
        const found = withoutTokens(moved.headers, body, (counted) =>
          bind(settings, moved, resolved, identifyWithFormer(settings, moved, counted, otherKey, resolved)),
        );
        return this.#commands(moved, resolved, body, found);
      };
      const command = this.#commands(request, resolved, body, identity);
      return await this.#claim(request, resolved, (call) =>
        this.#acquireOrFollow({ request, resolved, key, command, inFull, commandAt }, call),
      );
    } catch (error) {
      const emit = this.#semel.transport.telemetry.start('run', 'run', request.method);
      emit(error instanceof Problem ? error.text.code : errorCode(error));
      if (error instanceof Problem) return refusal(settings, request, error);
      if (!(error instanceof InvalidInputError)) throw error;
      return respond(settings, request, {}, { kind: 'invalid_argument', reason: error.message });
    }
  }

  async #resolve(context: Context): Promise<Resolved> {
    const resolved: Resolved = {};
    for (const option of ['principal', 'tenant', 'operation'] as const) {
      const setting = this.settings[option];
      const value = typeof setting === 'function' ? await setting(context) : setting;
      resolved[option] = nameText(value, `${option} must return`);
    }
    return resolved;
  }

  #commands(request: HttpRequest, resolved: Resolved, body: Body, [first, second]: [Identity, Identity?]): Commands {
    return [this.#command(request, resolved, body, first), second && this.#command(request, resolved, body, second)];
  }

  #command(request: HttpRequest, resolved: Resolved, body: Body, identity: Identity): ClaimCommand {
    const { settings } = this;
    return {
      // An empty tenant selects the token's and not the client's, as in every other call.
      record: resolved.tenant === '' ? identity.record : this.#semel.records.identify(identity.record),
      fingerprints: [identity.bound ?? identity.fingerprint],
      formerly: withoutDeferred(identity.formerly),
      within: within(request),
      first_sent_at: firstSent(request),
      never_retake: true,
      hashed_principal: (settings.hashPrincipal && Boolean(identity.record.principal)) || undefined,
      attempt_id: randomUUID(),
      staged: false,
      labels: labels(request),
      kept_request: keptRequest(settings, request, body.raw, resolved),
      lease_ms: settings.leaseMs,
      replay_s: settings.replaySeconds,
      evidence_s: settings.evidenceSeconds,
      on_failure: settings.onFailure,
      resend_for_s: settings.resendForSeconds,
      service: settings.service ?? this.#semel.defaultService,
    };
  }

  /** Claims the key. After a conflict, looks whether the client has only followed a redirect. */
  async #acquireOrFollow(
    { request, resolved, key, command, inFull, commandAt }: Claiming,
    call: Call,
  ): Promise<Claim | NoGrant> {
    const acquire = (commands: Commands) => this.#acquire(commands, call);
    let found = await this.#acquire(command, call, inFull);
    for (let hop = 0, current = key; hop < rules.LIMIT_REDIRECTS && isConflict(found); hop++) {
      const record = await this.#get({ ...command[0].record, key: current }, call);
      const first = record?.labels?.path;
      const kind = first && relation(request, first);
      if (!first || !kind) break;
      if (kind === 'slashes') return acquire(commandAt(first, current));
      if (!resolved.operation || record.state !== 'completed') break;
      const earlier = await acquire(commandAt(first, current));
      if (earlier instanceof Claim) return earlier;
      const target = redirectTarget(toAnswer(earlier).outcome, first);
      if (!target) break;
      current = nextKey(current);
      if (target === foldPath(request.path)) found = await acquire(commandAt(request.path, current));
    }
    return found;
  }

  async #acquire([first, second]: Commands, call: Call, inFull?: InFull): Promise<Claim | NoGrant> {
    let full: ReturnType<InFull> | undefined;
    const send = async (command: ClaimCommand, at: number): Promise<Claim | NoGrant> => {
      const found = await this.#semel.acquire(command, call);
      // A cancellation answers `expired` for a record that doesn't match.
      if (!inFull || found instanceof Claim || !['conflict', 'expired'].includes(found.answer)) return found;
      full ??= inFull();
      return this.#semel.acquire({ ...command, formerly: full[at]?.formerly }, call);
    };
    const found = await send(first, 0);
    return second && isConflict(found) ? send(second, 1) : found;
  }

  /** The record without its outcome, if it exists and the token may read it. */
  #get(record: RecordId, call: Call): Promise<StoredRecord | undefined> {
    return this.#semel.transport
      .call<StoredRecord>('get', { record }, { ...call, waitMs: 0, forClaim: true })
      .catch((error) => {
        if (hasCode(error, 'not_found', 'forbidden')) return undefined;
        throw error;
      });
  }

  async #claim(
    request: HttpRequest,
    resolved: Resolved,
    acquire: (call: Call) => Promise<Claim | NoGrant>,
  ): Promise<Recorder | Reply> {
    const { settings } = this;
    const { logger, timeoutMs, telemetry } = this.#semel.transport;
    const emit = telemetry.start('run', 'run', resolved.operation || request.method);
    try {
      const found = await acquire({
        trace: { traceparent: request.headers.joined('traceparent'), tracestate: request.headers.joined('tracestate') },
        waitMs: waitMs(settings, request),
        timeoutMs: settings.storeTimeoutMs ?? Math.min(rules.DEFAULT_STORE_TIMEOUT_MS, timeoutMs),
      });
      if (found instanceof Claim)
        return new Recorder(found, request, settings, logger, emit, isGuest(settings, resolved));
      if (found.answer === 'completed') emit(found.not_stored ? 'not_stored' : 'replayed');
      else emit(found.answer);
      const answer = toAnswer(found);
      const response = respond(settings, request, resolved, answer);
      return answer.outcome?.headers?.[VALUE_HEADER] && response.status === 200
        ? { ...response, isValue: true }
        : response;
    } catch (error) {
      if (!(error instanceof SemelError)) throw error;
      emit(error.code);
      const reason = error instanceof ExpiredError ? error.reason : error.message;
      const answer = { kind: errorKind(error), reason, retryAfterMs: error.retryAfterMs };
      const response = respond(settings, request, resolved, answer);
      if (response.status >= 500) logger.warn(`semel: rejected a request with ${response.status}: ${error.message}`);
      return response;
    }
  }
}

function isConflict(found: Claim | NoGrant): boolean {
  return !(found instanceof Claim) && found.answer === 'conflict';
}

function toAnswer(found: NoGrant): Answer {
  const kind = found.answer;
  switch (kind) {
    case 'completed': {
      const { outcome, stale, completed_at } = found;
      return found.not_stored ? { kind } : { kind, outcome: { ...outcome, stale, completed_at } };
    }
    case 'in_progress':
      return { kind, retryAfterMs: found.retry_after_ms, ageMs: Date.now() - Date.parse(found.since) || 0 };
    case 'indeterminate':
      return { kind, retryAfterMs: found.retry_after_ms, reason: found.held, step: found.step?.operation };
    case 'expired':
      return { kind, reason: found.reason };
    default:
      return { kind };
  }
}

function errorKind(error: SemelError): string {
  return error instanceof ConfigurationError && error.cause instanceof SemelError ? 'setting_refused' : error.code;
}

/** The second middleware would find the first one's claim, and its own options would have no effect. */
export function mountedTwice(): ConfigurationError {
  return new ConfigurationError('idempotency() is mounted twice on this route. Mount it on the app or on the route.');
}
