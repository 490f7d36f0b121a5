// Renaming an operation without running its keys again.
import { ConfigurationError } from './errors.js';
import { isName, NAME_BYTES_MAX } from './limits.js';
import type { FormerIdentity, RecordId } from './wire.js';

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

/** Undefined if there are none, because older servers refuse the member. */
export function formerIdentities({ principal, key }: RecordId, options: RenameOptions): FormerIdentity[] | undefined {
  checkRename(options);
  const { formerly, reserveFormer: reserve } = options;
  return formerly?.length ? formerly.map((operation) => ({ operation, principal, key, reserve })) : undefined;
}
