// Fingerprint scheme 3. It keeps a user's accounts apart, and a login that has expired from running a request again.

import * as rules from '../../values/rules.js';
import type { FormerIdentity, WireFingerprint } from '../../values/wire.js';
import { accountHeaders, credentials } from './credentials.js';
import { bindsCredentials, contentKey, type Identity, type Resolved } from './identity.js';
import { type ByteString, type HttpRequest, lowerAscii, toBuffer } from './message.js';
import { digest, fields, headerFields, values } from './scheme2.js';
import type { Settings } from './settings.js';

const fromHex = (hex: string): ByteString => Buffer.from(hex, 'hex').toString('latin1');
const toHex = (bytes: ByteString): string => toBuffer(bytes).toString('hex');

function isPlaceholder(principal: Resolved['principal']): boolean {
  return rules.CALLER_PLACEHOLDERS.includes(lowerAscii(principal ?? ''));
}

/** Whether the route's principal function has found no user. */
export function isGuest(settings: Settings, { principal }: Resolved): boolean {
  return typeof settings.principal === 'function' && (!principal || isPlaceholder(principal));
}

/** Adds the key's name without a principal, last, and scheme 3 where the principal depends on the request. */
export function bind(settings: Settings, request: HttpRequest, resolved: Resolved, identity: Identity): Identity {
  const { principal } = resolved;
  const { tenant: _tenant, ...name } = identity.record;
  // The route may have had no principal, and a retry whose login has expired has none. A record under that name may be
  // another caller's, so no older fingerprint is listed for it: the key conflicts, and neither runs nor replays.
  const unknown = principal ? [{ operation: name.operation, key: name.key, shared: true, optional: true }] : [];
  const last = [...withLogins(settings, request, resolved, identity), ...unknown];
  if (typeof settings.principal !== 'function') return { ...identity, formerly: [...identity.formerly, ...last] };

  // Records and instances of earlier releases know only scheme 2.
  const older = [identity.fingerprint];
  const names: FormerIdentity[] = [{ ...name, keep_fingerprints: true, optional: true }, ...identity.formerly];
  const formerly = names.map((one) => (one.fingerprints?.length ? one : { ...one, fingerprints: older }));
  if (!principal) {
    // Releases up to 0.6.0 let a guest and a user meet under these two names, where each reserves its own.
    const suffix = toHex(digest('g', values(name.key, fromHex(identity.fingerprintWith([]).digest))));
    formerly.push(
      { operation: name.operation, key: rules.CALLER_GUEST_KEY_PREFIX + suffix, optional: true, shared: true },
      { operation: name.operation, key: rules.CALLER_USER_KEY_PREFIX + suffix, optional: true, reserve: false },
    );
  }
  const bound = scheme3(settings, request, resolved, identity.fingerprint);
  return { ...identity, formerly: [...formerly, ...last], bound };
}

/** Looks for the records of releases up to 0.6.0, where a listed login header counted for users and webhooks too. */
function withLogins(settings: Settings, request: HttpRequest, resolved: Resolved, id: Identity): FormerIdentity[] {
  const isSentLogin = (name: string) => rules.LOGIN_HEADER_NAMES.includes(name) && request.headers.byName.has(name);
  if (!(resolved.principal || settings.preset) || !settings.credentialHeaders.some(isSentLogin)) return [];
  const old = { ...settings, countsLogins: true };
  const fingerprint = id.fingerprintWith(bindsCredentials(old, resolved) ? credentials(old, request) : []);
  const fingerprints = [fingerprint];
  if (typeof settings.principal === 'function') fingerprints.push(scheme3(old, request, resolved, fingerprint));
  const { tenant: _tenant, ...name } = id.record;
  const content = id.formerly.find((one) => one.window_s);
  const names = content ? [name, { ...content, key: contentKey(old, request, resolved, fingerprint) }] : [name];
  return names.map((one) => ({ ...one, fingerprints, reserve: false, optional: true }));
}

function scheme3(
  settings: Settings,
  request: HttpRequest,
  { principal }: Resolved,
  of: WireFingerprint,
): WireFingerprint {
  let caller = values('guest');
  if (isPlaceholder(principal)) caller = values('placeholder') + fields(credentials(settings, request));
  else if (principal) caller = values('user') + headerFields(request.headers, accountHeaders(settings, request));
  return { scheme: 3, digest: toHex(digest('c', values(fromHex(of.digest)), caller)) };
}
