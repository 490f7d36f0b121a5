// Option validation. A bad or unknown option stops start-up.
import { inspect } from 'node:util';
import { ConfigurationError } from '../../values/errors.js';
import { RESEND_FORM, RESEND_SECONDS_MAX } from '../../values/recovery.js';
import { refuseRemoved, UNKNOWN_OPTION } from '../../values/removed.js';
import * as rules from '../../values/rules.js';
import { isCredential, isRecordable } from './names.js';
import { keySources, type Settings, type Source, uncounted, withDefaults } from './settings.js';

/** Returns a value in its normal form, or throws `ConfigurationError`. */
type Parser<T> = (value: unknown, option: string) => T;
type Parsers = { [Option in Exclude<keyof Settings, 'spreads' | 'countsLogins'>]: Parser<Settings[Option]> };
type Conflict = [option: keyof Settings, reason: string];

export const TENANT = new RegExp(`^[a-z0-9._-]{1,${rules.LIMIT_TENANT_BYTES}}$`);
const TOKEN = "[\\w!#$%&'*+.^`|~-]+";

export function refuse(option: string, reason: string): never {
  throw new ConfigurationError(`${option}: ${reason}`);
}

function expect<T>(expected: string, isValid: (value: unknown) => boolean): Parser<T> {
  return (value, option) =>
    isValid(value) ? (value as T) : refuse(option, `expected ${expected}, not ${inspect(value)}.`);
}

function text(pattern: string, expected: string): Parser<string> {
  return expect(expected, (value) => typeof value === 'string' && new RegExp(`^(${pattern})$`).test(value));
}

function printable(maxBytes: number): Parser<string> {
  return text(`[ -~]{1,${maxBytes}}`, `1 to ${maxBytes} printable ASCII characters`);
}

function choice(choices: readonly string[]): Parser<string> {
  return expect(`'${choices.join("' or '")}'`, (value) => choices.includes(value as string));
}

function integer(min: number, max: number): Parser<number> {
  return expect(
    `an integer from ${min} to ${max}`,
    (value) => Number.isInteger(value) && Number(value) >= min && Number(value) <= max,
  );
}

function list<T>(item: Parser<T>, maxLength = rules.LIMIT_NAMES): Parser<T[]> {
  return (value, option) => {
    const items = expect<unknown[]>('an array', Array.isArray)(value, option).map((one) => item(one, option));
    if (items.length > maxLength) refuse(option, `takes at most ${maxLength} entries.`);
    return [...new Map(items.map((one) => [JSON.stringify(one), one])).values()];
  };
}

/** The name and value of an object's only member. */
function onlyMember(value: unknown): [name?: string, value?: unknown] {
  const [first, second] = Object.entries(value ?? {});
  return first && !second ? first : [];
}

function fixedOrFunction(fixed: Parser<string>): Parsers['operation'] {
  return (value, option) => {
    if (typeof value === 'function') return value as Settings['operation'];
    const [name, member] = onlyMember(value);
    return fixed(name === 'fixed' ? member : value, option);
  };
}

export const headerName: Parser<string> = (value, option) =>
  text(` *${TOKEN} *`, 'a header name')(value, option).trim().toLowerCase();
const methodName: Parser<string> = (value, option) => text(TOKEN, 'a method')(value, option).toUpperCase();
const flag = expect<boolean>('true or false', (value) => typeof value === 'boolean');
const pointer = text('/([^~]|~[01])*', "a JSON pointer such as '/data/id'");
const operation = printable(rules.NAME_OPERATION_BYTES_MAX);
const statuses = list(integer(300, 599), 300);
const seconds = integer(1, rules.LIMIT_WINDOW_S);

function principal(value: unknown, option: string): Settings['principal'] {
  if (value === 'shared') return '';
  if (value === 'anonymous') return undefined;
  // A bare string, such as a header's name, would make all callers one user.
  if (typeof value !== 'function' && onlyMember(value)[0] !== 'fixed') {
    refuse(option, "expected a function that returns the user's id, { fixed: NAME }, 'anonymous' or 'shared'.");
  }
  return fixedOrFunction(printable(rules.NAME_PRINCIPAL_BYTES_MAX))(value, option);
}

function source(value: unknown, option: string): Source {
  const [kind, given] = onlyMember(value);
  if (kind === 'header') return { kind, name: headerName(given, option) };
  if (kind === 'form' || kind === 'query') return { kind, name: text('.+', 'a name')(given, option) };
  if (kind !== 'json') refuse(option, "expected { json: '/id' }, { form: NAME }, { query: NAME } or { header: NAME }.");
  const name = pointer(given, option);
  if (/^\/\d+(\/|$)/.test(name)) {
    refuse(option, `${name} points into a batch, whose other items would be lost. Handle each with consume().`);
  }
  return { kind, name };
}

function preset(value: unknown, option: string): Settings['preset'] {
  const names = rules.PRESETS.map(({ name }) => name);
  return rules.PRESETS[names.indexOf(choice(names)(value, option))];
}

const PARSERS: Parsers = {
  operation: fixedOrFunction(operation),
  tenant: fixedOrFunction(text(TENANT.source, `a function, or a name that matches ${TENANT}`)),
  principal,
  hashPrincipal: flag,
  formerly: list(operation, rules.LIMIT_FORMER_OPERATIONS),
  upgrade: choice(rules.CHOICE_UPGRADE),
  preset,
  subscriberHeaders: list(headerName),
  required: flag,
  methods: list(methodName),
  keyHeaders: list(headerName),
  keyFrom: (value, option) =>
    list(source, rules.LIMIT_KEY_PARTS)(Array.isArray(value) && value.length > 0 ? value : [value], option),
  duplicateWindowSeconds: seconds,
  fingerprint: choice(rules.CHOICE_FINGERPRINT),
  fingerprintHeaders: list(headerName),
  ignore: list(pointer, rules.LIMIT_POINTERS),
  credentialHeaders: list(headerName),
  ignoreCookies: list(text('((?![*;=,])[!-~])+\\*?', "a cookie's name, or its start followed by *")),
  release: statuses,
  recordStatuses: statuses,
  inFlightStatuses: statuses,
  recordHeaders: list(headerName),
  leaseMs: integer(1, rules.LIMIT_LEASE_S * 1000),
  replaySeconds: seconds,
  evidenceSeconds: seconds,
  expiredStatus: integer(400, 499),
  waitMs: integer(0, rules.LIMIT_WAIT_MS),
  maxWaitMs: integer(0, rules.LIMIT_WAIT_MS),
  onFailure: choice(rules.CHOICE_ON_FAILURE),
  resendForSeconds: integer(1, RESEND_SECONDS_MAX),
  service: text(
    `[!-)+-~]{1,${rules.LIMIT_SERVICE_BYTES}}`,
    `1 to ${rules.LIMIT_SERVICE_BYTES} printable ASCII characters without spaces or *`,
  ),
  keepRequest: flag,
  keepHeaders: list(headerName),
  keepAnonymous: flag,
  errors: choice(rules.CHOICE_ERRORS),
  problemBase: text('.*', 'the start of a URL'),
  maxBodyBytes: integer(0, rules.LIMIT_BODY_BYTES),
  maxBufferedBytes: integer(0, Number.MAX_SAFE_INTEGER),
  maxResponseBytes: integer(0, rules.LIMIT_OUTCOME_BYTES),
};

/** Throws `ConfigurationError`. Null and undefined stand for an option's default. */
export function parseOptions(options: object): Settings {
  refuseRemoved(options);
  const parsers = new Map<string, Parser<unknown>>(Object.entries(PARSERS));
  const given: Record<string, unknown> = {};
  for (const [option, value] of Object.entries(options)) {
    const parse = parsers.get(option) ?? refuse(option, UNKNOWN_OPTION);
    if (value != null) given[option] = parse(value, option);
  }
  const settings = withDefaults(given);
  for (const conflicts of [keyConflicts, fingerprintConflicts, responseConflicts, recoveryConflicts]) {
    for (const conflict of conflicts(settings)) refuse(...conflict);
  }
  return settings;
}

/** Refuses a route that leaves open what only its author knows. */
export function requireStatements(settings: Settings): void {
  requireCallers(settings);
  requireRefusals(settings);
}

/** What tells a route's callers apart. A webhook's keys are scoped by their subscriber. */
function requireCallers({ principal, credentialHeaders, preset }: Settings): void {
  if (principal !== undefined || credentialHeaders.length > 0 || preset) return;
  refuse(
    'principal',
    "say how to tell callers apart, or one could get another's response. Add principal: (request) => USER_ID, which " +
      "returns the id of the signed-in user; or credentialHeaders: ['Authorization'], with every header that " +
      "identifies a caller; or principal: 'shared' if all callers may get the same responses.",
  );
}

/** Which statuses come before the handler, where no principal function can tell. */
function requireRefusals({ preset, principal, release, inFlightStatuses, recordStatuses }: Settings): void {
  if (preset && release.length === 0) {
    refuse(
      'release',
      `${rules.QUESTION_WEBHOOK} Add them to the options that have the preset:\n` +
        '    release: [400, 404]  // if a wrong signature gets 400, and an unknown path 404',
    );
  }
  const isListed = [...release, ...inFlightStatuses, ...recordStatuses].includes(rules.STATUS_UNAUTHENTICATED);
  if (preset || typeof principal === 'function' || isListed) return;
  refuse(
    'release',
    `${rules.QUESTION_LOGIN} Add one of these to the options:\n` +
      '    release: [401]           // yes: a 401 frees the key, so the retry after a new login runs\n' +
      '    inFlightStatuses: [401]  // no: a 401 holds the key until a person settles it\n' +
      'Or put your login before the middleware, and name its user with principal: (request) => USER_ID.',
  );
}

function* keyConflicts(settings: Settings): Generator<Conflict> {
  const { preset, duplicateWindowSeconds } = settings;
  if (keySources(settings).length === 0) {
    if (preset) yield ['keyFrom', "this preset needs the place of the event's id, such as { json: '/id' }."];
    if (settings.keyHeaders.length === 0) yield ['keyHeaders', 'is empty. Name a header, or set keyFrom.'];
  }
  if (settings.subscriberHeaders.length > 0 && !preset) yield ['subscriberHeaders', 'needs a webhook preset.'];
  if (settings.formerly.some((name) => name === settings.operation)) {
    yield ['formerly', 'has the current operation. List only its earlier names.'];
  }
  if (duplicateWindowSeconds && (settings.fingerprint === 'none' || preset)) {
    yield ['duplicateWindowSeconds', "compares the content of requests. Remove it, or fingerprint: 'none' and preset."];
  }
  if (duplicateWindowSeconds && settings.keyFrom.length > 1) {
    yield ['duplicateWindowSeconds', 'would merge requests that differ in any part of the key. Use one key source.'];
  }
}

function* fingerprintConflicts(settings: Settings): Generator<Conflict> {
  for (const option of ['fingerprintHeaders', 'ignore'] as const) {
    if (settings[option].length > 0 && settings.fingerprint === 'none') {
      yield [option, "has no effect where the key alone counts. Set fingerprint: 'request'."];
    }
  }
  if (settings.ignore.length + uncounted(settings, 'json').length > rules.LIMIT_POINTERS) {
    yield ['ignore', `takes at most ${rules.LIMIT_POINTERS} pointers, including that of keyFrom.`];
  }
  for (const option of ['credentialHeaders', 'ignoreCookies'] as const) {
    if (settings[option].length > 0 && typeof settings.principal === 'string') {
      yield [option, 'has no effect with a shared or fixed principal. Remove one of them.'];
    }
  }
  if (settings.maxBodyBytes > settings.maxBufferedBytes) yield ['maxBodyBytes', 'must not exceed maxBufferedBytes.'];
}

function* responseConflicts(settings: Settings): Generator<Conflict> {
  const listed = new Set(settings.release);
  for (const option of ['recordStatuses', 'inFlightStatuses'] as const) {
    for (const status of settings[option]) {
      if (listed.has(status)) yield [option, `${status} is in another status list too. Remove one.`];
      listed.add(status);
    }
  }
  for (const name of settings.recordHeaders) {
    if (!isRecordable(name)) yield ['recordHeaders', `${name} cannot be listed. Remove it.`];
  }
  if (settings.evidenceSeconds && settings.evidenceSeconds < (settings.replaySeconds ?? 0)) {
    yield ['evidenceSeconds', 'must not be shorter than replaySeconds.'];
  }
}

function* recoveryConflicts(settings: Settings): Generator<Conflict> {
  const { onFailure, resendForSeconds, keepRequest, keepHeaders, keepAnonymous } = settings;
  if (onFailure === 'resend' && !resendForSeconds) yield ['onFailure', `needs resendForSeconds. ${RESEND_FORM}`];
  if (onFailure && onFailure !== 'resend' && resendForSeconds) yield ['resendForSeconds', "needs onFailure: 'resend'."];
  for (const name of keepHeaders) {
    if (isCredential(name) || settings.credentialHeaders.includes(name)) {
      yield ['keepHeaders', `${name} is a credential, which is never kept. Remove it.`];
    }
  }
  if (keepHeaders.length > 0 && !keepRequest) yield ['keepHeaders', 'needs keepRequest: true.'];
  if (keepAnonymous && !keepRequest) yield ['keepAnonymous', 'needs keepRequest: true.'];
  if (keepRequest && typeof settings.principal !== 'function' && !keepAnonymous) {
    yield ['keepRequest', 'keeps only the requests of known callers. Set a principal function, or keepAnonymous.'];
  }
}
