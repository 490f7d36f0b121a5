// Validated options. `MiddlewareOptions` documents them.

import * as rules from '../../values/rules.js';
import { cut } from './message.js';

/** Where a key, or a part of one, comes from. */
export interface Source {
  kind: 'header' | 'query' | 'form' | 'json';
  name: string;
}

/** A source and an optional qualifier. */
export type Recipe = [Source, ...Source[]];

type PerRequest = string | ((context: unknown) => unknown);

export interface Settings {
  operation?: PerRequest;
  tenant?: PerRequest;
  /** Empty for `shared`. */
  principal?: PerRequest;
  hashPrincipal: boolean;
  formerly: readonly string[];
  upgrade: string;
  preset?: rules.Preset;
  subscriberHeaders: readonly string[];
  required: boolean;
  methods: readonly string[];
  /** Whether a key header also counts in the other unsafe methods, because `methods` was not given. */
  spreads: boolean;
  keyHeaders: readonly string[];
  /** The parts of the key. They replace the preset's sources. */
  keyFrom: readonly Source[];
  duplicateWindowSeconds?: number;
  fingerprint: string;
  fingerprintHeaders: readonly string[];
  ignore: readonly string[];
  credentialHeaders: readonly string[];
  /** Whether a listed login header counts for users and webhooks too. Set only to find the records of release 0.6.0. */
  countsLogins?: boolean;
  ignoreCookies: readonly string[];
  release: readonly number[];
  recordStatuses: readonly number[];
  inFlightStatuses: readonly number[];
  recordHeaders: readonly string[];
  leaseMs?: number;
  replaySeconds?: number;
  evidenceSeconds?: number;
  expiredStatus: number;
  waitMs: number;
  maxWaitMs: number;
  onFailure?: string;
  resendForSeconds?: number;
  service?: string;
  keepRequest: boolean;
  keepHeaders: readonly string[];
  keepAnonymous: boolean;
  errors: string;
  problemBase: string;
  maxBodyBytes: number;
  maxBufferedBytes: number;
  maxResponseBytes: number;
}

/** Some defaults depend on other options. */
export function withDefaults(given: Partial<Settings>): Settings {
  const { preset, keyFrom, maxBodyBytes = 0, evidenceSeconds } = given;
  return {
    hashPrincipal: true,
    formerly: [],
    upgrade: rules.CHOICE_UPGRADE[0] as string,
    subscriberHeaders: preset?.subscriberHeaders ?? [],
    required: preset?.key === 'required',
    methods: rules.DEFAULT_METHODS,
    spreads: !given.methods,
    keyHeaders: preset || keyFrom ? [] : rules.DEFAULT_KEY_HEADERS,
    keyFrom: [],
    fingerprint: preset ? 'none' : (rules.CHOICE_FINGERPRINT[0] as string),
    fingerprintHeaders: [],
    ignore: [],
    credentialHeaders: [],
    ignoreCookies: [],
    release: [],
    recordStatuses: [],
    inFlightStatuses: [],
    recordHeaders: [],
    replaySeconds: preset && Math.min(rules.DEFAULT_WEBHOOK_REPLAY_S, evidenceSeconds || rules.LIMIT_WINDOW_S),
    expiredStatus: rules.DEFAULT_EXPIRED_STATUS,
    waitMs: preset ? rules.DEFAULT_WEBHOOK_WAIT_S * 1000 : 0,
    maxWaitMs: rules.DEFAULT_WAIT_MS_MAX,
    keepRequest: false,
    keepHeaders: [],
    keepAnonymous: false,
    errors: rules.CHOICE_ERRORS[0] as string,
    problemBase: rules.DEFAULT_PROBLEM_BASE,
    maxBodyBytes: rules.DEFAULT_BODY_BYTES_MAX,
    maxBufferedBytes: Math.max(rules.DEFAULT_BUFFER_BYTES_MAX, maxBodyBytes),
    maxResponseBytes: rules.DEFAULT_OUTCOME_BYTES_MAX,
    ...given,
  };
}

/** A preset's alternatives. */
export function recipes(listed: rules.Preset['keyFrom'] = []): Recipe[] {
  return listed.map((texts) => texts.map((text) => cut(text, ':')).map(([kind, name]) => ({ kind, name })) as Recipe);
}

/** Every place besides the key headers that may hold the key. */
export function keySources({ keyFrom, preset }: Settings): readonly Source[] {
  return keyFrom.length > 0 ? keyFrom : recipes(preset?.keyFrom).flat();
}

/** The names of this kind that the fingerprint leaves out, because a duplicate has another key there. */
export function uncounted({ keyFrom, duplicateWindowSeconds }: Settings, kind: Source['kind']): string[] {
  return keyFrom.filter((source) => duplicateWindowSeconds && source.kind === kind).map(({ name }) => name);
}
