// A call inside a call is a step of the outer one, called a link. See conformance/durable.md.

import { stepKey } from '../stored/step-keys.js';
import { PendingError } from '../values/errors.js';
import type { Outcome } from '../values/outcome.js';
import type { ClaimCommand, StepOf } from '../values/wire.js';
import type { Attempt } from './attempt.js';
import type { Host } from './host.js';
import { type Lane, stepId } from './lane.js';
import { endingOf, newStep, waitsForCall } from './step-runner.js';

const OPERATION = 'semel.call';
/** Further inner calls run as if nobody had called them from a durable function. */
const LINKS_MAX = 256;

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
  // An optional step counts as an effect already, and may fail.
  if (enclosing?.claim.step_of?.optional) return undefined;
  const { record, start } = claim;
  const place = [
    record.tenant ?? '',
    record.principal ?? '',
    record.key,
    enclosing?.id ?? '',
    ...(start ? ['start'] : []),
  ];
  const known = new Set([...(grant.order ?? []), ...(grant.earlier_steps ?? [])].map(stepId));
  const idOf = (name: string): string => `${OPERATION} ${stepKey(grant.downstream_key, [name, ...place])}`;
  // A link of an earlier attempt may have one of the inner function's former names.
  const name = names.find((one) => known.has(idOf(one))) ?? record.operation;
  const count = [...new Set([...protocol.begun, ...known])].filter((one) => one.startsWith(`${OPERATION} `)).length;
  const id = idOf(name);
  if (protocol.begun.has(id) || (!known.has(id) && (count >= LINKS_MAX || grant.nested))) return undefined;
  const cluster = host.transport.cluster.id;
  const isSameCluster = !cluster || cluster === outer.host.transport.cluster.id;
  const isSameTenant = record.tenant === outer.host.records.tenant || record.tenant === outer.call.claim.record.tenant;
  const link: StepOf['link'] = { call: !start && isSameCluster && isSameTenant ? record : undefined };
  if (enclosing) {
    link.inside = enclosing.record;
    enclosing.hasLinks = true;
  }
  return newStep(outer, OPERATION, [name, ...place], 'retry', { link });
}
