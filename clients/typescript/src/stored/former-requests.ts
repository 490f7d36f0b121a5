// The names under which an earlier release, or middleware that knew no user, may have recorded a request.
import { credentials } from '../http/contract/credentials.js';
import type { Body } from '../http/contract/encoding.js';
import { bindsCredentials, type Identity, identify, type Resolved } from '../http/contract/identity.js';
import { KeyReader, keyLines } from '../http/contract/keys.js';
import type { HttpRequest } from '../http/contract/message.js';
import { isScheme2Credential } from '../http/contract/names.js';
import { unlessProblem } from '../http/contract/problems.js';
import { recipes, type Settings } from '../http/contract/settings.js';
import type { FormerIdentity, WireFingerprint } from '../values/wire.js';

/** The credentials that the proxy of release 0.2.0 hashed. */
const FORMER_CREDENTIALS = { header: isScheme2Credential, cookie: () => true };

/** Stands for fingerprints that are computed only after a conflict. It is not empty, so that no other takes their place. */
export const DEFERRED: WireFingerprint[] = [{ scheme: 1, digest: '' }];

export function withoutDeferred(formerly: FormerIdentity[]): FormerIdentity[] {
  return formerly.map((one) => (one.fingerprints === DEFERRED ? { ...one, fingerprints: undefined } : one));
}

/**
 * `identify`, with the names of release 0.2.0. They are looked up, and never reserved. `ofMiddleware` returns those of
 * its middleware: at most one for the operation and one for each of its former names.
 */
export function identifyWithFormer(
  settings: Settings,
  request: HttpRequest,
  body: Body,
  key: string,
  resolved: Resolved,
  ofMiddleware: () => FormerIdentity[] = () => [],
): Identity {
  const identity = identify(settings, request, body, key, resolved);
  if (settings.upgrade === 'done') return identity;
  const { record, fingerprint, fingerprintWith, formerly } = identity;
  const flags = { reserve: false, shared: true, optional: true };
  const oldKey = formerKey(settings, request, body, key);
  const binds = bindsCredentials(settings, resolved);
  const old = fingerprintWith(binds ? credentials(settings, request, FORMER_CREDENTIALS) : []);
  if (oldKey && (oldKey !== record.key || old.digest !== fingerprint.digest)) {
    const { operation, principal } = record;
    formerly.push({ operation, principal, key: oldKey, fingerprints: [old], ...flags });
  }
  for (const one of ofMiddleware()) formerly.push({ ...one, ...flags });
  return identity;
}

/** The key that the preset found in release 0.2.0. Undefined if that release made no record. */
function formerKey(settings: Settings, request: HttpRequest, body: Body, key: string): string | undefined {
  const former = recipes(settings.preset?.formerKeyFrom);
  if (former.length === 0 || settings.keyFrom.length > 0 || keyLines(settings, request).length > 0) return key;
  return unlessProblem(() => new KeyReader(settings, request, body).firstOf(former));
}

/**
 * Adds the names of the request without its principal. Several users have them, so only a record with their credentials
 * replays. They are reserved, because instances that still claim before authentication must find this record.
 */
export function withFormerCaller(own: Identity, { record, fingerprint, bound, formerly }: Identity): Identity {
  const names: FormerIdentity[] = [{ operation: record.operation, key: record.key }, ...formerly];
  const added = names.map((name) => ({
    fingerprints: bound ? [fingerprint, bound] : [fingerprint],
    keep_fingerprints: !name.fingerprints,
    ...name,
    shared: true,
    optional: true,
  }));
  // The first of them replaces the last name of `bind`, which has no fingerprints.
  return { ...own, formerly: [...own.formerly.slice(0, -1), ...added] };
}
