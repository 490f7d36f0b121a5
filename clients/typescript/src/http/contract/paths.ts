// Path normalization. Both forms are stored data.

import * as rules from '../../values/rules.js';
import { percentDecode } from './forms.js';
import { type ByteString, cut, lowerAscii, toBuffer, trim } from './message.js';

function percentEncode(segment: ByteString): string {
  return segment.replace(/[^A-Za-z\d]/g, (byte) =>
    rules.SCHEME2_PATH_PUNCTUATION.includes(byte) ? byte : `%${toBuffer(byte).toString('hex').toUpperCase()}`,
  );
}

/** For the fingerprint: one form for the spellings that every server treats alike. */
export function normalizePath(path: ByteString): ByteString {
  if (!path.startsWith('/')) return path;
  const segments: string[] = [];
  let segment = '';
  for (const sent of path.slice(1).split('/')) {
    segment = sent.split(';').map(percentDecode).map(percentEncode).join(';');
    if (segment === '..') segments.pop();
    else if (segment !== '.') segments.push(segment);
  }
  if (segment === '.' || segment === '..') segments.push('');
  return `/${segments.join('/')}`;
}

/** For the operation: one form for the spellings that some router treats alike. */
export function foldPath(path: ByteString): string {
  const segments: ByteString[] = [];
  for (const sent of lowerAscii(percentDecode(path)).split(/[/\\]/)) {
    const segment = trim(cut(sent, ';')[0], ' ');
    if (segment === '..') segments.pop();
    else if (segment && segment !== '.') segments.push(segment);
  }
  const last = segments.pop()?.replace(/\.json$/, '');
  if (last) segments.push(last);
  return `/${segments.map(foldId).map(percentEncode).join('/')}`;
}

function foldId(segment: ByteString): ByteString {
  if (/^[\da-f]{32}$/.test(segment)) return segment.replace(/^(.{8})(.{4})(.{4})(.{4})/, '$1-$2-$3-$4-');
  const digits = /^[+-]?(\d[\d_]*)(?:\.0*)?$/.exec(segment)?.[1]?.replaceAll('_', '').replace(/^0+/, '');
  if (digits === undefined) return segment;
  return digits && segment.startsWith('-') ? `-${digits}` : digits || '0';
}
