// The record names and fingerprints of the middleware of release 0.2.0. They are stored data: never change them.
import { posix } from 'node:path';
import { unescape as decodePath } from 'node:querystring';
import type { Resolved } from '../http/contract/identity.js';
import type { Settings } from '../http/contract/settings.js';
import { InvalidInputError } from '../values/errors.js';
import { Fingerprint, type Part } from '../values/fingerprint.js';
import { toName } from '../values/limits.js';
import { HEADER_ORIGINAL_KEY } from '../values/rules.js';
import type { FormerIdentity, WireFingerprint } from '../values/wire.js';

type HeaderMap = Record<string, string>;
type RequestBody = Buffer | { parsed: unknown };

/** The middleware's options as they were given, because that release had other defaults. */
interface Options
  extends Partial<Pick<Settings, 'keyHeaders' | 'fingerprintHeaders' | 'ignore' | 'formerly' | 'maxBodyBytes'>> {
  header?: string;
  principal?: unknown;
}

/** A request as the framework presents it. */
export interface Head {
  method: string;
  url: string;
  headers: readonly (readonly [string, unknown])[];
}

const BODY_BYTES_DEFAULT = 1 << 20;
const CREDENTIAL =
  /(^|[-_])(auth(orization|entication)?|cookie|credentials?|jwt|secret|password|[a-z]*(key|token)|session(id)?)($|[-_])/;
/** These look like credentials but identify a request, and may change on a retry. */
const NOT_CREDENTIAL = /idempoten|[cx]srf|captcha|^sec-/;

const PARTS_MAX = 1000;
const PART_HEAD_BYTES_MAX = 8192;
const DISPOSITION = /^content-disposition: *form-data; *name=(?:"([^"]*)"|([\w.-]+))(?:; *filename="([^"]*)")?$/i;

function parsePart(text: string): Part | undefined {
  const headEnd = text.indexOf('\r\n\r\n');
  if (!text.startsWith('\r\n') || headEnd < 0 || headEnd > PART_HEAD_BYTES_MAX) return undefined;
  const bytes = (value?: string) => (value === undefined ? undefined : Buffer.from(value, 'latin1'));
  const head = text.slice(2, headEnd);
  const part: Part = { content: Buffer.from(text.slice(headEnd + 4), 'latin1') };
  for (const line of head.split('\r\n')) {
    const disposition = DISPOSITION.exec(line);
    if (disposition && !part.name) {
      part.name = bytes(disposition[1] ?? disposition[2]);
      part.filename = bytes(disposition[3]);
    } else if (/^content-type:/i.test(line) && !part.contentType) {
      part.contentType = bytes(line.slice('content-type:'.length).trim());
    } else if (!/^content-length:/i.test(line)) {
      // Any other header may change the part's meaning, so the whole head counts.
      return { name: bytes(`\r\n${head}`), content: part.content };
    }
  }
  return part;
}

/** Splits a multipart body without decoding it, which `Response.formData()` would. Undefined if it is malformed. */
function parseMultipart(contentType: string, body: Buffer): Part[] | undefined {
  const boundary = /;\s*boundary=(?:"([^"]+)"|([^;\s]+))/i.exec(contentType);
  if (!boundary) return undefined;
  const sections = `\r\n${body.toString('latin1')}`.split(`\r\n--${boundary[1] ?? boundary[2]}`, PARTS_MAX + 3);
  if (sections.length > PARTS_MAX + 2 || sections.pop()?.trimEnd() !== '--' || sections.length < 2) return undefined;
  const parts = sections.slice(1).map(parsePart);
  return parts.every((part) => part !== undefined) ? parts : undefined;
}

function toHeaderMap(entries: Iterable<readonly [string, unknown]>): HeaderMap {
  const headers: HeaderMap = Object.create(null);
  for (const [spelling, value] of entries) {
    if (value === undefined) continue;
    const name = spelling.toLowerCase();
    headers[name] = [headers[name] ?? [], value].flat().join(', ');
  }
  return headers;
}

function splitTarget(url: string): { path: string; query: string } {
  const [, path, query = ''] = /^(?:[a-z][a-z\d+.-]*:\/\/[^/?#]*)?([^?#]*)(?:\?([^#]*))?/i.exec(url) ?? [];
  return { path: path || '/', query };
}

/** Every spelling that a router may treat as one path gets one operation, so that none runs a key again. */
function defaultOperation({ method, url }: Head): string {
  const path = decodePath(splitTarget(url).path)
    .toLowerCase()
    .replaceAll('\\', '/')
    .replace(/;[^/]*/g, '');
  return toName(`${method} ${posix.normalize(path).replace(/(.)\/$/, '$1')}`);
}

function credentialHeaders(headers: HeaderMap): string[] {
  return Object.keys(headers)
    .filter((name) => CREDENTIAL.test(name) && !NOT_CREDENTIAL.test(name))
    .sort();
}

/** Works on bytes, because URLSearchParams would decode all invalid UTF-8 to one character. */
function reencode(text: string): string {
  return text
    .replaceAll('+', ' ')
    .replace(/%([\da-f]{2})/gi, (_, hex) => String.fromCharCode(Number.parseInt(hex, 16)))
    .replace(/[^\w.~-]/g, (byte) => `%${byte.charCodeAt(0).toString(16).toUpperCase().padStart(2, '0')}`);
}

/** Order still counts among repeated names and within `rows[][x]`, where it carries meaning. */
function normalizeForm(form: Buffer): string {
  const fields = form
    .toString('latin1')
    .split('&')
    .filter(Boolean)
    .map((field) => {
      const at = field.indexOf('=');
      const name = reencode(at < 0 ? field : field.slice(0, at));
      return {
        group: name.split('%5B%5D', 1).join(),
        text: at < 0 ? name : `${name}=${reencode(field.slice(at + 1))}`,
      };
    });
  fields.sort((a, b) => Number(a.group > b.group) - Number(a.group < b.group));
  return fields.map((field) => field.text).join('&');
}

function bodyFingerprint(headers: HeaderMap, body: RequestBody, ignore?: readonly string[]): Fingerprint {
  const contentType = headers['content-type'] ?? '';
  const mediaType = contentType.split(';', 1).join().trim().toLowerCase();
  if (!Buffer.isBuffer(body)) {
    // A multipart parser keeps files outside the parsed body.
    if (body.parsed === undefined || mediaType.startsWith('multipart/')) {
      throw new InvalidInputError('The request body was already consumed.');
    }
    return Fingerprint.json(body.parsed, ignore);
  }
  if (headers['content-encoding']) return Fingerprint.raw(body);
  if (mediaType === 'application/x-www-form-urlencoded') return Fingerprint.raw(normalizeForm(body));
  if (mediaType === 'application/json' || mediaType.endsWith('+json')) {
    try {
      return Fingerprint.jsonText(body, ignore);
    } catch (error) {
      if (!(error instanceof InvalidInputError)) throw error;
    }
  }
  const parts = mediaType.startsWith('multipart/') && parseMultipart(contentType, body);
  return parts ? Fingerprint.multipart(parts) : Fingerprint.raw(body);
}

/** One identity for the operation and one for each of its former names. */
export function storedNames(
  options: Options,
  head: Head,
  key: string,
  resolved: Resolved,
  fingerprints: WireFingerprint[],
): FormerIdentity[] {
  const principal = resolved.principal ? toName(resolved.principal) : undefined;
  const operations = [toName(resolved.operation || defaultOperation(head)), ...(options.formerly ?? [])];
  return operations.map((operation) => ({ operation, principal, key, fingerprints }));
}

/** Empty if that release refused the body. `consumed` is the body that a parser had already read, which had no size limit. */
export function storedFingerprints(
  options: Options,
  head: Head,
  { raw, consumed }: { raw: Buffer; consumed: RequestBody | undefined },
  resolved: Resolved,
): WireFingerprint[] {
  const headers = toHeaderMap(head.headers);
  const keyHeader = (options.header ?? options.keyHeaders?.[0] ?? 'idempotency-key').toLowerCase();
  const isolated = !resolved.principal && options.principal !== 'shared';
  const isKey = (name: string): boolean => name === keyHeader || name === HEADER_ORIGINAL_KEY;
  const credentials = isolated ? credentialHeaders(headers).filter((name) => !isKey(name)) : [];
  const covers = [...(options.fingerprintHeaders ?? []), ...credentials].map((name) => name.toLowerCase());
  const { path, query } = splitTarget(head.url);
  const fingerprints: Fingerprint[] = [];
  try {
    if (consumed || raw.length <= (options.maxBodyBytes ?? BODY_BYTES_DEFAULT)) {
      fingerprints.push(
        Fingerprint.http({
          method: head.method,
          path,
          query: normalizeForm(Buffer.from(query)) || null,
          headers: covers.map((name) => [name, headers[name]]),
          body: bodyFingerprint(headers, consumed ?? raw, options.ignore ?? []),
        }),
      );
    }
  } catch (error) {
    if (!(error instanceof InvalidInputError)) throw error;
  }
  return fingerprints;
}
