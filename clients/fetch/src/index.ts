// `fetch` with one idempotency key for each intent. README.md explains the rules.

import { type Attempt, asksForLogin, attempt, combine, isCancelled, retryAfterMs, showsUse } from './attempt.js';
import { checksumOf, isSameTarget, newKey, type SendInit, serialize } from './request.js';
import { type Intent, type KeyValueStorage, openStorage } from './storage.js';

// For each user. Together they stay below the 2 MB that one AsyncStorage item can have on Android.
const NAME_CHARS_MAX = 200;
const PENDING_MAX = 100;
const PENDING_CHARS_MAX = 400_000;
const FINISHED_MAX = 500;

const BACKOFF_MS_MIN = 200;
const BACKOFF_MS_MAX = 8_000;
const TIMER_MS_MAX = 2 ** 31 - 1;

export interface Options {
  /** A stable id of the user whose intents these are. */
  user: string;
  /** Called before every attempt: who is signed in now, and their credentials. Nothing is sent for another user. */
  login(): Login | Promise<Login>;
  /** Required outside browsers, which use IndexedDB. With `'memory'`, a restart loses the keys. */
  storage?: KeyValueStorage | 'memory';
  /** How long one call tries before it returns `pending`. The default is 30 s. */
  timeoutMs?: number;
  /** The age at which an intent is no longer sent. Keep it below the server's evidence window. The default is 24 h. */
  maxAgeMs?: number;
}

type Login = { user: string | null | undefined; headers?: RequestInit['headers'] };

export interface Result {
  /** `done`: it took effect. `refused`: it did not. `pending`: it may have, so resume it later. */
  state: 'done' | 'refused' | 'pending';
  key: string;
  /** Missing if none arrived, or if another call finished the intent and its replay is not available. */
  response?: Response;
  /** Why it isn't done: one of Semel's error codes, or a reason listed in README.md. */
  reason?: string;
  /** If it is pending: what a waiting call has left for its caller, such as the URL of a bank's page. */
  data?: unknown;
  /** What `fetch`, `login` or the storage threw. */
  error?: unknown;
}

export interface Intents {
  /** Sends the intent `name`, such as `checkout:CART_ID`, by default as a POST. If it throws, it has sent nothing. */
  send(name: string, url: string | URL, init?: SendInit): Promise<Result>;
  /** Sends the stored request of a pending intent again. */
  resume(intent: { key: string }): Promise<Result>;
  /** The pending intents, oldest first. */
  pending(): Promise<{ name: string; key: string }[]>;
  /** Deletes an intent, so its name gets a new key. If it is pending, first look up whether it took effect. */
  forget(intent: { key: string }): Promise<void>;
}

export function createIntents({ user, login, storage, timeoutMs = 30_000, maxAgeMs = 86_400_000 }: Options): Intents {
  if (typeof user !== 'string' || !user) throw new TypeError("`user` must be a non-empty string, such as 'guest'");
  if (typeof login !== 'function') throw new TypeError('`login` must be a function that returns { user, headers }');
  if (!(timeoutMs > 0 && timeoutMs <= TIMER_MS_MAX && maxAgeMs > 0) || typeof timeoutMs !== 'number') {
    throw new RangeError(`\`timeoutMs\` must be a number from 1 to ${TIMER_MS_MAX}, and \`maxAgeMs\` above 0`);
  }
  const update = openStorage(user, storage);
  const isFresh = (intent: Intent) => Math.abs(Date.now() - Date.parse(intent.firstSent)) < maxAgeMs;

  /** Returns the stored intent of this name. Only a new, refused or invalid one takes the request. */
  function admit(intents: Intent[], name: string, request: string): Intent {
    const old = intents.find((one) => one.name === name);
    const checksum = checksumOf(request);
    if (old?.state === 'done' && old.checksum !== checksum) {
      throw new Error(`the intent ${name} was done with a different request; give each intent its own name`);
    }
    // Browsers and gateways repeat requests unseen, so even a 401 could hide an effect. The same request keeps its key.
    const keepsKey = old?.checksum === checksum && isFresh(old);
    const mayChange = old?.invalid || (old?.unauthorized && old.unauthorized === old.unknown);
    const isCorrected = mayChange && old.request && old.checksum !== checksum && isSameTarget(old.request, request);
    if (old && !isCorrected && (old.state !== 'refused' || (keepsKey && old.spent))) return old;
    const requests = [request, ...intents.flatMap((one) => (one === old ? [] : (one.request ?? [])))];
    if (requests.length > PENDING_MAX || JSON.stringify(requests).length > PENDING_CHARS_MAX) {
      const limit = `${PENDING_MAX} requests and ${PENDING_CHARS_MAX} characters`;
      throw new RangeError(`pending intents are limited to ${limit}; resume some, or send a smaller body`);
    }
    const { key, firstSent } = keepsKey || isCorrected ? old : { key: newKey(), firstSent: new Date().toISOString() };
    const unknown = isCorrected ? old.unknown : 0;
    const intent: Intent = { name, key, firstSent, state: 'pending', request, checksum, unknown };
    if (isCorrected && old.used) intent.used = true;
    if (isCorrected && old.unauthorized) intent.unauthorized = old.unauthorized;
    remove(intents, (one) => one === old);
    intents.push(intent);
    return intent;
  }

  async function sendOnce(intent: Intent, signal: AbortSignal, aborted: Promise<void>): Promise<Attempt> {
    try {
      const [url, init] = JSON.parse(intent.request as string);
      // Nothing is awaited between this and `fetch`, since cookies can change at any time.
      const current = await Promise.race([login(), aborted]);
      if (signal.aborted) return { kind: 'no_effect', retry: true, reason: 'no_response' };
      if (current?.user !== user) return { kind: 'no_effect', retry: false, reason: 'other_user' };
      const headers = new Headers(init.headers);
      new Headers(current.headers).forEach((value, name) => void headers.set(name, value));
      headers.set('idempotency-key', intent.key);
      if (!intent.undated) headers.set('idempotency-first-sent', intent.firstSent);
      return attempt(url, { ...init, headers, signal });
    } catch (error) {
      return { kind: 'no_effect', retry: true, reason: 'login_failed', error };
    }
  }

  async function deliver(key: string, signal?: AbortSignal | null, request?: string): Promise<Result> {
    const deadline = Date.now() + timeoutMs;
    const controller = new AbortController();
    const aborted = new Promise<void>((resolve) => controller.signal.addEventListener('abort', () => resolve()));
    const abort = () => controller.abort();
    const timers = [setTimeout(abort, timeoutMs)];
    signal?.addEventListener('abort', abort);
    if (signal?.aborted) abort();
    // Other calls and tabs share the intent, so every step starts from what is stored.
    const step = (edit: (intent: Intent, intents: Intent[]) => void) =>
      update((intents) => {
        const intent = intents.find((one) => one.key === key);
        if (intent?.state === 'pending') edit(intent, intents);
        return intent;
      });
    /** Responses are never stored, so a call that finds its intent finished asks once for the replay. */
    async function finished(intent: Intent): Promise<Result> {
      const { state, replayable, checksum } = intent;
      if (!replayable || !isFresh(intent) || !request || checksumOf(request) !== checksum) return { state, key };
      const {
        kind,
        retry: _,
        recorded: __,
        ...details
      } = await sendOnce({ ...intent, request }, controller.signal, aborted);
      return { state, key, ...(kind === (state === 'done' ? 'success' : 'replayed_refusal') && details) };
    }
    let last: Attempt | undefined;
    try {
      for (let backoff = BACKOFF_MS_MIN; ; backoff = Math.min(2 * backoff, BACKOFF_MS_MAX)) {
        let obstacle: string | undefined;
        const intent = await step((stored) => {
          obstacle = stored.spent ? 'key_expired' : isFresh(stored) ? undefined : 'too_old';
          if (obstacle) return;
          // Release 0.7.0 set `invalid` after a 401. Such a request can be corrected only until its next attempt.
          if (stored.unknown++ === 0) delete stored.invalid;
        });
        if (!intent) return { state: 'pending', key, reason: 'forgotten' };
        if (obstacle) return { state: 'pending', key, reason: obstacle };
        if (intent.state !== 'pending') return await finished(intent);
        request = intent.request;

        const now = combine(last, await sendOnce(intent, controller.signal, aborted));
        // A key can't have expired before its first attempt, so this device's clock is far behind the server's.
        // With no other attempt that may have acted, the request is safe to send without the date.
        if (now.kind === 'unknown' && now.reason === 'key_expired' && intent.unknown === 1 && !intent.undated) {
          const stored = await step((one) => {
            if (one.unknown === 1) one.undated = true;
          });
          if (stored?.undated) continue;
        }
        last = now;
        const { kind, retry, recorded: _, ...details } = now;
        // Another call may have corrected the request meanwhile. This attempt then stays counted as unknown.
        const after = await step((one, all) => one.checksum === intent.checksum && settle(all, one, now));
        const state = after?.state;
        if (kind === 'success') return { state: 'done', key, ...details };
        if (state === 'refused' && kind !== 'unknown') return { state, key, ...details };
        if (after && state !== 'pending') return await finished(after);

        const waitMs = Math.max(retryAfterMs(now.response), backoff * (0.5 + Math.random() / 2));
        const goesOn = retry && Date.now() + waitMs < deadline;
        if (goesOn) await Promise.race([aborted, new Promise((resolve) => timers.push(setTimeout(resolve, waitMs)))]);
        if (!goesOn || controller.signal.aborted) return { state: 'pending', key, ...details };
      }
    } catch (error) {
      // The stored intent is still pending, so resuming it gets the replay.
      if (last?.kind === 'success') return { state: 'done', key, response: last.response };
      return { state: 'pending', key, reason: 'storage_failed', error };
    } finally {
      timers.forEach(clearTimeout);
      signal?.removeEventListener('abort', abort);
    }
  }

  return {
    async send(name, url, init = {}) {
      if (typeof name !== 'string' || !name || name.length > NAME_CHARS_MAX) {
        throw new TypeError(`an intent's name must be a string of 1 to ${NAME_CHARS_MAX} characters`);
      }
      if (init.signal?.aborted) throw init.signal.reason ?? new Error('the signal was already aborted');
      const request = serialize(url, init);
      const intent = await update((intents) => admit(intents, name, request));
      const isChanged = intent.state === 'pending' && intent.request !== request;
      if (isChanged) return { state: 'pending', key: intent.key, reason: 'request_changed' };
      return deliver(intent.key, init.signal, request);
    },
    resume: async (intent) => deliver(keyOf(intent)),
    pending: () =>
      update((intents) => intents.filter((one) => one.state === 'pending').map(({ name, key }) => ({ name, key }))),
    async forget(intent) {
      const key = keyOf(intent);
      await update((intents) => remove(intents, (one) => one.key === key));
    },
  };
}

function keyOf(intent: { key: string }): string {
  if (typeof intent?.key !== 'string') throw new TypeError('pass a result of `send` or an item of `pending`');
  return intent.key;
}

/** Applies an attempt to its pending intent. */
function settle(intents: Intent[], intent: Intent, now: Attempt): void {
  const { kind, retry, reason, recorded, response } = now;
  if (showsUse(now)) intent.used = true;
  if (asksForLogin(now)) intent.unauthorized = (intent.unauthorized ?? 0) + 1;
  if (kind === 'no_effect') intent.unknown -= 1;
  if (kind === 'repeated_refusal') intent.unknown -= 2;
  // A cancel succeeds only if no attempt has begun. So if one is known to have, it ran for another principal or route.
  const isVoid = kind === 'repeated_refusal' && isCancelled(now) && !intent.used;
  const hadNoEffect = intent.unknown === 0 && !retry;
  const isRefused = kind === 'replayed_refusal' || isVoid || hadNoEffect;
  if ((reason === 'key_expired' && kind !== 'refusal') || (isRefused && recorded)) intent.spent = true;
  const isInvalid = kind === 'repeated_refusal' && reason === 'status' && [400, 422].includes(response?.status ?? 0);
  if (isInvalid && !isRefused) intent.invalid = true;
  if (kind !== 'success' && !isRefused) return;
  intent.state = isRefused ? 'refused' : 'done';
  if (kind === 'success' || kind === 'replayed_refusal') intent.replayable = true;
  delete intent.request;
  // The latest finished intents stay, so that a late tab finds them.
  const others = intents.filter((one) => one.state !== 'pending' && one !== intent);
  const dropped = others.slice(0, 1 - FINISHED_MAX);
  remove(intents, (one) => one === intent || dropped.includes(one));
  intents.push(intent);
}

function remove(intents: Intent[], matches: (intent: Intent) => boolean): void {
  intents.splice(0, intents.length, ...intents.filter((one) => !matches(one)));
}
