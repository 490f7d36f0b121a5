// What a response says about the effect. Every status that frees a key is decided here.

import * as rules from '../../values/rules.js';
import { formFields } from './forms.js';
import type { HeaderLines, HttpRequest } from './message.js';
import { exposure } from './outcomes.js';
import { foldPath } from './paths.js';
import { shouldRetryHeaders } from './problems.js';
import { parseLocation } from './redirects.js';
import { formDigest } from './scheme2.js';
import type { Settings } from './settings.js';

/** The last two leave the key indeterminate: the handler has ended, or may still be running. */
export type Verdict = 'completed' | 'released' | 'failed' | 'in_flight';

export interface Attempt {
  /** This and `recovering` come from the store's answer, not from the options. */
  onFailure?: string;
  recovering?: boolean;
  /** An error handler made the response from an exception other than the framework's deliberate HTTP error. */
  raised?: boolean;
  /** The principal depends on the request, and this one has none. */
  isGuest?: boolean;
}

export interface Decision {
  verdict: Verdict;
  /** Whether to add both Should-Retry headers, set to `true`. */
  invitesRetry: boolean;
}

export function isFailure(verdict: Verdict): boolean {
  return verdict === 'failed' || verdict === 'in_flight';
}

export function decide(
  settings: Settings,
  request: HttpRequest,
  status: number,
  headers: HeaderLines,
  { onFailure = 'hold', recovering, raised, isGuest }: Attempt,
): Decision {
  // An open call has its own record, and only the handler can ask for its result.
  if (status === rules.CALL_ACCEPTED_STATUS && headers.joined(rules.HEADER_ERROR) === rules.CALL_ACCEPTED_CODE)
    return { verdict: 'released', invitesRetry: false };
  const verdict = classify(settings, request, status, headers);
  if (verdict === 'completed' && isGuest && asksForLogin(settings, request, status, headers))
    return { verdict: 'released', invitesRetry: false };
  if (verdict === 'released' && raised) {
    // Authentication often refuses by throwing. Other statuses may be a provider's, after the handler has acted.
    const isRefusal = [...rules.STATUS_RELEASED_AFTER_EXCEPTION, ...settings.release].includes(status);
    return { verdict: isRefusal ? 'released' : 'failed', invitesRetry: false };
  }
  if (verdict === 'completed' && recovering && (onFailure === 'resend' || onFailure === 'receipt')) {
    // Any other response may have come before the provider was asked about the earlier attempt.
    const isFinal = status < 300 || [...rules.STATUS_RECOVERY_COMPLETES, ...settings.recordStatuses].includes(status);
    return { verdict: isFinal ? 'completed' : 'failed', invitesRetry: false };
  }
  const mayRunAgain = isFailure(verdict) && onFailure !== 'hold';
  return { verdict, invitesRetry: mayRunAgain && !rules.HEADER_SHOULD_RETRY.some((name) => headers.has(name)) };
}

/** The headers that tell the caller of a failed handler what to do. */
export function instructions(request: HttpRequest, headers: HeaderLines, decision: Decision): Record<string, string> {
  if (!isFailure(decision.verdict)) return {};
  return {
    ...(!headers.has(rules.HEADER_EFFECT) && { [rules.HEADER_EFFECT]: 'unknown' }),
    ...(decision.invitesRetry && shouldRetryHeaders(true)),
    ...exposure(request),
  };
}

function classify(settings: Settings, request: HttpRequest, status: number, headers: HeaderLines): Verdict {
  // The handler may have acted, and then relayed another service's error.
  if (headers.has(rules.HEADER_ERROR)) return 'in_flight';
  if (settings.release.includes(status)) return 'released';
  if (settings.recordStatuses.includes(status)) return 'completed';
  if (settings.inFlightStatuses.includes(status) || rules.STATUS_IN_FLIGHT.includes(status)) return 'in_flight';
  if (status < 200 || status >= rules.STATUS_IN_FLIGHT_FROM) return 'in_flight';
  if (status >= 500) return 'failed';
  if (rules.STATUS_RELEASED.includes(status)) return 'released';
  if (settings.preset && status >= 300) {
    // A forged or misrouted delivery must not use up the id of the real one.
    return status < 400 || rules.STATUS_RELEASED_BY_WEBHOOK.includes(status) ? 'released' : 'failed';
  }
  if (rules.STATUS_REDIRECTS.includes(status))
    return isSameResourceElsewhere(request, headers) ? 'released' : 'completed';
  // The handler may have acted, and then relayed a provider's rate limit.
  const asksForRetry = rules.HEADER_SHOULD_RETRY.some((name) => headers.first(name).toLowerCase() === 'true');
  return rules.STATUS_FAILED.includes(status) || (status >= 400 && asksForRetry) ? 'failed' : 'completed';
}

function isSameResourceElsewhere(request: HttpRequest, headers: HeaderLines): boolean {
  const location = parseLocation(headers.first('location'), request.path);
  if (!location || headers.lines('location').length !== 1) return false;
  return isSameResource(request, location) && (Boolean(location.origin) || location.path !== request.path);
}

/** Whether it redirects to a login page that leads back here. Any other redirect may follow an effect. */
function asksForLogin(settings: Settings, request: HttpRequest, status: number, headers: HeaderLines): boolean {
  if (!rules.LOGIN_STATUSES.includes(status) || settings.recordStatuses.includes(status)) return false;
  const to = parseLocation(headers.first('location'), request.path);
  if (!to || headers.lines('location').length !== 1 || to.query.includes('&')) return false;
  const [field] = formFields(to.query);
  const back = field?.[1]?.includes('/') && parseLocation(field[1], to.path);
  return !!back && isSameResource(request, back) && rules.LOGIN_PAGES.some((page) => foldPath(to.path).endsWith(page));
}

function isSameResource(request: HttpRequest, { path, query }: Record<'path' | 'query', string>): boolean {
  return foldPath(path) === foldPath(request.path) && formDigest(query) === formDigest(request.query ?? '');
}
