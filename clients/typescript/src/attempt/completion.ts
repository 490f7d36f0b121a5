// Lets an outcome be recorded although a restore has lost its claim.

import type { Call, Transport } from '../transport/transport.js';
import { hasCode } from '../values/errors.js';
import { merge } from '../values/merge.js';
import type { Grant } from '../values/wire.js';

/** The grant with the claim that it answers. */
export function withClaim<T extends Grant>(grant: T, command: object): T {
  if (!grant.proof) return grant;
  return merge(grant, { claim: merge(command, { kept_request: undefined }) }) as T;
}

/** Whether a `complete` that failed like this may succeed with the grant's proof. */
export function needsProof(error: unknown, grant: Grant): boolean {
  return grant.claim !== undefined && hasCode(error, 'stale_fence');
}

/** Sends a `complete`, and again with the grant's proof if the store does not know its fence. */
export function sendComplete(transport: Transport, command: object, grant: Grant, call: Call): Promise<unknown> {
  return transport.call('complete', command, call).catch((error: unknown) => {
    if (!needsProof(error, grant)) throw error;
    return transport.call('complete', { ...command, claim: grant.claim, proof: grant.proof }, call);
  });
}
