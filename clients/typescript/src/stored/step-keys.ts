// The keys of steps. They are stored, so they never change. See FORMAT.md.
import { createHash } from 'node:crypto';
import { ConfigurationError } from '../values/errors.js';

type Part = string | number | bigint;

/** Tells the items of a loop apart. A number counts by its text. */
export type StepId = Part | readonly Part[];

/** The key of a step of the request with this downstream key. The step's name is its operation. */
export function stepKey(downstreamKey: string, id: StepId = []): string {
  const parts = [id].flat();
  if (parts.length === 0) return downstreamKey;
  const hash = createHash('sha256');
  for (const part of parts) {
    if (typeof part !== 'string' && typeof part !== 'bigint' && !Number.isSafeInteger(part)) {
      throw new ConfigurationError("A step's id must be a string, an integer or an array of them.");
    }
    hash.update(`${Buffer.byteLength(String(part))}:${part}`);
  }
  return `${downstreamKey}/${hash.digest('hex')}`;
}
