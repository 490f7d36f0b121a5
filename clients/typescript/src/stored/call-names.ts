// The record of a call, and the names under which a route or `run` may have recorded its key. See FORMAT.md.

import { isRoute, isTemplate, nameText, spellings } from '../http/contract/identity.js';
import { parseHeader } from '../http/contract/keys.js';
import { encodeUtf8, lowerAscii, sha256Hex } from '../http/contract/message.js';
import { ConfigurationError, invalidCall, messageOf } from '../values/errors.js';
import { isName, NAME_BYTES_MAX } from '../values/limits.js';
import { type MessageId, messageKey } from '../values/message-key.js';
import * as rules from '../values/rules.js';
import type { FormerIdentity, RecordName } from '../values/wire.js';

export function checkNames(name: string, formerly: readonly string[]): void {
  if (!Array.isArray(formerly) || formerly.length > rules.LIMIT_FORMER_OPERATIONS) {
    throw new ConfigurationError(`formerly must list at most ${rules.LIMIT_FORMER_OPERATIONS} names.`);
  }
  if (![name, ...formerly].every((one) => isName(one, NAME_BYTES_MAX))) {
    throw new ConfigurationError(`A function's name must be 1 to ${NAME_BYTES_MAX} printable ASCII characters.`);
  }
  const template = formerly.find(isTemplate);
  if (!template) return;
  throw new ConfigurationError(
    `formerly: the keys of "${template}" are stored under each request's own path, so a function can't find them. ` +
      "First give the route's middleware an `operation`, with this path in its `formerly`. Once the old keys have " +
      'expired, list that operation here, and take the middleware off the route.',
  );
}

export function identifyCall(
  name: string,
  formerly: readonly string[],
  caller: { key?: unknown; principal?: unknown },
): { record: RecordName; formerly: FormerIdentity[] } {
  const [[bare, sent], user] = [keysOf(caller.key), userOf(caller.principal)];
  const hashed = sha256Hex(encodeUtf8(user));
  const found: FormerIdentity[] = [];
  for (const operation of new Set([name, ...formerly].flatMap(spellings))) {
    for (const key of new Set(isRoute(operation) ? [bare] : [bare, sent])) {
      for (const principal of isName(user, NAME_BYTES_MAX) ? [hashed, user, undefined] : [hashed, undefined]) {
        const shared = principal !== hashed;
        const optional = shared || key !== bare || !formerly.includes(operation);
        // A readable id that looks hashed may name another user's record.
        const reserve = formerly.length > 0 && !(shared && /^[\da-f]{64}$/.test(principal ?? ''));
        found.push({ operation, principal, key, optional, shared, reserve });
      }
    }
  }
  return { record: { operation: name, principal: hashed, key: bare }, formerly: found.slice(1) };
}

/** The key without the quotes of a header's value, and as it was given. */
function keysOf(key: unknown): [bare: string, sent: string] {
  if (key == null || key === '') {
    throw invalidCall('key_missing', "The call has no key. Pass the Idempotency-Key header or the message's id.");
  }
  try {
    const sent = messageKey(key as MessageId);
    return [typeof key === 'string' && key.startsWith('"') ? parseHeader(encodeUtf8(key)) : sent, sent];
  } catch (error) {
    throw invalidCall('key_invalid', messageOf(error));
  }
}

function userOf(principal: unknown): string {
  const user = nameText(principal, 'principal must be');
  const unset = [...rules.CALLER_PLACEHOLDERS, ...rules.CALL_ZERO_UUIDS];
  const isNobody = !user || unset.includes(lowerAscii(user)) || user.startsWith('[object ');
  if (user && (user === 'anonymous' || !isNobody)) return user;
  throw invalidCall(
    'principal_missing',
    "The call has no principal. Pass the caller's id, or 'anonymous' without users.",
  );
}
