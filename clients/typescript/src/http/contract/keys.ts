// Finds a request's key.
import { randomUUID } from 'node:crypto';
import { isName } from '../../values/limits.js';
import * as rules from '../../values/rules.js';
import type { Body } from './encoding.js';
import { formFields } from './forms.js';
import { findMember } from './json.js';
import { type ByteString, encodeUtf8, type HttpRequest, sha256Hex } from './message.js';
import { parseMultipart } from './multipart.js';
import { Problem } from './problems.js';
import { keySources, type Recipe, recipes, type Settings, type Source } from './settings.js';

const SOURCE_TEXTS = {
  header: rules.SOURCE_HEADER,
  query: rules.SOURCE_QUERY,
  form: rules.SOURCE_FORM,
  json: rules.SOURCE_JSON,
};

export function coversMethod(settings: Settings, method: string): boolean {
  return settings.methods.includes(method.toUpperCase());
}

/** Whether a key header counts in this method. All else applies only to `methods`. */
export function takesHeader(settings: Settings, method: string): boolean {
  return (
    coversMethod(settings, method) || (settings.spreads && !rules.DEFAULT_SAFE_METHODS.includes(method.toUpperCase()))
  );
}

/** The proxy renames the header of a request without a body, which some gateways would otherwise send twice. */
export function keyLines({ keyHeaders }: Settings, { headers }: HttpRequest): readonly ByteString[] {
  const lines = keyHeaders.flatMap((name) => headers.lines(name));
  const isRenamed = lines.length === 0 && rules.HEADER_RENAMED_KEYS.some((name) => keyHeaders.includes(name));
  return isRenamed ? headers.lines(rules.HEADER_ORIGINAL_KEY) : lines;
}

/** Whether `findKey` looks at the body. If not, a request without a key can pass unbuffered. */
export function needsBody(settings: Settings, request: HttpRequest): boolean {
  const inBody = keySources(settings).some(({ kind }) => kind === 'form' || kind === 'json');
  return inBody && coversMethod(settings, request.method) && keyLines(settings, request).length === 0;
}

/** The key, or undefined if the request passes unprotected. Throws `Problem`. */
export function findKey(settings: Settings, request: HttpRequest, body?: Body): string | undefined {
  if (!takesHeader(settings, request.method)) return undefined;
  const [line, another] = keyLines(settings, request);
  if (another !== undefined) throw new Problem(rules.PROBLEM_KEY_REPEATED);
  if (line !== undefined) return parseHeader(line);
  if (!coversMethod(settings, request.method)) return undefined;
  const reader = new KeyReader(settings, request, body);
  const [first, second] = settings.keyFrom;
  const key = second
    ? reader.allOf(settings.keyFrom)
    : reader.firstOf(first ? [[first]] : recipes(settings.preset?.keyFrom));
  if (key === undefined && settings.required) {
    const headers = settings.keyHeaders.map((name): Source => ({ kind: 'header', name }));
    const places = [...headers.slice(0, 1), ...keySources(settings).slice(0, 1)];
    throw new Problem(rules.PROBLEM_KEY_MISSING, places.map(describe).join(' or '));
  }
  return key ?? (settings.duplicateWindowSeconds ? randomUUID() : undefined);
}

/** A composed key as it is if the store accepts it, else its digest. */
export function fitKey(key: ByteString): string {
  return isName(key, rules.NAME_KEY_BYTES_MAX) ? key : rules.NAME_HASHED_KEY_PREFIX + sha256Hex(key);
}

/** A structured-field string (RFC 9651) or a bare key. The first bad character decides the error. */
export function parseHeader(value: ByteString): string {
  const [, quoted, rest = ''] = /^"((?:[ !#-[\]-~]|\\["\\])*)(.*)/s.exec(value) ?? [];
  if (quoted !== undefined && rest !== '"') {
    throw new Problem(/^[^ -~]/.test(rest) ? rules.PROBLEM_KEY_NOT_PRINTABLE : rules.PROBLEM_KEY_BAD_QUOTES);
  }
  if (quoted === undefined && value.length <= rules.NAME_KEY_BYTES_MAX && /^[ -~]*[,;]/.test(value)) {
    throw new Problem(rules.PROBLEM_KEY_SEPARATOR);
  }
  const key = quoted?.replace(/\\(.)/g, '$1') ?? value;
  const fault = faultOf(key);
  if (fault) throw new Problem(fault);
  return key;
}

function faultOf(key: ByteString): rules.ProblemText | undefined {
  if (!key) return rules.PROBLEM_KEY_EMPTY;
  if (key.length > rules.NAME_KEY_BYTES_MAX) return rules.PROBLEM_KEY_TOO_LONG;
  return isName(key, rules.NAME_KEY_BYTES_MAX) ? undefined : rules.PROBLEM_KEY_NOT_PRINTABLE;
}

function describe({ kind, name }: Source): string {
  return SOURCE_TEXTS[kind].replace('{name}', () => name);
}

function reject(source: Source, text: rules.ProblemText): never {
  throw new Problem({ ...text, detail: `${describe(source)}: ${text.detail}` });
}

export class KeyReader {
  readonly #body: Buffer;

  constructor(
    private readonly settings: Settings,
    private readonly request: HttpRequest,
    body: Body | undefined,
  ) {
    const decoded = needsBody(settings, request) ? body?.decoded : Buffer.alloc(0);
    if (!decoded) throw new Problem(rules.PROBLEM_KEY_BAD_CODING);
    this.#body = decoded;
  }

  firstOf(alternatives: readonly Recipe[]): string | undefined {
    for (const [source, qualifier] of alternatives) {
      const id = this.#read(source);
      if (id === undefined) continue;
      const suffix = id && qualifier ? this.#read(qualifier) : undefined;
      const key = suffix === undefined ? id : `${id}:${suffix}`;
      const fault = faultOf(key);
      return fault ? reject(source, fault) : key;
    }
    return undefined;
  }

  allOf(sources: readonly Source[]): string | undefined {
    const parts = sources.map((source) => ({ source, value: this.#read(source) }));
    if (parts.every(({ value }) => value === undefined)) return undefined;
    // A webhook's sender can't add a part, so a refusal would lose its notice.
    if (this.settings.preset && !this.settings.required && parts.some(({ value }) => !value)) return undefined;
    const escaped = parts.map(({ source, value }) => {
      if (value === undefined) throw new Problem(rules.PROBLEM_KEY_PART_MISSING, describe(source));
      return value ? value.split('%').join('%25').split(':').join('%3A') : reject(source, rules.PROBLEM_KEY_EMPTY);
    });
    return fitKey(escaped.join(':'));
  }

  #read(source: Source): ByteString | undefined {
    if (source.kind === 'json') return this.#member(source);
    const [value, another] = source.kind === 'header' ? this.request.headers.lines(source.name) : this.#fields(source);
    return another === undefined ? value : reject(source, rules.PROBLEM_KEY_REPEATED);
  }

  *#fields(source: Source): Generator<ByteString> {
    const { headers, query } = this.request;
    const wanted = encodeUtf8(source.name);
    if (source.kind === 'form' && headers.mediaType === 'multipart/form-data') {
      const parts = parseMultipart(headers, this.#body) ?? reject(source, rules.PROBLEM_KEY_BAD_MULTIPART);
      for (const { name, content } of parts) if (name === wanted) yield content;
    } else {
      const text = source.kind === 'query' ? query : this.#body.toString('latin1');
      for (const [name, value = ''] of formFields(text)) if (name === wanted) yield value;
    }
  }

  #member(source: Source): ByteString | undefined {
    const { value, inBatch, hasSiblings } =
      findMember(this.#body, source.name) ?? reject(source, rules.PROBLEM_KEY_BAD_JSON);
    if (inBatch && (this.settings.required || value !== null)) reject(source, rules.PROBLEM_KEY_IN_BATCH);
    if (hasSiblings && value !== null && this.settings.fingerprint === 'none')
      reject(source, rules.PROBLEM_KEY_IN_BATCH);
    if (typeof value === 'boolean') reject(source, rules.PROBLEM_KEY_NOT_SCALAR);
    return typeof value === 'string' ? encodeUtf8(value) : value?.text;
  }
}
