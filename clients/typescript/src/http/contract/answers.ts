// The response to a request whose claim was not granted.
import { explainHeld, heldByStep } from '../../values/errors.js';
import * as rules from '../../values/rules.js';
import { preferredWaitMs, proofOfRefusal } from './claims.js';
import { bindsCredentials, type Resolved } from './identity.js';
import type { HttpRequest, HttpResponse } from './message.js';
import { exposure, replay, type StoredOutcome } from './outcomes.js';
import { wantsPage } from './pages.js';
import { CODES, Problem } from './problems.js';
import type { Settings } from './settings.js';

export interface Answer {
  /** The store's answer or error code, or `setting_refused`. Any other is an outage. */
  kind: string;
  outcome?: StoredOutcome;
  /** The `reason` of `expired`, the `held` of `indeterminate`, or an error's detail. */
  reason?: string;
  retryAfterMs?: number;
  /** The time since the `since` of `in_progress`. */
  ageMs?: number;
  /** The name of the step that holds the request. */
  step?: string;
}

export function respond(settings: Settings, request: HttpRequest, resolved: Resolved, answer: Answer): HttpResponse {
  let response = answer.outcome
    ? replay(request, answer.outcome)
    : toProblem(answer, bindsCredentials(settings, resolved));
  if (response instanceof Problem) {
    response = refusal(settings, request, response);
    if (![200, 409].includes(response.status)) return response;
  }
  const seconds = Math.floor((preferredWaitMs(settings, request) ?? 0) / 1000);
  if (seconds) response.headers['preference-applied'] = `wait=${seconds}`;
  return response;
}

export function refusal(settings: Settings, request: HttpRequest, problem: Problem): HttpResponse {
  // A request that is too old may never have run.
  const isSettled =
    ['key_expired', 'outcome_not_stored'].includes(problem.text.code) && problem.text !== rules.PROBLEM_TOO_OLD;
  if (settings.preset && isSettled) {
    // A webhook sender takes anything but a 2xx for a failed delivery, and may disable the endpoint.
    const isCancelled = problem.text.effect === 'none';
    return { status: 200, headers: isCancelled ? {} : { [rules.HEADER_REPLAYED]: 'true' }, body: Buffer.alloc(0) };
  }
  const response = problem.toResponse(settings, wantsPage(request.headers));
  Object.assign(response.headers, problem.text.effect === 'none' && proofOfRefusal(request), exposure(request));
  return response;
}

export function toProblem({ kind, reason = '', retryAfterMs, ageMs = 0, step }: Answer, binds: boolean): Problem {
  switch (kind) {
    case 'conflict':
      return new Problem(binds ? rules.PROBLEM_REUSED_OR_OTHER_CALLER : rules.PROBLEM_REUSED);
    case 'in_progress': {
      // Half the age, so that retries back off without overshooting a short request.
      const hint = Math.min(Math.max(Math.floor(ageMs / 2), 0), rules.LIMIT_RETRY_HINT_MS);
      return new Problem(rules.PROBLEM_IN_PROGRESS, undefined, { afterMs: Math.min(hint, retryAfterMs ?? hint) });
    }
    case 'indeterminate': {
      const detail = step ? heldByStep(step) : rules.PROBLEM_INDETERMINATE.detail + explainHeld(reason);
      const text = { ...rules.PROBLEM_INDETERMINATE, detail };
      const afterMs = retryAfterMs || rules.DEFAULT_INDETERMINATE_RETRY_AFTER_MS;
      return new Problem(text, undefined, { afterMs, needsOperator: true });
    }
    case 'invalid_argument':
    case 'quota_exceeded':
    case 'rate_limited': {
      const { status, effect } = CODES.get(kind) as rules.ErrorCode;
      return new Problem({ code: kind, status, effect, detail: reason }, undefined, { afterMs: retryAfterMs });
    }
    case 'completed':
      return new Problem(rules.PROBLEM_NOT_STORED);
    case 'expired':
      if (reason === 'cancelled') return new Problem(rules.PROBLEM_CANCELLED);
      if (reason === 'too_old') return new Problem(rules.PROBLEM_TOO_OLD);
      return new Problem(reason === 'forgotten' ? rules.PROBLEM_FORGOTTEN : rules.PROBLEM_EXPIRED);
    case 'setting_refused':
      return new Problem(rules.PROBLEM_SETTING_REFUSED, reason);
    default:
      return new Problem(rules.PROBLEM_STORE_DOWN);
  }
}
