// Requests and responses, as the bytes that were sent.
import { createHash } from 'node:crypto';

/** One character for each byte (Latin-1), as Node.js has headers and request targets. */
export type ByteString = string;

const BLANKS = ' \t';
export const WHITE_SPACE = ' \t\n\f\r';

export function toBuffer(bytes: ByteString): Buffer {
  return Buffer.from(bytes, 'latin1');
}

export function encodeUtf8(text: string): ByteString {
  return Buffer.from(text).toString('latin1');
}

export function decodeUtf8(bytes: ByteString): string {
  return toBuffer(bytes).toString();
}

export function sha256Hex(bytes: ByteString): string {
  return createHash('sha256').update(bytes, 'latin1').digest('hex');
}

/** `toLowerCase` would also change bytes above 127. */
export function lowerAscii(bytes: ByteString): ByteString {
  return bytes.replace(/[A-Z]+/g, (letters) => letters.toLowerCase());
}

/** `String.trim` would also remove the byte 0xA0. */
export function trim(bytes: ByteString, characters = BLANKS): ByteString {
  let [start, end] = [0, bytes.length];
  while (start < end && characters.includes(bytes.charAt(start))) start++;
  while (start < end && characters.includes(bytes.charAt(end - 1))) end--;
  return bytes.slice(start, end);
}

/** Splits at the first separator, if there is one. */
export function cut(text: string, separator: string): [before: string, after: string | undefined] {
  const at = text.indexOf(separator);
  return at < 0 ? [text, undefined] : [text.slice(0, at), text.slice(at + separator.length)];
}

export function compare(a: string, b: string): number {
  return Number(a > b) - Number(a < b);
}

export function isAsciiText(bytes: ByteString): boolean {
  return !/[^\t -~]/.test(bytes);
}

/** Header lines by lower-case name. */
export class HeaderLines {
  readonly byName = new Map<string, ByteString[]>();

  /** A value is one line or a list of them. */
  constructor(entries: Iterable<readonly [string, unknown]> = []) {
    for (const [spelling, value] of entries) {
      if (value === undefined) continue;
      const name = spelling.toLowerCase();
      const lines = this.byName.get(name) ?? [];
      for (const line of [value].flat()) lines.push(trim(String(line)));
      this.byName.set(name, lines);
    }
  }

  has(name: string): boolean {
    return this.byName.has(name);
  }

  lines(name: string): readonly ByteString[] {
    return this.byName.get(name) ?? [];
  }

  first(name: string): ByteString {
    return this.lines(name)[0] ?? '';
  }

  joined(name: string): ByteString {
    return this.lines(name).join(', ');
  }

  /** In lower case and without parameters. Empty unless there is exactly one. */
  get mediaType(): string {
    const [line = '', another] = this.lines('content-type');
    return another === undefined && isAsciiText(line) ? trim(cut(line, ';')[0]).toLowerCase() : '';
  }
}

export interface HttpRequest {
  method: string;
  /** Still percent-encoded, with the prefix at which the application is mounted. */
  path: ByteString;
  /** Undefined without a `?`. */
  query: ByteString | undefined;
  headers: HeaderLines;
  /** Credentials outside the headers: `certificate:dns` and `certificate:uri`. */
  peer: readonly (readonly [name: string, value: string])[];
}

/** A replay or an error. The adapter adds the length. */
export interface HttpResponse {
  status: number;
  headers: Record<string, ByteString>;
  body: Buffer;
}
