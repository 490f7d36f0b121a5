// An error as an HTML page, for a person who has submitted a form.
import * as rules from '../../values/rules.js';
import type { HeaderLines } from './message.js';

const FORM_TYPES = ['application/x-www-form-urlencoded', 'multipart/form-data'];

export function isBrowserForm(headers: HeaderLines): boolean {
  return FORM_TYPES.includes(headers.mediaType) && headers.joined('accept').includes('text/html');
}

export function wantsPage(headers: HeaderLines): boolean {
  return isBrowserForm(headers) && !rules.PAGE_UNLESS_ACCEPTED.some((word) => headers.joined('accept').includes(word));
}

export function page(error: { code: string; detail: string; retryable: boolean; effect: string }): string {
  const { code, detail, retryable, effect } = error;
  let advice = rules.PAGE_REFUSED;
  if (retryable) advice = rules.PAGE_RETRY;
  else if (code === 'declined') advice = rules.PAGE_DECLINED;
  else if (effect === 'unknown' || code === 'key_reused') advice = rules.PAGE_SENT;
  const text = `${code}: ${detail}`.replaceAll('&', '&amp;').replaceAll('<', '&lt;');
  return rules.PAGE_HTML.replace('{advice}', advice).replace('{detail}', () => text);
}
