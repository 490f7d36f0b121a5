// Rebuilds a body that a parser has already read. Where the parser lost nothing, it gets the digest of the bytes that were
// sent, and replays across entry points. That digest is stored data.

import { canonical } from '../values/canonical.js';
import { ConfigurationError } from '../values/errors.js';
import { ExactNumber } from '../values/json-parser.js';
import { type Body, codings, decodeBody } from './contract/encoding.js';
import { FORM_TYPE } from './contract/forms.js';
import { findMember, isJsonType } from './contract/json.js';
import { needsBody } from './contract/keys.js';
import { HeaderLines, type HttpRequest } from './contract/message.js';
import { boundaryOf } from './contract/multipart.js';
import { keySources, type Settings } from './contract/settings.js';

type Content = Buffer | { parsed: unknown };

export interface ConsumedBody {
  content: Content;
  /** Whether these are certainly the bytes that were sent. A parser may decompress or transcode them. */
  asSent?: boolean;
  /** What release 0.2.0 took for the body, if not `content`. */
  scheme1?: Content;
}

function mountFirst(reason: string): never {
  throw new ConfigurationError(`${reason}. Mount idempotency() before the body's parser.`);
}

export function rebuildBody(settings: Settings, request: HttpRequest, { content, asSent }: ConsumedBody): Body {
  const { headers } = request;
  if (settings.keepRequest && !asSent && !isPlainJson(headers)) mountFirst('keepRequest needs the body as it was sent');
  if (Buffer.isBuffer(content)) {
    const body = decodeBody(headers, content, settings.maxBodyBytes);
    return asSent || body.decoded ? body : { raw: content, decoded: content };
  }
  // A multipart parser keeps files outside the parsed body.
  if (content.parsed === undefined || headers.mediaType.startsWith('multipart/')) {
    mountFirst('The request body was already consumed');
  }
  const { text, kind, lossy } = serialize(content.parsed, headers.mediaType, settings.ignore);
  const body = decodeBody(new HeaderLines(), Buffer.from(text), settings.maxBodyBytes);
  for (const source of needsBody(settings, request) ? keySources(settings) : []) {
    if (source.kind !== 'json' && source.kind !== 'form') continue;
    // A number is a key as it was written. Rounded or respelled, it would name another record.
    const isNumber = source.kind === 'json' && findMember(body.raw, source.name)?.value instanceof ExactNumber;
    if (!kind || isNumber) mountFirst(`The key ${source.name} cannot be read exactly from a parsed body`);
  }
  return { ...body, lossy };
}

/** Writes a form as browsers do. `Response` would generate a new boundary, and change the line ends in values. */
export async function rebuildForm(headers: HeaderLines, form: FormData): Promise<Buffer> {
  if (headers.mediaType === FORM_TYPE) return Buffer.from(String(new URLSearchParams([...form] as [string, string][])));
  const delimiter = Buffer.from(`--${boundaryOf(headers)}`, 'latin1');
  const quote = (text: string): string => `"${text.replace(/["\r\n]/g, encodeURIComponent).replaceAll('\\', '\\\\')}"`;
  const parts = [...form].flatMap(([name, value]) => {
    const file = typeof value === 'string' ? '' : `; filename=${quote(value.name)}\r\nContent-Type: ${value.type}`;
    return [delimiter, `\r\nContent-Disposition: form-data; name=${quote(name)}${file}\r\n\r\n`, value, '\r\n'];
  });
  return Buffer.from(await new Blob([...parts, delimiter, '--\r\n']).arrayBuffer());
}

/** Only this can be turned back into a body that matches its headers. */
function isPlainJson(headers: HeaderLines): boolean {
  const isUtf8 = !/charset=(?!"?utf-8)/i.test(headers.first('content-type'));
  return isUtf8 && isJsonType(headers.mediaType) && codings(headers).length === 0;
}

function serialize(
  parsed: unknown,
  mediaType: string,
  ignore: readonly string[],
): { text: string; kind?: 'json' | 'form'; lossy?: boolean } {
  const json = canonical(parsed, []);
  const counted = ignore.length > 0 ? canonical(parsed, ignore) : json;
  if (isJsonType(mediaType)) return { text: json, kind: 'json', lossy: hasUnsafeInteger(counted) };
  const form = new URLSearchParams();
  const isForm = mediaType === FORM_TYPE && counted === json && appendMembers(form, JSON.parse(json));
  return isForm ? { text: String(form), kind: 'form' } : { text: counted, lossy: true };
}

/** Such a number may have been rounded. */
function hasUnsafeInteger(json: string): boolean {
  const visit = (value: unknown): boolean =>
    typeof value === 'number'
      ? Math.abs(value) > Number.MAX_SAFE_INTEGER
      : typeof value === 'object' && Object.values(value ?? {}).some(visit);
  return /\d{16}/.test(json) && visit(JSON.parse(json));
}

/** Writes the usual spellings: `a=1&a=2`, `a[]=1`, `a[b]=1` and `a[0][b]=1`. False if a value has none. */
function appendMembers(form: URLSearchParams, container: unknown, parent?: string): boolean {
  const members = typeof container === 'object' ? Object.entries(container ?? {}) : [];
  for (const [member, value] of members) {
    if (parent !== undefined && /^$|[[\]]/.test(member)) return false;
    const name = parent === undefined ? member : `${parent}[${member}]`;
    if (typeof value === 'string') form.append(name, value);
    else if (Array.isArray(value) && value.length > 0 && value.every((item) => typeof item === 'string')) {
      for (const item of value) form.append(parent === undefined && value.length > 1 ? name : `${name}[]`, item);
    } else if (!appendMembers(form, value, name)) return false;
  }
  return members.length > 0;
}
