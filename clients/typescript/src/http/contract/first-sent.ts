// When a request was first sent, according to its sender. The store refuses one that is older than the evidence window.

import * as rules from '../../values/rules.js';
import type { HttpRequest } from './message.js';

const HTTP_DATE = new RegExp(`^${rules.FIRST_SENT_HTTP_DATE}$`);
const RFC_3339 = new RegExp(`^${rules.FIRST_SENT_RFC3339}$`);
const YEAR_10000_MS = Date.UTC(10_000, 0);

/** The claim's `first_sent_at`. The first of the headers that is present decides, even if it is malformed. */
export function firstSent({ headers }: HttpRequest): string | undefined {
  const name = rules.FIRST_SENT_HEADERS.find((one) => headers.has(one));
  return name && toCreatedAt(headers.joined(name));
}

/** A number is Unix milliseconds. Undefined for a time that is malformed, before 1970 or after 9999. */
export function toCreatedAt(time: Date | number | string | undefined): string | undefined {
  const ms = typeof time === 'string' ? parse(time) : Number(time ?? Number.NaN);
  return ms >= 0 && ms < YEAR_10000_MS ? new Date(ms).toISOString() : undefined;
}

function parse(text: string): number {
  const standard = text.replace(HTTP_DATE, (_, day, name, year, time) => {
    const month = String(rules.FIRST_SENT_MONTHS.indexOf(name) + 1).padStart(2, '0');
    return `${year}-${month}-${day}T${time}Z`;
  });
  const [, date, time, fraction = '', offset = 'Z'] = RFC_3339.exec(standard) ?? [];
  // Date reads 31 April as 1 May.
  if (!date || !new Date(date).toJSON()?.startsWith(date)) return Number.NaN;
  return Date.parse(`${date}T${time}.${fraction.slice(0, 3).padEnd(3, '0')}${offset}`);
}
