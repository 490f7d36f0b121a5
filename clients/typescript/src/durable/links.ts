// A call inside a call is a step of the outer one, called a link. See conformance/durable.md.

import { stepKey } from '../stored/step-keys.js';
import { PendingError } from '../values/errors.js';
import type { Outcome } from '../values/outcome.js';
import type { ClaimCommand, StepOf } from '../values/wire.js';
import type { Attempt } from './attempt.js';
import type { Host } from './host.js';
import { type Lane, LINK } from './lane.js';
import { endingOf, newStep, waitsForCall } from './step-runner.js';

interface Inner {
  host: Host;
  /** The function's name, and then its former ones. */
  names: readonly string[];
  claim: ClaimCommand;
}

export async function callAsStep(outer: Attempt, inner: Inner, call: () => Promise<Outcome>): Promise<Outcome> {
  const link = newLink(outer, inner);
  if (!link) return call();
  link.work = async () => {
    try {
      link.outcome = await call();
      return endingOf(link.outcome);
    } catch (error) {
      link.failure = { error };
      return waitsForCall(link) ? 'later' : error instanceof PendingError ? 'error' : 'no_effect';
    }
  };
  return (await outer.step(link, 'link')) as Outcome;
}

function newLink(outer: Attempt, { host, names, claim }: Inner): Lane | undefined {
  const { enclosing, protocol } = outer;
  const { grant } = outer.call;
  const { record, start } = claim;
  const place = [
    record.tenant ?? '',
    record.principal ?? '',
    record.key,
    enclosing?.id ?? '',
    ...(start ? ['start'] : []),
  ];
  const idOf = (name: string): string => `${LINK} ${stepKey(grant.downstream_key, [name, ...place])}`;
  // A link of an earlier attempt may have one of the inner function's former names.
  const name = names.find((one) => outer.earlierLinks.includes(idOf(one))) ?? record.operation;
  if (!protocol.takesLink(idOf(name), enclosing?.id)) return undefined;
  const cluster = host.transport.cluster.id;
  const isSameCluster = !cluster || cluster === outer.host.transport.cluster.id;
  const isSameTenant = record.tenant === outer.host.records.tenant || record.tenant === outer.call.claim.record.tenant;
  const link: StepOf['link'] = { call: !start && isSameCluster && isSameTenant ? record : undefined };
  if (enclosing) {
    link.inside = enclosing.record;
    enclosing.hasLinks = true;
  }
  return newStep(outer, LINK, [name, ...place], 'retry', { link });
}
