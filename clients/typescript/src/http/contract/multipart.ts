// Multipart bodies (RFC 7578). Whatever would be left out of the fingerprint makes a body unparsable.

import * as rules from '../../values/rules.js';
import { type ByteString, cut, type HeaderLines, lowerAscii, trim, WHITE_SPACE } from './message.js';

const PARAMETERS = ['name', 'filename', 'filename*'];
const HEADERS = ['content-disposition', 'content-type', 'content-id'];

export interface Part {
  name?: ByteString;
  filename?: ByteString;
  extendedFilename?: ByteString;
  contentType?: ByteString;
  contentId?: ByteString;
  content: ByteString;
}

/** Like the functions below, it returns undefined for malformed input. */
export function boundaryOf(headers: HeaderLines): ByteString | undefined {
  const boundaries = parseParameters(headers.first('content-type'))?.filter(([name]) => name === 'boundary');
  return boundaries?.length === 1 ? boundaries[0]?.[1] : undefined;
}

export function parseMultipart(headers: HeaderLines, body: Buffer): Part[] | undefined {
  const boundary = boundaryOf(headers);
  if (!boundary || boundary.length > rules.SCHEME2_BOUNDARY_BYTES_MAX) return undefined;
  const pattern = new RegExp(`\r\n--${boundary.replace(/\W/g, '\\$&')}(?:(--)|[ \t]*\r\n)`, 'g');
  const text = `\r\n${trim(body.toString('latin1'), WHITE_SPACE)}`;
  const opening = pattern.exec(text);
  if (opening?.index !== 0 || opening[1]) return undefined;
  const parts: Part[] = [];
  while (parts.length < rules.SCHEME2_PARTS_MAX) {
    const start = pattern.lastIndex;
    const delimiter = pattern.exec(text);
    const part = delimiter && parsePart(text.slice(start, delimiter.index));
    if (!part) break;
    parts.push(part);
    if (delimiter[1]) return pattern.lastIndex === text.length ? parts : undefined;
  }
  return undefined;
}

function parsePart(text: ByteString): Part | undefined {
  const headers = new Map<string, ByteString>();
  let [line, content] = cut(text, '\r\n');
  for (; line && content !== undefined; [line, content] = cut(content, '\r\n')) {
    const [spelling, value] = cut(line, ':');
    if (value === undefined) return undefined;
    const name = spelling.toLowerCase();
    const isIdentity = name === 'content-transfer-encoding' && /^(binary|[78]bit)$/.test(trim(value));
    if (HEADERS.includes(name) && !headers.has(name)) headers.set(name, trim(value));
    else if (name !== 'content-length' && !isIdentity) return undefined;
  }
  const [disposition = '', contentType, contentId] = HEADERS.map((name) => headers.get(name));
  const listed = parseParameters(disposition);
  const known = new Map(listed?.filter(([name]) => PARAMETERS.includes(name)));
  if (content === undefined || known.size !== listed?.length) return undefined;
  const [name, filename, extendedFilename] = PARAMETERS.map((parameter) => known.get(parameter));
  return { name, filename, extendedFilename, contentType, contentId, content };
}

function parseParameters(header: ByteString): [name: string, value: ByteString][] | undefined {
  const found: [string, ByteString][] = [];
  let rest = trim(cut(header, ';')[1] ?? '');
  while (rest) {
    const [name, afterName] = cut(rest, '=');
    const value = afterName === undefined ? undefined : unquote(trim(afterName));
    if (!value || found.length === rules.SCHEME2_HEADER_PARAMETERS_MAX) return undefined;
    const [bare, next = ''] = cut(value.rest, ';');
    if (value.quoted !== undefined && trim(bare)) return undefined;
    found.push([lowerAscii(trim(name)), value.quoted ?? trim(bare)]);
    rest = trim(next);
  }
  return found;
}

function unquote(text: ByteString): { quoted?: ByteString; rest: ByteString } | undefined {
  if (!text.startsWith('"')) return { rest: text };
  // Browsers send a file name's backslash as it is, so only these two are escapes.
  for (const { 0: token, index } of text.matchAll(/\\["\\]|"/g)) {
    if (token === '"' && index > 0) {
      return { quoted: text.slice(1, index).replace(/\\(["\\])/g, '$1'), rest: text.slice(index + 1) };
    }
  }
  return undefined;
}
