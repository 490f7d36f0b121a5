// What a response says about the effect. A key is freed only by a status that the user has listed in `release`, or by
// evidence that the handler didn't run. A status alone is no evidence, because a handler may act and pass on a provider's.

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
  /** The principal depends on the request, and this one has none or a placeholder. */
  isGuest?: boolean;
  /** The attempt is that of a proxy in front, which records the response. */
  isNested?: boolean;
}

export interface Decision {
  verdict: Verdict;
  /** Whether to add both Should-Retry headers, set to `true`. */
  invitesRetry: boolean;
  /** Whether a proxy in front could take the status for a refusal: it knows no user, or is of release 0.7.0. */
  mayMisleadProxy: boolean;
}

export function isFailure(verdict: Verdict): boolean {
  return verdict === 'failed' || verdict === 'in_flight';
}

export function decide(
  settings: Settings,
  request: HttpRequest,
  status: number,
  headers: HeaderLines,
  attempt: Attempt,
): Decision {
  const { onFailure = 'hold', recovering, isNested = false } = attempt;
  const verdict = classify(settings, request, status, headers, attempt);
  const isWebhookRefusal = Boolean(settings.preset) && status >= 300 && status < 500;
  const mayMisleadProxy = isNested && (rules.STATUS_MARKED_BEHIND_PROXY.includes(status) || isWebhookRefusal);
  if (verdict === 'completed' && recovering && (onFailure === 'resend' || onFailure === 'receipt')) {
    // Any other response may have come before the provider was asked about the earlier attempt.
    const isFinal = status < 300 || [...rules.STATUS_RECOVERY_COMPLETES, ...settings.recordStatuses].includes(status);
    return { verdict: isFinal ? 'completed' : 'failed', invitesRetry: false, mayMisleadProxy };
  }
  const mayRunAgain = isFailure(verdict) && onFailure !== 'hold';
  const invitesRetry = mayRunAgain && !rules.HEADER_SHOULD_RETRY.some((name) => headers.has(name));
  return { verdict, invitesRetry, mayMisleadProxy };
}

/** The header lines that tell the caller of a failed handler what to do. */
export function instructions(request: HttpRequest, headers: HeaderLines, decision: Decision): Record<string, string> {
  if (!isFailure(decision.verdict)) return {};
  return {
    ...(!headers.has(rules.HEADER_EFFECT) && { [rules.HEADER_EFFECT]: 'unknown' }),
    ...(decision.mayMisleadProxy && { [rules.HEADER_ERROR]: 'outcome_indeterminate' }),
    ...(decision.invitesRetry && shouldRetryHeaders(true)),
    ...exposure(request),
  };
}

function classify(
  settings: Settings,
  request: HttpRequest,
  status: number,
  headers: HeaderLines,
  { isGuest, raised }: Attempt,
): Verdict {
  // The handler may have acted, and then relayed another service's error.
  if (headers.has(rules.HEADER_ERROR)) return 'in_flight';
  if (settings.release.includes(status)) return 'released';
  if (settings.recordStatuses.includes(status)) return 'completed';
  if (settings.inFlightStatuses.includes(status) || rules.STATUS_IN_FLIGHT.includes(status)) return 'in_flight';
  if (status < 200 || status >= rules.STATUS_IN_FLIGHT_FROM) return 'in_flight';
  const isForLogin = status === rules.STATUS_UNAUTHENTICATED || asksForLogin(request, status, headers);
  // A webhook's sender never signs in, so its missing principal shows nothing.
  if (isGuest && !settings.preset && isForLogin) return 'released';
  if (rules.STATUS_REDIRECTS.includes(status) && isSameResourceElsewhere(request, headers))
    return raised ? 'failed' : 'released';
  if (status >= 500) return 'failed';
  // These ask the caller to try again, which a replay would make pointless. So does a webhook's every error.
  const asksForRetry = rules.HEADER_SHOULD_RETRY.some((name) => headers.first(name).toLowerCase() === 'true');
  if (rules.STATUS_FAILED.includes(status) || (status >= 400 && asksForRetry)) return 'failed';
  return settings.preset && status >= 300 ? 'failed' : 'completed';
}

function isSameResourceElsewhere(request: HttpRequest, headers: HeaderLines): boolean {
  const location = parseLocation(headers.first('location'), request.path);
  if (!location || headers.lines('location').length !== 1) return false;
  return isSameResource(request, location) && (Boolean(location.origin) || location.path !== request.path);
}

/** Whether it redirects to a login page that leads back here. Any other redirect may follow an effect. */
function asksForLogin(request: HttpRequest, status: number, headers: HeaderLines): boolean {
  if (!rules.LOGIN_STATUSES.includes(status)) return false;
  const to = parseLocation(headers.first('location'), request.path);
  if (!to || headers.lines('location').length !== 1 || to.query.includes('&')) return false;
  const [field] = formFields(to.query);
  const back = field?.[1]?.includes('/') && parseLocation(field[1], to.path);
  return !!back && isSameResource(request, back) && rules.LOGIN_PAGES.some((page) => foldPath(to.path).endsWith(page));
}

function isSameResource(request: HttpRequest, { path, query }: Record<'path' | 'query', string>): boolean {
  return foldPath(path) === foldPath(request.path) && formDigest(query) === formDigest(request.query ?? '');
}
