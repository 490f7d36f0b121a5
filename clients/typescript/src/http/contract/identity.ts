// A record's name and fingerprint, and the other names under which the same request may have run.
import { ConfigurationError } from '../../values/errors.js';
import { isName } from '../../values/limits.js';
import * as rules from '../../values/rules.js';
import type { FormerIdentity, RecordId, RecordName, WireFingerprint } from '../../values/wire.js';
import { accountHeaders, credentials } from './credentials.js';
import type { Body } from './encoding.js';
import type { Field } from './forms.js';
import { coversMethod } from './keys.js';
import { type ByteString, cut, encodeUtf8, type HttpRequest, sha256Hex, toBuffer } from './message.js';
import { TENANT } from './options.js';
import { foldPath } from './paths.js';
import { Problem } from './problems.js';
import { digest, fingerprinter, headerFields } from './scheme2.js';
import type { Settings } from './settings.js';
import { scopedKey } from './subscriber.js';

const ROUTE = /^[A-Z]+ \//;
const TEMPLATE = /[{<[*]|\/:/;

/** The values of these three options for one request. An empty one counts as absent. */
export interface Resolved {
  operation?: string;
  tenant?: string;
  principal?: string;
}

export interface Identity {
  record: RecordId;
  fingerprint: WireFingerprint;
  formerly: FormerIdentity[];
  /** The fingerprint with other credentials. */
  fingerprintWith(credentials: readonly Field[]): WireFingerprint;
  /** What the claim compares in place of `fingerprint`, if anything. */
  bound?: WireFingerprint;
}

export function bindsCredentials(settings: Settings, resolved: Resolved): boolean {
  return typeof settings.principal !== 'string' && !resolved.principal;
}

export function operationName(request: HttpRequest, explicit: string | undefined): string {
  return explicit ? explicitOperation(explicit) : defaultOperation(request.method, request.path);
}

export function explicitOperation(name: string): string {
  return fitOperation('', encodeUtf8(name));
}

/** A principal, tenant or operation as text. `subject` starts the error's message. */
export function nameText(value: unknown, subject: string): string | undefined {
  if (value == null) return undefined;
  // As a string, every user object would be the same "[object Object]".
  if (typeof value !== 'string' && typeof value !== 'bigint' && !Number.isFinite(value)) {
    throw new ConfigurationError(`${subject} a string or a number.`);
  }
  return String(value);
}

export function isRoute(name: string): boolean {
  return ROUTE.test(name);
}

export function isTemplate(name: string): boolean {
  return isRoute(name) && TEMPLATE.test(name);
}

/** An operation as it is written and, for a method and a path, as middleware stores it. */
export function spellings(name: string): string[] {
  const [method, path = ''] = cut(name, ' ');
  return isRoute(name) ? [...new Set([name, defaultOperation(method, path)])] : [name];
}

function defaultOperation(method: string, path: ByteString): string {
  return fitOperation(`${method.toUpperCase()} `, foldPath(path));
}

function fitOperation(prefix: string, text: ByteString): string {
  if (isName(prefix + text, rules.NAME_OPERATION_BYTES_MAX)) return prefix + text;
  const shown = text.slice(0, rules.NAME_OPERATION_SHOWN_BYTES).replace(/[^ -~]/g, '?');
  return `${prefix}${shown}~${sha256Hex(text).slice(0, rules.NAME_OPERATION_DIGEST_DIGITS)}`;
}

/** Throws `Problem`. */
export function identify(
  settings: Settings,
  request: HttpRequest,
  body: Body,
  key: string,
  resolved: Resolved,
): Identity {
  const { tenant, principal } = resolved;
  if (tenant && !TENANT.test(tenant)) throw new Problem(rules.PROBLEM_TENANT_INVALID);
  const binds = bindsCredentials(settings, resolved);
  const fingerprintWith = fingerprinter(settings, request, body);
  const fingerprint = fingerprintWith(binds ? credentials(settings, request) : []);

  const canonical: RecordName = {
    operation: operationName(request, resolved.operation),
    principal: principal ? sha256Hex(encodeUtf8(principal)) : undefined,
    key: settings.preset ? scopedKey(settings, request, key) : key,
  };
  const isReadable = !settings.hashPrincipal && isName(principal, rules.NAME_PRINCIPAL_BYTES_MAX);
  const name = isReadable ? { ...canonical, principal } : canonical;
  const formerly: FormerIdentity[] = isReadable ? [{ ...canonical, optional: true }] : [];
  // Every entry point records or reserves the canonical principal, so it finds the records of all of them.
  for (const operation of settings.formerly) formerly.push({ ...canonical, operation });
  for (const operation of derivedOperations(settings, request, name.operation)) {
    formerly.push({ ...canonical, operation, optional: true });
  }
  if (settings.duplicateWindowSeconds && coversMethod(settings, request.method)) {
    const content = { ...canonical, key: contentKey(settings, request, resolved, fingerprint) };
    for (const operation of [name.operation, ...settings.formerly]) {
      formerly.push({ ...content, operation, window_s: settings.duplicateWindowSeconds });
    }
  }
  return { record: { ...name, tenant: tenant || undefined }, fingerprint, formerly, fingerprintWith };
}

/** The default operations that former names such as `POST /orders/{id}` stand for, unless already listed. */
function derivedOperations({ formerly }: Settings, request: HttpRequest, current: string): string[] {
  const routes = formerly.filter(isRoute).map((route) => cut(route, ' '));
  const derived = routes.map(([method, path = '']) =>
    TEMPLATE.test(path) ? defaultOperation(request.method, request.path) : defaultOperation(method, path),
  );
  return [...new Set(derived)].filter((name) => name !== current && !formerly.includes(name));
}

/** The key that duplicates share. */
export function contentKey(settings: Settings, request: HttpRequest, resolved: Resolved, of: WireFingerprint): string {
  const key = rules.NAME_CONTENT_KEY_PREFIX + of.digest;
  const names = bindsCredentials(settings, resolved) ? [] : accountHeaders(settings, request);
  if (names.length === 0) return key;
  const account = toBuffer(digest('s', headerFields(request.headers, names)));
  return `${key}@${account.toString('hex').slice(0, rules.NAME_SUBSCRIBER_DIGEST_DIGITS)}`;
}
