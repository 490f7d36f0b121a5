// A response as a stored outcome, and back. The format is the proxy's.
import { isUtf8 } from 'node:buffer';
import { notStored, Outcome, type OutcomeInit } from '../../values/outcome.js';
import * as rules from '../../values/rules.js';
import type { WireOutcome } from '../../values/wire.js';
import { accepts, decodeReplay } from './encoding.js';
import {
  type ByteString,
  decodeUtf8,
  encodeUtf8,
  HeaderLines,
  type HttpRequest,
  type HttpResponse,
  toBuffer,
} from './message.js';
import { isRecordable } from './names.js';
import { Problem } from './problems.js';
import type { Settings } from './settings.js';

const ALLOW_ORIGIN = 'access-control-allow-origin';
export const EXPOSE_HEADERS = 'access-control-expose-headers';
const SESSION_ID = new RegExp(
  `([;?&])(?:${rules.REPLAY_SESSION_NAMES.join('|')})=[^${RegExp.escape(rules.REPLAY_SESSION_ENDS)}]*(&?)`,
  'i',
);
const HEADER_VALUE = /^[\t -~\x80-\xff]*$/;

export interface StoredOutcome extends WireOutcome {
  stale?: boolean;
  completed_at?: string;
}

/** Whether the client reads the response as it arrives, so that only its end may be held back. */
export function isStream(status: number, headers: HeaderLines): boolean {
  if (status < 200 || status >= 300 || status === 204 || headers.first('content-length') === '0') return false;
  return rules.REPLAY_STREAM_TYPES.includes(headers.mediaType) || headers.first('x-accel-buffering') === 'no';
}

/** Lets a page on another origin read Semel's headers. */
export function exposure(request: HttpRequest): Record<string, string> {
  return request.headers.has('origin') ? { [EXPOSE_HEADERS]: rules.REPLAY_EXPOSED } : {};
}

/** The value to set for one of Semel's headers, where the application may have set `current`. */
export function mergeHeader(name: string, value: string, current: unknown): string {
  if (name !== EXPOSE_HEADERS || !current) return value;
  return [...new Set(`${current},${value}`.split(',').map((item) => item.trim()))].join(', ');
}

/** `body` is undefined if it outgrew `maxResponseBytes`. */
export function toOutcome(
  settings: Settings,
  request: HttpRequest,
  status: number,
  headers: HeaderLines,
  body: Buffer | undefined,
): Outcome {
  if (!body || body.length > settings.maxResponseBytes) return notStored(status);
  const head =
    storedHead(request, headers, [...settings.recordHeaders, ...rules.REPLAY_IF_ROOM]) ??
    storedHead(request, headers, settings.recordHeaders);
  return head ? new Outcome(body, { status, ...head }) : notStored(status);
}

/** Undefined if the store would refuse it. */
function storedHead(request: HttpRequest, headers: HeaderLines, more: readonly string[]): OutcomeInit | undefined {
  // A recorded `true` would make SDKs fetch the same replay again and again.
  const noRetry = rules.HEADER_SHOULD_RETRY.filter((name) => headers.first(name) === 'false');
  const wanted = [...rules.REPLAY_ALWAYS, ...rules.REPLAY_SAME_ORIGIN, ...noRetry, ...more];
  const kept = new Map(
    wanted.filter((name) => headers.has(name)).map((name) => storedHeader(name, headers.joined(name))),
  );
  if (!accepts(request.headers, headers)) kept.set(rules.OUTCOME_FIXED_ENCODING, 'true');
  if (request.headers.has('origin')) kept.set(rules.OUTCOME_ORIGIN, request.headers.first('origin'));
  const contentType = headers.joined('content-type');
  const fits =
    kept.size <= rules.LIMIT_OUTCOME_HEADERS &&
    [...kept].flat().join('').length <= rules.LIMIT_OUTCOME_HEADER_BYTES &&
    contentType.length <= rules.LIMIT_CONTENT_TYPE_BYTES;
  if (!fits || ![contentType, ...kept.values()].every(isText)) return undefined;
  return {
    contentType: toText(contentType) || undefined,
    headers: Object.fromEntries([...kept].map(([name, value]) => [name, toText(value)])),
  };
}

function storedHeader(name: string, sent: ByteString): [name: string, value: ByteString] {
  const value = withoutSessionIds(sent.replaceAll('\t', ' '));
  return isText(value) ? [name, value] : [rules.RAW_HEADER_PREFIX + name, toBuffer(value).toString('base64')];
}

/**
 * Removes the session ids that servers write into URLs for a visitor without a cookie, as in `/done;jsessionid=1A`.
 * Whoever got one in a replay could use that session.
 */
function withoutSessionIds(value: ByteString): ByteString {
  let rest = value;
  while (SESSION_ID.test(rest))
    rest = rest.replace(SESSION_ID, (_, before, after) => (before === '?' && after ? before : after));
  return rest;
}

function toText(value: ByteString): string {
  return decodeUtf8(value).replaceAll('\t', ' ');
}

function isText(value: ByteString): boolean {
  return isUtf8(toBuffer(value)) && !/\p{Cc}/u.test(toText(value));
}

export function replay(request: HttpRequest, outcome: StoredOutcome): HttpResponse | Problem {
  const { status } = outcome;
  const stored = outcome.headers ?? {};
  if (outcome.stale) return new Problem(rules.PROBLEM_STALE);
  if (outcome.not_stored || rules.OUTCOME_NOT_STORED in stored || status < 200 || status > 999) {
    return new Problem(rules.PROBLEM_NOT_STORED);
  }
  const headers = replayedHeaders(request, outcome);
  if (!headers) return new Problem(rules.PROBLEM_NOT_STORED);
  const body = Buffer.from(rules.STATUS_WITHOUT_BODY.includes(status) ? '' : (outcome.body ?? ''), 'base64');
  const recorded = new HeaderLines(Object.entries(headers));
  if (body.length === 0 || rules.OUTCOME_FIXED_ENCODING in stored || accepts(request.headers, recorded)) {
    return { status, headers, body };
  }
  // If it cannot be decompressed here, the recorded bytes are better than nothing.
  const decoded = decodeReplay(recorded, body);
  if (decoded) for (const name of rules.REPLAY_OF_ENCODING) delete headers[name];
  return { status, headers, body: decoded ?? body };
}

/** The bytes of an outcome's headers by their names. Undefined if one is not valid base64. */
function decodedHeaders({ headers }: StoredOutcome): Map<string, ByteString> | undefined {
  const decoded = new Map<string, ByteString>();
  for (const [name, value] of Object.entries(headers ?? {})) {
    const bytes = name.startsWith(rules.RAW_HEADER_PREFIX) && Buffer.from(value, 'base64');
    if (!bytes) decoded.set(name, encodeUtf8(value));
    else if (bytes.toString('base64') !== value) return undefined;
    else decoded.set(name.slice(rules.RAW_HEADER_PREFIX.length), bytes.toString('latin1'));
  }
  return decoded;
}

/** Undefined if one of them cannot be sent. */
function replayedHeaders(request: HttpRequest, outcome: StoredOutcome): Record<string, ByteString> | undefined {
  const stored = decodedHeaders(outcome);
  if (!stored) return undefined;
  const [origin] = request.headers.lines('origin');
  const mayRead = stored.get(rules.OUTCOME_ORIGIN) === origin || stored.get(ALLOW_ORIGIN) === '*';
  const dropped = [
    ...(mayRead ? [] : rules.REPLAY_SAME_ORIGIN),
    // A retry would only get the same refusal.
    ...(outcome.status >= 400 && outcome.status < 500 ? rules.REPLAY_NOT_WITH_4XX : []),
  ];
  // A resolver or an operator may have supplied the outcome, and release 0.7.0 recorded session ids.
  const kept = [...stored].filter(([name]) => isRecordable(name) && !dropped.includes(name));
  if (!kept.every(([, value]) => HEADER_VALUE.test(value))) return undefined;
  const headers = Object.fromEntries(kept.map(([name, value]) => [name, withoutSessionIds(value)]));
  if (origin !== undefined) {
    headers[EXPOSE_HEADERS] = [headers[EXPOSE_HEADERS], rules.REPLAY_EXPOSED].filter(Boolean).join(', ');
  }
  if (outcome.content_type) headers['content-type'] = encodeUtf8(outcome.content_type);
  if (outcome.completed_at) headers[rules.HEADER_COMPLETED_AT] = outcome.completed_at;
  return { ...headers, [rules.HEADER_REPLAYED]: 'true' };
}
