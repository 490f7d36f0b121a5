// What a claim carries besides its identity.
import { isName } from '../../values/limits.js';
import * as rules from '../../values/rules.js';
import { formFields, withoutFields } from './forms.js';
import { operationName, type Resolved } from './identity.js';
import { cut, decodeUtf8, type HttpRequest, isAsciiText } from './message.js';
import { isSecret } from './names.js';
import { isBrowserForm } from './pages.js';
import { Problem } from './problems.js';
import type { Settings } from './settings.js';

const ATTEMPT_ID = /^[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}$/;
const PREFERENCE = /(?:[^",]|"(?:[^"\\]|\\.)*"?)+/g;

export function labels({ method, path, headers }: HttpRequest): Record<string, string> {
  const ids = rules.HEADER_REQUEST_IDS.flatMap((name) => headers.lines(name).slice(0, 1));
  const all = Object.entries({ method, path, request_id: ids.find(isAsciiText) ?? '' });
  return Object.fromEntries(all.filter(([, value]) => isName(value, rules.LIMIT_LABEL_BYTES)));
}

/** The attempt id of a proxy in front. Only the store can tell whether it is genuine. */
export function within(request: HttpRequest): string | undefined {
  return ATTEMPT_ID.exec(request.headers.joined(rules.HEADER_CLAIM))?.[0];
}

/** Shows a proxy in front that its own request was refused, and not one that a handler has sent. */
export function proofOfRefusal(request: HttpRequest): Record<string, string> {
  const attemptId = within(request);
  return attemptId ? { [rules.HEADER_REFUSED]: `${attemptId} ${operationName(request, undefined)}` } : {};
}

/** `Prefer: wait=N` (RFC 7240), capped. Only the first counts, and not if it is malformed or 0. */
export function preferredWaitMs(settings: Settings, request: HttpRequest): number | undefined {
  for (const line of request.headers.lines('prefer').filter(isAsciiText)) {
    for (const [preference] of line.matchAll(PREFERENCE)) {
      const [name, value = ''] = cut(cut(preference, ';')[0], '=');
      if (name.trim().toLowerCase() !== 'wait') continue;
      const seconds = Number(/^("?)(\d+)\1$/.exec(value.trim())?.[2]);
      return seconds ? Math.min(seconds * 1000, settings.maxWaitMs) : undefined;
    }
  }
  return undefined;
}

export function waitMs(settings: Settings, request: HttpRequest): number {
  // After a double click, a browser shows only the second response.
  const formWaitMs = isBrowserForm(request.headers) ? settings.maxWaitMs : 0;
  return preferredWaitMs(settings, request) ?? (settings.waitMs || formWaitMs);
}

/** The JSON text that a resolver gets, if the request is to be kept. Throws `Problem`. */
export function keptRequest(
  settings: Settings,
  request: HttpRequest,
  raw: Buffer,
  resolved: Resolved,
): string | undefined {
  const authenticated = typeof settings.principal === 'function' && Boolean(resolved.principal);
  if (!settings.keepRequest || !(authenticated || settings.keepAnonymous)) return undefined;
  checkKeptSize(raw.length);
  const { method, path, headers } = request;
  const omitted = [...new Map(formFields(request.query)).keys()].filter(isSecret);
  const query = withoutFields(request.query ?? '', omitted);
  const names = [...rules.HEADER_KEPT, ...settings.keepHeaders].filter((name) => headers.has(name));
  const text = JSON.stringify({
    method,
    url: decodeUtf8(query ? `${path}?${query}` : path),
    headers: Object.fromEntries(names.map((name) => [name, decodeUtf8(headers.joined(name))])),
    body: raw.toString('base64'),
    authenticated,
    omitted: omitted.map(decodeUtf8),
  });
  checkKeptSize(Buffer.byteLength(text));
  return text;
}

function checkKeptSize(bytes: number): void {
  const limit = rules.LIMIT_KEPT_REQUEST_BYTES;
  if (bytes > limit) throw new Problem(rules.PROBLEM_KEPT_TOO_LARGE, limit);
}
