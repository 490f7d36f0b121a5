// What the name of a header or query parameter says about its value.
import * as rules from '../../values/rules.js';

function squeeze(name: string): string {
  return name.toLowerCase().replace(/[-_]/g, '');
}

function contains(name: string, words: readonly string[]): boolean {
  const squeezed = squeeze(name);
  return words.some((word) => squeezed.includes(word));
}

/** Whether it identifies the caller, by the words of scheme 2. */
export function isScheme2Credential(name: string): boolean {
  return contains(name, rules.SCHEME2_CREDENTIAL_WORDS) && !contains(name, rules.SCHEME2_CREDENTIAL_EXCEPTIONS);
}

/** The same, or one of the default `credentialHeaders`. */
export function isCredential(name: string): boolean {
  if (isScheme2Credential(name)) return true;
  const squeezed = squeeze(name);
  if (rules.ADDED_CREDENTIAL_ENDINGS.some((ending) => squeezed.endsWith(ending))) {
    return !contains(name, rules.ADDED_CREDENTIAL_EXCEPTIONS);
  }
  return contains(name, rules.ADDED_CREDENTIAL_WORDS) && !contains(name, rules.SCHEME2_CREDENTIAL_EXCEPTIONS);
}

export function isSecret(name: string): boolean {
  return contains(name, rules.SECRET_WORDS) || rules.SECRET_NAMES.includes(squeeze(name));
}

/** Whether a webhook's credential header may change before a redelivery. */
export function isRotating(name: string): boolean {
  return isSecret(name) || contains(name, rules.WEBHOOK_ROTATING_WORDS);
}

/** Whether a webhook's query parameter may change before a redelivery. */
export function isVolatile(name: string): boolean {
  return (
    isSecret(name) ||
    contains(name, rules.WEBHOOK_VOLATILE_WORDS) ||
    rules.WEBHOOK_VOLATILE_NAMES.includes(squeeze(name))
  );
}

export function isRecordable(name: string): boolean {
  return !rules.REPLAY_NEVER.includes(name) && !name.startsWith(rules.HEADER_OWN_PREFIX);
}
