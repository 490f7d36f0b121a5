import type { Windows } from '../attempt/run.js';
import { checkRange } from '../values/limits.js';
import type { RecoveryOptions } from '../values/recovery.js';
import { headerName, parseOptions, refuse, requireStatements } from './contract/options.js';
import type { Settings } from './contract/settings.js';

type Principal = string | number | bigint | null | undefined;
type KeySource = { json: string } | { form: string } | { query: string } | { header: string };

/** `Context` is the framework's request object. docs/reference/http-contract.md has the rules behind each option. */
export interface MiddlewareOptions<Context> extends Windows, RecoveryOptions {
  /**
   * Returns the authenticated user, who then has keys of their own. A guest's response is replayed only to a
   * request with the same credentials. `shared` or a fixed name replays it to anybody who knows the key.
   * Every route needs this, `credentialHeaders` or a `preset`. `anonymous` is the same as none.
   */
  principal?: 'shared' | 'anonymous' | { fixed: string } | ((context: Context) => Principal | Promise<Principal>);
  /** `false` stores the principal readably instead of its SHA-256. */
  hashPrincipal?: boolean;
  /** Defaults to the client's tenant. */
  tenant?: string | ((context: Context) => string | undefined);
  /** Defaults to the method and the folded path. */
  operation?: string | ((context: Context) => string | undefined);
  /** Earlier names of the operation, whose keys must not run again. */
  formerly?: readonly string[];
  /** Whether the record names of release 0.2.0 are looked up (the default) or ignored. */
  upgrade?: 'read' | 'done';
  /** A webhook sender, such as `stripe-webhook`, or `webhook` with `keyFrom`. It needs `release` beside it. */
  preset?: string;
  /** Headers that tell a webhook's subscribers apart. Defaults to the preset's. */
  subscriberHeaders?: readonly string[];
  /** Rejects requests without a key. */
  required?: boolean;
  /** Defaults to POST and PATCH. Unless it is set, a key header also counts in all but GET, HEAD, OPTIONS, QUERY and TRACE. */
  methods?: readonly string[];
  /** Defaults to `Idempotency-Key`. */
  header?: string;
  /** Use instead of `header` to accept the key in any one of these. */
  keyHeaders?: readonly string[];
  /** The field that holds the key, such as `{ json: '/id' }`, or several that together make it. */
  keyFrom?: KeySource | readonly KeySource[];
  /** For this long, the same request from the same caller is a retry, whatever its key. */
  duplicateWindowSeconds?: number;
  /** `none` compares only the credentials of a retry. */
  fingerprint?: 'request' | 'none';
  /** Request headers that must be the same in a retry. */
  fingerprintHeaders?: readonly string[];
  /** JSON pointers to parts of the body that may differ in a retry. */
  ignore?: readonly string[];
  /** Every header that identifies the caller, such as `Authorization` or `Cookie`. The well-known ones always count. */
  credentialHeaders?: readonly string[];
  /** Cookies that do not identify the caller. A name may end in `*`. */
  ignoreCookies?: readonly string[];
  /** Request headers that `keepRequest` stores besides Content-Type and Content-Encoding. Credentials are rejected. */
  keepHeaders?: readonly string[];
  /** Lets `keepRequest` also store requests that have no principal. */
  keepAnonymous?: boolean;
  /** Response headers to replay besides the standard ones. */
  recordHeaders?: readonly string[];
  /**
   * Statuses that always come before any effect, and so free the key, such as the 429 of your rate limiter. A webhook lists
   * those of its signature check, body parser and router. Any other route without a `principal` function lists 401: here
   * if only its login sends that, and otherwise in `inFlightStatuses`.
   */
  release?: readonly number[];
  /** Further statuses that are recorded and replayed. */
  recordStatuses?: readonly number[];
  /** Further statuses after which the handler may still be running. */
  inFlightStatuses?: readonly number[];
  /** The status for a retry after the replay window. Defaults to 410. */
  expiredStatus?: number;
  /** How long a retry waits for the first request if it sends no `Prefer: wait`. Defaults to 0. */
  waitMs?: number;
  /** Caps `Prefer: wait`. Defaults to 30 seconds. */
  maxWaitMs?: number;
  /** The format of Semel's own errors. Defaults to `problem` (RFC 9457). */
  errors?: 'problem' | 'stripe';
  /** The start of an error's `type` URL. */
  problemBase?: string;
  /** The largest body of a request with a key, also after decompression. Defaults to 16 MiB. */
  maxBodyBytes?: number;
  /** The memory for all bodies above 256 KiB in this process. Further ones get a 503. Defaults to 64 MiB. */
  maxBufferedBytes?: number;
  /** A larger response is sent but not replayed. Defaults to 1 MiB. */
  maxResponseBytes?: number;
  /**
   * How long to try Semel before answering 503. Defaults to 5 seconds. If Semel grants the claim, goes down
   * before it answers, and stays down past the lease, the key can become indeterminate although the route did not run.
   */
  storeTimeoutMs?: number;
  /** How long a handler may go on after its connection closed before the key is indeterminate. Defaults to 5 minutes. */
  abandonAfterMs?: number;
}

/** With a fixed `operation`, all options but `principal` and `tenant` fit every framework. */
export interface StaticOptions<Context> extends MiddlewareOptions<Context> {
  operation?: string;
}

export interface GuardSettings extends Settings {
  storeTimeoutMs: number | undefined;
  abandonAfterMs: number;
}

const ABANDON_AFTER_MS = 300_000;

export function toSettings(options: MiddlewareOptions<never>): GuardSettings {
  const { header, storeTimeoutMs, abandonAfterMs = ABANDON_AFTER_MS, ...shared } = options;
  checkRange({ storeTimeoutMs, abandonAfterMs });
  if (header != null) {
    if (shared.keyHeaders) refuse('header', 'cannot be set with keyHeaders. List it there.');
    shared.keyHeaders = [headerName(header, 'header')];
  }
  const settings = parseOptions(shared);
  requireStatements(settings);
  return { ...settings, storeTimeoutMs, abandonAfterMs };
}

/** A route that turns a setting off does not inherit the options that belong to it. */
export function routeOptions<Context>(
  options: MiddlewareOptions<Context>,
  overrides: MiddlewareOptions<Context>,
): MiddlewareOptions<Context> {
  const inherited = { ...options };
  if (overrides.onFailure && overrides.onFailure !== 'resend') inherited.resendForSeconds = undefined;
  // What other routes send before any effect says nothing about a webhook.
  if (overrides.preset) inherited.release = undefined;
  if (overrides.keepRequest === false) inherited.keepHeaders = inherited.keepAnonymous = undefined;
  if (overrides.header || overrides.keyHeaders) inherited.header = inherited.keyHeaders = undefined;
  if (overrides.principal && overrides.principal !== 'anonymous' && typeof overrides.principal !== 'function') {
    inherited.credentialHeaders = inherited.ignoreCookies = undefined;
  }
  if ((overrides.fingerprint ?? (overrides.preset && 'none')) === 'none') {
    inherited.fingerprintHeaders = inherited.ignore = inherited.duplicateWindowSeconds = undefined;
  }
  return { ...inherited, ...overrides };
}
