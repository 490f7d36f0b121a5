// Leaves CSRF tokens out of a form's identity, as crates/proxy/src/FORMAT.md defines it.
import type { Body } from '../http/contract/encoding.js';
import { canonicalFields, FORM_TYPE } from '../http/contract/forms.js';
import type { Identity } from '../http/contract/identity.js';
import type { HeaderLines } from '../http/contract/message.js';
import { parseMultipart } from '../http/contract/multipart.js';
import * as rules from '../values/rules.js';

/** What to claim, in order, until one is no conflict. Releases up to 0.4.0 hashed the tokens too. */
export function withoutTokens(
  headers: HeaderLines,
  body: Body,
  identify: (body: Body) => Identity,
): [Identity, Identity?] {
  const sent = identify(body);
  // Under a duplicate window tokens count, or an instance of release 0.4.0 would run a double click again.
  if (sent.formerly.some((one) => one.window_s)) return [sent];
  const names = body.decoded && fieldNames(headers, body.decoded);
  if (!names?.some((name) => rules.FORM_TOKENS.includes(name))) return [sent];
  const stable = identify({ ...body, uncounted: rules.FORM_TOKENS });
  return [withDerived(stable, sent), withDerived(sent, stable)];
}

/** Adds the names that are derived from the other's fingerprint. */
function withDerived(own: Identity, other: Identity): Identity {
  const fingerprints = other.bound ? [other.fingerprint, other.bound] : [other.fingerprint];
  const added = other.formerly.filter(({ key }) => own.formerly.every((known) => known.key !== key));
  return { ...own, formerly: [...own.formerly, ...added.map((one) => ({ ...one, fingerprints }))] };
}

function fieldNames(headers: HeaderLines, content: Buffer): string[] | undefined {
  if (headers.mediaType === FORM_TYPE) return canonicalFields(content.toString('latin1'))?.map(([name]) => name);
  return headers.mediaType === 'multipart/form-data'
    ? parseMultipart(headers, content)?.map(({ name = '' }) => name)
    : [];
}
