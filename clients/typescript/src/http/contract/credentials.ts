// What keeps callers apart where a request has no principal.

import * as rules from '../../values/rules.js';
import { type Field, formFields, sortedByName } from './forms.js';
import { cut, encodeUtf8, type HttpRequest, trim, WHITE_SPACE } from './message.js';
import { isCredential, isRotating, isScheme2Credential } from './names.js';
import { type Settings, uncounted } from './settings.js';

/** Which headers and cookies count, besides those that the options name. */
type Choice = Record<'header' | 'cookie', (name: string, settings: Settings) => boolean>;

/** The entries that scheme 2 hashes. */
export function credentials(
  settings: Settings,
  request: HttpRequest,
  { header, cookie }: Choice = { header: isCallersHeader, cookie: cookieCounts },
): Field[] {
  const found = request.peer.map(([name, value]): Field => [name, encodeUtf8(value)]);
  for (const [name, lines] of request.headers.byName) {
    if (headerCounts(settings, name, header)) for (const line of lines) found.push([`header:${name}`, line]);
  }
  for (const spaced of request.headers.lines('cookie').join(';').split(';')) {
    const pair = trim(spaced, WHITE_SPACE);
    const [name, value = ''] = cut(pair, '=');
    if (pair && cookie(name, settings)) found.push([`cookie:${name}`, value]);
  }
  // Otherwise the whole query is in the fingerprint already.
  if (settings.fingerprint === 'none') {
    for (const [name, value = ''] of formFields(request.query)) {
      if (isScheme2Credential(name)) found.push([`query:${name}`, value]);
    }
  }
  return sortedByName(found);
}

/** The headers that name an account and don't rotate. Equal requests for two accounts are no duplicates. */
export function accountHeaders(settings: Settings, request: HttpRequest): string[] {
  return [...request.headers.byName.keys()].filter(
    (name) =>
      countsForAll(settings, name) ||
      (isScheme2Credential(name) && !isRotating(name) && headerCounts(settings, name, isCallersHeader)),
  );
}

/** A listed header may name an account, so it counts for every caller. A login header is renewed, so it doesn't. */
function countsForAll({ credentialHeaders, countsLogins }: Settings, name: string): boolean {
  return credentialHeaders.includes(name) && (countsLogins || !rules.LOGIN_HEADER_NAMES.includes(name));
}

function headerCounts(settings: Settings, name: string, counts: Choice['header']): boolean {
  if (name === 'cookie') return false;
  if (settings.credentialHeaders.includes(name) && (!settings.preset || countsForAll(settings, name))) return true;
  if (settings.keyHeaders.includes(name) || uncounted(settings, 'header').includes(name)) return false;
  return counts(name, settings);
}

function isCallersHeader(name: string, settings: Settings): boolean {
  // What a proxy in front adds, such as Semel-Downstream-Key, identifies nobody.
  if (name.replaceAll('_', '-').startsWith(rules.HEADER_OWN_PREFIX)) return false;
  return isCredential(name) && !(settings.preset && isRotating(name));
}

function cookieCounts(name: string, { preset, ignoreCookies }: Settings): boolean {
  return (
    !preset && !ignoreCookies.some((one) => (one.endsWith('*') ? name.startsWith(one.slice(0, -1)) : name === one))
  );
}
