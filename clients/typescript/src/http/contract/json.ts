// JSON bodies. They are read without building a tree, which can take fifty times the memory of its text.
import { isUtf8 } from 'node:buffer';
import { canonicalNumber, canonicalString, type Pointers, parsePointers } from '../../values/canonical.js';
import { InvalidInputError } from '../../values/errors.js';
import { ExactNumber, JsonReader } from '../../values/json-parser.js';
import * as rules from '../../values/rules.js';
import { Problem } from './problems.js';

const BOM = Buffer.from('\ufeff');
/** A key is also found in a document that is too deep for a canonical form. */
const LOOKUP_DEPTH_MAX = 512;

export interface Member {
  /** Null if it is absent, and `true` for an object or array. */
  value: ReturnType<JsonReader['scalar']>;
  /** The document is an array, and `value` is that of the first item that has one. */
  inBatch: boolean;
  /** The pointer selects one of several items of an array on its way. */
  hasSiblings?: boolean;
}

export function isJsonType(mediaType: string): boolean {
  return mediaType === 'application/json' || (mediaType.endsWith('+json') && !mediaType.startsWith('multipart/'));
}

export function withoutBom(body: Buffer): Buffer {
  return body.subarray(0, BOM.length).equals(BOM) ? body.subarray(BOM.length) : body;
}

/** Undefined if the document is malformed. */
function readDocument<T>(body: Buffer, read: (reader: JsonReader) => T, maxDepth?: number): T | undefined {
  if (!isUtf8(body)) return undefined;
  const reader = new JsonReader(body.toString(), maxDepth);
  try {
    const result = read(reader);
    reader.end();
    return result;
  } catch (error) {
    if (error instanceof InvalidInputError) return undefined;
    throw error;
  }
}

/** Undefined if an object or array is malformed, or a member on the way appears twice. */
export function findMember(body: Buffer, pointer: string): Member | undefined {
  const text = withoutBom(body);
  if (!/^[ \t\n\f\r]*[{[]/.test(text.toString('latin1'))) return { value: null, inBatch: false };
  const [tokens] = parsePointers([pointer]);
  let value: Member['value'] = null;
  let hasSiblings = false;

  /** `path` is undefined off the pointer's way. */
  function visit(reader: JsonReader, path: string[] | undefined): void {
    const token = path?.[0];
    const position = token && /^\d+$/.test(token) ? Number(token) : undefined;
    let matches = 0;
    const child = (isOnPath: boolean): void => {
      if (isOnPath && ++matches > 1) reader.fail('duplicate member');
      visit(reader, isOnPath ? path?.slice(1) : undefined);
    };
    const found =
      reader.array((index) => {
        hasSiblings ||= token !== undefined && index > 0;
        child(index === position);
      }) ||
      reader.object((name) => child(name === token)) ||
      reader.scalar();
    if (path?.length === 0) value ??= found;
  }

  function read(reader: JsonReader): Member {
    const inBatch = reader.array(() => visit(reader, tokens));
    if (!inBatch) visit(reader, tokens);
    if (typeof value === 'string' && /\p{Cs}/u.test(value)) reader.fail('unpaired surrogate');
    return { value, inBatch, hasSiblings };
  }

  return readDocument(text, read, LOOKUP_DEPTH_MAX);
}

/** The pointers into a child, or undefined if all of it is ignored. */
function descend(pointers: Pointers | undefined, token: string | number): Pointers | undefined {
  if (!pointers?.length) return pointers;
  const below = pointers.filter(([first]) => first === String(token)).map((pointer) => pointer.slice(1));
  return below.every((pointer) => pointer.length > 0) ? below : undefined;
}

/** The canonical text of scheme 1, if there is one. Throws `Problem` if exponents expand it too far. */
export function canonicalJson(body: Buffer, ignore: readonly string[] = []): string | undefined {
  const maxBytes = 2 * body.length + rules.LIMIT_JSON_EXPANSION_BYTES;
  let digits = 0;

  function write(reader: JsonReader, pointers: Pointers | undefined): string {
    const items: string[] = [];
    if (reader.array((index) => items.push(write(reader, descend(pointers, index))))) {
      return pointers ? ['[', items.filter(Boolean).join(','), ']'].join('') : '';
    }
    const members: [name: string, text: string][] = [];
    if (reader.object((name) => members.push([name, write(reader, descend(pointers, name))]))) {
      members.sort(([a], [b]) => (a < b ? -1 : 1));
      for (const [index, [name, text]] of members.entries()) {
        if (name === members[index + 1]?.[0]) reader.fail('duplicate member');
        if (text) items.push(`${canonicalString(name)}:${text}`);
      }
      return pointers ? ['{', items.join(','), '}'].join('') : '';
    }
    const value = reader.scalar();
    if (!pointers || digits > maxBytes) return '';
    if (!(value instanceof ExactNumber)) return typeof value === 'string' ? canonicalString(value) : String(value);
    const text = /^[1-9]\d{0,14}$/.test(value.text) ? value.text : canonicalNumber(value.text);
    digits += text.length;
    return text;
  }

  const text = readDocument(body, (reader) => write(reader, parsePointers(ignore)));
  if (text && Buffer.byteLength(text) > maxBytes) throw new Problem(rules.PROBLEM_JSON_TOO_LARGE);
  return text;
}
