// Renaming an operation without running its keys again.
import { ConfigurationError } from '../values/errors.js';
import { SCHEME_WITHOUT_DEFAULTS } from '../values/fingerprint.js';
import { isName, NAME_BYTES_MAX } from '../values/limits.js';
import type { FormerIdentity, RecordId, WireFingerprint } from '../values/wire.js';

const FORMER_NAMES_MAX = 16;

export interface RenameOptions {
  /** All earlier names of the operation. A key that was used under one does not run again. */
  formerly?: readonly string[];
  /** Whether a new key is also reserved under those names, for code that still uses them. Defaults to true. */
  reserveFormer?: boolean;
}

export function checkRename({ formerly = [], reserveFormer = true }: RenameOptions): void {
  const isList = Array.isArray(formerly) && formerly.length <= FORMER_NAMES_MAX;
  if (!isList || !formerly.every((name) => isName(name, NAME_BYTES_MAX))) {
    throw new ConfigurationError(
      `formerly must list at most ${FORMER_NAMES_MAX} operations, such as ['order.create'].`,
    );
  }
  if (typeof reserveFormer !== 'boolean') throw new ConfigurationError('reserveFormer must be true or false.');
}

/** Undefined if there are none. */
export function formerIdentities(
  { operation, principal, key }: RecordId,
  current: readonly WireFingerprint[],
  options: RenameOptions,
): FormerIdentity[] | undefined {
  checkRename(options);
  const { formerly = [], reserveFormer: reserve } = options;
  // Release 0.3.0 stored only scheme 1, and its request may lack the fields that have their default here.
  const digest = current.find(({ scheme }) => scheme === SCHEME_WITHOUT_DEFAULTS)?.digest;
  const fingerprints = digest && digest !== current[0]?.digest ? [{ scheme: 1, digest }] : undefined;
  const operations = fingerprints ? [operation, ...formerly] : formerly;
  const names = operations.map((name) => ({ operation: name, principal, key, reserve, fingerprints }));
  return names.length > 0 ? names : undefined;
}
