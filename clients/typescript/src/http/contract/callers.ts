// Fingerprint scheme 3. It keeps a user's accounts apart, and a login that has expired from running a request again.

import * as rules from '../../values/rules.js';
import type { FormerIdentity } from '../../values/wire.js';
import { accountHeaders, credentials } from './credentials.js';
import type { Identity, Resolved } from './identity.js';
import { type ByteString, type HttpRequest, lowerAscii, toBuffer } from './message.js';
import { digest, fields, headerFields, values } from './scheme2.js';
import type { Settings } from './settings.js';

const fromHex = (hex: string): ByteString => Buffer.from(hex, 'hex').toString('latin1');
const toHex = (bytes: ByteString): string => toBuffer(bytes).toString('hex');

/** Adds scheme 3 where the principal depends on the request. */
export function bind(settings: Settings, request: HttpRequest, { principal }: Resolved, identity: Identity): Identity {
  if (typeof settings.principal !== 'function') return identity;
  const isPlaceholder = rules.CALLER_PLACEHOLDERS.includes(lowerAscii(principal ?? ''));
  let caller = values('guest');
  if (isPlaceholder) caller = values('placeholder') + fields(credentials(settings, request));
  else if (principal) caller = values('user') + headerFields(request.headers, accountHeaders(settings, request));

  // Records and instances of earlier releases know only scheme 2.
  const older = [identity.fingerprint];
  const { tenant: _tenant, ...name } = identity.record;
  const names: FormerIdentity[] = [{ ...name, keep_fingerprints: true, optional: true }, ...identity.formerly];
  const formerly = names.map((one) => (one.fingerprints?.length ? one : { ...one, fingerprints: older }));
  // The caller reserves its own side and looks only at the other, so a user meets a guest but never a user.
  const suffix = toHex(digest('g', values(name.key, fromHex(identity.fingerprintWith([]).digest))));
  for (const prefix of [rules.CALLER_GUEST_KEY_PREFIX, rules.CALLER_USER_KEY_PREFIX]) {
    const flags = (prefix === rules.CALLER_GUEST_KEY_PREFIX) === !principal ? { shared: true } : { reserve: false };
    formerly.push({ operation: name.operation, key: prefix + suffix, optional: true, ...flags });
  }
  const bound = toHex(digest('c', values(fromHex(identity.fingerprint.digest)), caller));
  return { ...identity, formerly, bound: { scheme: 3, digest: bound } };
}
