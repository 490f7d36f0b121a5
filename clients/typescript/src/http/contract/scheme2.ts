// Fingerprint scheme 2, as crates/proxy/src/FORMAT.md defines it. It never changes.
import { createHash } from 'node:crypto';
import * as rules from '../../values/rules.js';
import type { WireFingerprint } from '../../values/wire.js';
import { type Body, codings } from './encoding.js';
import { canonicalFields, type Field, FORM_TYPE, inCanonicalOrder, withoutFields } from './forms.js';
import { canonicalJson, isJsonType, withoutBom } from './json.js';
import { type ByteString, encodeUtf8, type HeaderLines, type HttpRequest, toBuffer } from './message.js';
import { type Part, parseMultipart } from './multipart.js';
import { normalizePath } from './paths.js';
import { unlessProblem } from './problems.js';
import { type Settings, uncounted } from './settings.js';

const ABSENT = '\xff'.repeat(8);

export function digest(form: string, ...content: ByteString[]): ByteString {
  return createHash('sha256')
    .update(`semel-fp\x02${form}${content.join('')}`, 'latin1')
    .digest('binary');
}

/** Scheme 1's digest of canonical JSON if there is any, else of the bytes. */
function contentDigest(bytes: Buffer, json?: string): ByteString {
  return createHash('sha256')
    .update(json ? 'semel-fp\x01j' : 'semel-fp\x01r')
    .update(json ?? bytes)
    .digest('binary');
}

function uint64(value: number): ByteString {
  return String.fromCharCode(0, 0, 0, 0, value >>> 24, (value >>> 16) & 0xff, (value >>> 8) & 0xff, value & 0xff);
}

export function values(...items: (ByteString | undefined)[]): ByteString {
  return items.map((item) => (item === undefined ? ABSENT : uint64(item.length) + item)).join('');
}

export function fields(entries: readonly Field[]): ByteString {
  return uint64(entries.length) + entries.map((entry) => values(...entry)).join('');
}

export function headerFields(headers: HeaderLines, names: readonly string[]): ByteString {
  const present = names.filter((name) => headers.has(name));
  return fields(present.sort().map((name) => [name, headers.joined(name)]));
}

export function formDigest(text: ByteString): ByteString {
  const found = canonicalFields(text);
  return found ? digest('f', fields(found)) : contentDigest(toBuffer(text));
}

function toWire(bytes: ByteString): WireFingerprint {
  return { scheme: 2, digest: toBuffer(bytes).toString('hex') };
}

/** Hashes the body once, and returns the request's fingerprint as a function of its credentials. */
export function fingerprinter(
  settings: Settings,
  request: HttpRequest,
  body: Body,
): (credentials: readonly Field[]) => WireFingerprint {
  if (settings.fingerprint === 'none') return (credentials) => toWire(digest('k', fields(credentials)));
  const { method, path, headers } = request;
  const keyHeaders = settings.duplicateWindowSeconds ? [...settings.keyHeaders, ...uncounted(settings, 'header')] : [];
  const chosen = settings.fingerprintHeaders.filter((name) => !keyHeaders.includes(name));
  const dropped = uncounted(settings, 'query').map(encodeUtf8);
  const query = dropped.length > 0 ? withoutFields(request.query ?? '', dropped) || undefined : request.query;
  const head =
    values(method.toUpperCase(), normalizePath(path), query === undefined ? undefined : formDigest(query)) +
    headerFields(headers, chosen) +
    headerFields(headers, rules.SCHEME2_SELECTORS);
  const content = bodyDigest(settings, headers, body);
  const tail = values(body.lossy ? digest('p', content) : content);
  return (credentials) => toWire(digest('h', head, fields(credentials), tail));
}

function bodyDigest(
  settings: Settings,
  headers: HeaderLines,
  { raw, decoded, uncounted: tokens = [] }: Body,
): ByteString {
  if (!decoded) return digest('e', values(encodeUtf8(codings(headers).join(',')), contentDigest(raw)));
  const { mediaType } = headers;
  if (isJsonType(mediaType)) {
    const ignore = [...settings.ignore, ...uncounted(settings, 'json')];
    return contentDigest(decoded, canonicalJson(withoutBom(decoded), ignore));
  }
  const dropped = [...uncounted(settings, 'form'), ...tokens].map(encodeUtf8);
  if (mediaType === FORM_TYPE) {
    const form = withoutFields(decoded.toString('latin1'), dropped);
    return form ? formDigest(form) : contentDigest(Buffer.alloc(0));
  }
  const parts = mediaType.startsWith('multipart/') && parseMultipart(headers, decoded);
  if (!parts) return contentDigest(decoded);
  if (mediaType !== 'multipart/form-data') return multipartDigest(parts);
  const counted = parts.filter(({ name = '' }) => !dropped.includes(name));
  return multipartDigest(inCanonicalOrder(counted, ({ name = '' }) => name));
}

function multipartDigest(parts: readonly Part[]): ByteString {
  let jsonParts = 0;
  const hashed = parts.map(({ name, filename, extendedFilename, contentType, contentId, content }) => {
    // An uploaded file is stored as it is, so its bytes count even if it is JSON.
    const isJson = (filename ?? extendedFilename) === undefined && contentType?.startsWith('application/json');
    const byValue = isJson && ++jsonParts <= rules.SCHEME2_JSON_PARTS_MAX;
    const bytes = toBuffer(content);
    const json = byValue ? unlessProblem(() => canonicalJson(bytes)) : undefined;
    return values(name, filename, extendedFilename, contentType, contentId, contentDigest(bytes, json));
  });
  return digest('m', ...hashed);
}
