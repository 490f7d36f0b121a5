// Recognizes a request that conflicts with its own key only because its client has followed a redirect.

import * as rules from '../../values/rules.js';
import type { WireOutcome } from '../../values/wire.js';
import { fitKey } from './keys.js';
import { type ByteString, encodeUtf8, type HttpRequest } from './message.js';
import { foldPath, normalizePath } from './paths.js';

const LOCATION = /^((?:https?:)?\/\/[^/?#]+)?([^?#]*)\??([^#]*)/i;

/** The parts of a `Location` in the response to a request for the path `base`. */
export function parseLocation(
  value: ByteString,
  base: ByteString,
): Record<'origin' | 'path' | 'query', ByteString> | undefined {
  const [, origin = '', given = '', query = ''] = LOCATION.exec(value) ?? [];
  if (!origin && !given) return undefined;
  const directory = base.slice(0, base.lastIndexOf('/'));
  return { origin, path: origin || given.startsWith('/') ? given : normalizePath(`${directory}/${given}`), query };
}

/** How the request's path differs from the one that its key was first sent to, if a redirect can explain that. */
export function relation(request: HttpRequest, firstPath: ByteString): 'slashes' | 'elsewhere' | undefined {
  const [sent, first] = [normalizePath(request.path), normalizePath(firstPath)];
  const segments = (path: string): string => path.split('/').filter(Boolean).join('/');
  if (sent !== first && segments(sent) === segments(first)) return 'slashes';
  return foldPath(sent) === foldPath(first) ? undefined : 'elsewhere';
}

/** The folded path to which this outcome of a request for `first` sends its method and body. */
export function redirectTarget(outcome: WireOutcome | undefined, first: ByteString): string | undefined {
  if (!outcome || !rules.STATUS_REDIRECTS.includes(outcome.status)) return undefined;
  const location = parseLocation(encodeUtf8(outcome.headers?.location ?? ''), first);
  return location && foldPath(location.path);
}

export function nextKey(key: string): string {
  return fitKey(key + rules.CALLER_REDIRECT_KEY_SUFFIX);
}
