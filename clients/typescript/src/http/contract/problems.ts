// The errors that Semel itself answers with.

import * as rules from '../../values/rules.js';
import type { HttpResponse } from './message.js';
import { page } from './pages.js';
import type { Settings } from './settings.js';

export const CODES = new Map(rules.CODES.map((code) => [code.name, code]));

interface RetryAdvice {
  afterMs?: number;
  /** A retry helps only once the key is resolved, so an SDK should not block its caller on one. */
  needsOperator?: boolean;
}

export function shouldRetryHeaders(value: boolean): Record<string, string> {
  return Object.fromEntries(rules.HEADER_SHOULD_RETRY.map((name) => [name, String(value)]));
}

export class Problem extends Error {
  constructor(
    readonly text: rules.ProblemText,
    value?: string | number,
    private readonly retry: RetryAdvice = {},
  ) {
    super(value === undefined ? text.detail : text.detail.replace('{value}', () => String(value)));
  }

  toResponse(
    settings: Pick<Settings, 'expiredStatus' | 'problemBase'> & Partial<Settings>,
    asPage = false,
  ): HttpResponse {
    const { code, effect } = this.text;
    const { title, retryable, stripeType, stripeCode } = CODES.get(code) as rules.ErrorCode;
    const shouldRetry = retryable && !this.retry.needsOperator;
    const isStripe = settings.errors === 'stripe';
    let status = code === 'key_expired' ? settings.expiredStatus : this.text.status;
    if (isStripe && code === 'key_reused') status = rules.STRIPE_KEY_REUSED_STATUS;
    const headers: Record<string, string> = {
      'content-type': isStripe ? 'application/json' : 'application/problem+json',
      'cache-control': 'no-store',
      [rules.HEADER_ERROR]: code,
      ...shouldRetryHeaders(shouldRetry),
    };
    if (retryable)
      headers['retry-after'] = String(Math.ceil((this.retry.afterMs || rules.DEFAULT_RETRY_AFTER_MS) / 1000));
    if (effect === 'unknown') headers[rules.HEADER_EFFECT] = effect;
    if (asPage && !isStripe) {
      headers['content-type'] = rules.PAGE_TYPE;
      const body = page({ code, detail: this.message, retryable: shouldRetry, effect });
      return { status, headers, body: Buffer.from(body) };
    }
    const url = settings.problemBase + code.replaceAll('_', '-');
    const document = isStripe
      ? { error: { type: stripeType, code: stripeCode, message: this.message, doc_url: url, effect } }
      : { type: url, title, status, detail: this.message, code, retryable: shouldRetry, effect };
    return { status, headers, body: Buffer.from(JSON.stringify(document)) };
  }
}

/** Returns undefined where `work` throws a `Problem`. */
export function unlessProblem<T>(work: () => T): T | undefined {
  try {
    return work();
  } catch (error) {
    if (error instanceof Problem) return undefined;
    throw error;
  }
}
