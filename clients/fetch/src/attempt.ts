// Sends one attempt, and says what its response proves. CORS can hide any header, so a missing one proves nothing.

const ERROR_BYTES_MAX = 65_536;

export interface Attempt {
  /**
   * `replayed_refusal` is the recorded outcome of the key. `no_effect` speaks for one attempt, and `repeated_refusal`
   * for two. A single `refusal` proves nothing, because the server may be holding the key as indeterminate.
   */
  kind: 'success' | 'replayed_refusal' | 'repeated_refusal' | 'refusal' | 'no_effect' | 'unknown';
  retry: boolean;
  /** The server has recorded the refusal, so the key can't be used again. */
  recorded?: boolean;
  reason?: string;
  /** What a waiting call has left for its caller. */
  data?: unknown;
  response?: Response;
  error?: unknown;
}

export async function attempt(url: string, init: RequestInit): Promise<Attempt> {
  try {
    // A redirect's target says nothing about the effect: a login page is a 200, and a receipt may be a 404.
    const head = await fetch(url, { ...init, redirect: 'manual' });
    const { status, statusText, headers } = head;
    // React Native follows redirects anyway, and shows that only in the URL, which it may also encode.
    const letters = (text: string) => text.replace(/%\w\w/g, unescape).replace(/\W/g, '').toLowerCase();
    const followed = head.redirected ?? letters(head.url || url) !== letters(url);
    if (status === 0 || followed) return { kind: 'unknown', retry: false, reason: 'redirected' };
    // A response that breaks off is a lost response.
    const body = await head.blob();
    const text = body.size <= ERROR_BYTES_MAX ? await new Response(body).text() : '';
    const response = new Response(body.size ? body : null, { status, statusText, headers });
    return { ...classify(status, headers, text), response };
  } catch (error) {
    return { kind: 'unknown', retry: true, reason: 'no_response', error };
  }
}

export function classify(status: number, headers: Headers, text: string): Attempt {
  const hint = headers.get('x-should-retry') ?? headers.get('stripe-should-retry');
  const replayed = headers.get('idempotent-replayed') === 'true';
  const mayRetry = hint !== 'false' && !replayed;
  const isTransient = status >= 500 || [408, 425, 429, 499].includes(status);
  const markedUnknown = headers.get('semel-effect') === 'unknown';

  if (status === 422 && !markedUnknown && isDeclined(text))
    return { kind: 'replayed_refusal', retry: false, recorded: true, reason: 'declined' };
  // Only a new login helps, and a handler may have acted before it passed on a provider's 401. So none is repeated.
  if (status === 401 && !replayed) return { kind: 'unknown', retry: false, reason: 'status' };
  const error = (status >= 400 || status === 202) && semelError(text);
  // An application's own 202 may have any body, so only that of a pending call counts.
  if (error && (status !== 202 || (error.code === 'pending' && error.effect === 'unknown'))) {
    const reason = error.code === 'idempotency_key_in_use' ? 'in_progress' : error.code;
    // The call may be waiting for the user, as at a bank's page, so no retry would end it.
    if (error.effect === 'unknown' && error.data != null)
      return { kind: 'unknown', retry: false, reason, data: error.data };
    const retry = mayRetry && (error.retryable ?? (isTransient || reason === 'in_progress')) === true;
    // Keys are random, so only an attempt of this intent can have used one. A replayed error was relayed by a handler.
    if (markedUnknown || replayed || error.effect !== 'none' || reason === 'key_reused')
      return { kind: 'unknown', retry, reason };
    return retry ? { kind: 'no_effect', retry, reason } : { kind: 'refusal', retry: true, reason };
  }
  if (status < 300 && !markedUnknown) return { kind: 'success', retry: false };
  if (status >= 300 && status < 400) return { kind: 'unknown', retry: false, reason: 'redirected' };
  const reason = 'status';
  if (replayed && status < 500) return { kind: 'replayed_refusal', retry: false, recorded: true, reason };
  // Even a 429 can follow an effect, as when a handler passes on its provider's error.
  if (markedUnknown || isTransient || hint === 'true') return { kind: 'unknown', retry: mayRetry, reason };
  return { kind: 'refusal', retry: true, reason };
}

/** Whether it is a 401 that the server has not marked as a failure of the handler. */
export function asksForLogin({ kind, response }: Attempt): boolean {
  return kind === 'unknown' && response?.status === 401 && response.headers.get('semel-effect') !== 'unknown';
}

/** Any other expired key has an unknown effect. */
export function isCancelled({ kind, reason }: Attempt): boolean {
  return reason === 'key_expired' && kind !== 'unknown';
}

/** Whether the server has a record of a request with this key that it did not refuse. */
export function showsUse({ kind, reason, response }: Attempt): boolean {
  const replayed = response?.headers.get('idempotent-replayed') === 'true';
  return kind === 'unknown' && (replayed || reason === 'key_reused' || reason === 'outcome_not_stored');
}

/** Reads an attempt together with the one before it. */
export function combine(before: Attempt | undefined, now: Attempt): Attempt {
  if (before?.kind !== 'refusal') return now;
  const status = before.response?.status;
  const repeated = { kind: 'repeated_refusal', retry: false } as const;
  // A handler may relay another service's cancellation, so that too counts only if it is repeated.
  const isAlike = now.response?.status === status && isCancelled(now) === isCancelled(before);
  if (now.kind === 'refusal' && isAlike) return { ...now, ...repeated };
  // A refusal that sets a cookie makes its own repeat another caller's request. A 403 may free its key.
  const isRecorded = now.reason === 'key_reused' && before.reason === 'status' && status !== 403;
  return isRecorded ? { ...before, ...repeated, recorded: true } : now;
}

/**
 * A `Declined` is stored before it is sent, so it is the outcome of every attempt with the key. An application or a
 * provider may use the same code for an error that proves nothing, so the other members must be Semel's too.
 */
function isDeclined(text: string): boolean {
  try {
    const { code, status, retryable, data } = JSON.parse(text);
    return code === 'declined' && status === 422 && retryable === false && data !== undefined;
  } catch {
    return false;
  }
}

/** Reads one of Semel's own errors, as a problem document or in Stripe's shape. */
function semelError(text: string): { code: string; effect: string; retryable?: unknown; data?: unknown } | undefined {
  try {
    const body = JSON.parse(text);
    return [body, body.error].find((one) => typeof one?.code === 'string' && ['none', 'unknown'].includes(one.effect));
  } catch {
    return undefined;
  }
}

export function retryAfterMs(response?: Response): number {
  const value = response?.headers.get('retry-after') ?? '';
  return /^\d+$/.test(value) ? Number(value) * 1000 : Date.parse(value) - Date.now() || 0;
}
