// URL-encoded forms and queries.

import * as rules from '../../values/rules.js';
import { type ByteString, compare, cut, toBuffer } from './message.js';

/** A decoded name and value. `a` has no value; `a=` has an empty one. */
export type Field = readonly [name: ByteString, value: ByteString | undefined];

export const FORM_TYPE = 'application/x-www-form-urlencoded';

/** Leaves a malformed escape as it is. */
export function percentDecode(text: ByteString): ByteString {
  if (!text.includes('%')) return text;
  const bytes = toBuffer(text);
  let length = 0;
  for (let at = 0; at < text.length; at++) {
    const hex = text[at] === '%' && text.slice(at + 1, at + 3);
    const isEscape = hex && /^[\da-f]{2}$/i.test(hex);
    bytes[length++] = isEscape ? Number.parseInt(hex, 16) : text.charCodeAt(at);
    if (isEscape) at += 2;
  }
  return bytes.toString('latin1', 0, length);
}

function parseField(piece: ByteString): Field {
  const [name, value] = cut(piece.split('+').join(' '), '=');
  return [percentDecode(name), value && percentDecode(value)];
}

export function* formFields(text: ByteString = ''): Generator<Field> {
  for (const [piece] of text.matchAll(/[^&]+/g)) yield parseField(piece);
}

/** The other fields, as they were spelled. */
export function withoutFields(text: ByteString, names: readonly ByteString[]): ByteString {
  if (names.length === 0) return text;
  return text
    .split('&')
    .filter((piece) => !names.includes(parseField(piece)[0]))
    .join('&');
}

/** The fields in canonical order, or undefined if the text must be compared byte for byte. */
export function canonicalFields(text: ByteString): Field[] | undefined {
  // `curl -d` labels JSON and XML as a form, and there `+` is not a space.
  if (/^[ \t\n\f\r]*[{[<"]|%(?![\da-f]{2})/i.test(text)) return undefined;
  const found: Field[] = [];
  for (const field of formFields(text)) {
    if (found.push(field) > rules.SCHEME2_FORM_FIELDS_MAX) return undefined;
  }
  return inCanonicalOrder(found, ([name]) => name);
}

/** With `[` ordered first, everything nested under a name directly follows that name. */
function sortKey(stem: ByteString): Uint8Array {
  const bracket = '['.charCodeAt(0);
  return toBuffer(stem).map((byte) => (byte === bracket ? 0 : byte + Number(byte < bracket)));
}

/** Sorts by name, but keeps the order among equal names, under one `name[]`, and between `a` and `a[b]`. */
export function inCanonicalOrder<T>(items: readonly T[], nameOf: (item: T) => ByteString): T[] {
  const entries = items.map((item) => {
    const [stem] = cut(nameOf(item), '[]');
    return { item, stem, key: sortKey(stem), group: 0 };
  });
  let group = 0;
  let nested = '';
  for (const entry of entries.toSorted((a, b) => Buffer.compare(a.key, b.key))) {
    if (!nested || !`${nameOf(entry.item)}[`.startsWith(nested)) {
      group++;
      nested = `${entry.stem}[`;
    }
    entry.group = group;
  }
  return entries.sort((a, b) => a.group - b.group).map(({ item }) => item);
}

export function sortedByName(fields: readonly Field[]): Field[] {
  return fields.toSorted(([a], [b]) => compare(a, b));
}
