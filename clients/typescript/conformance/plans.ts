// The driver's commands `steps` and `finish`. conformance/steps.md describes them.
import { ConfigurationError, NoEffectError, type Semel, type Steps } from 'semel';

interface Item {
  kind: 'throw' | 'once' | 'resend';
  name: string;
  ids?: string[];
  optional?: boolean;
  inside?: Item;
  then: 'return' | 'throw' | 'no_effect';
  value: unknown;
  catch?: boolean;
}

export interface PlanCommand {
  op: 'steps' | 'finish';
  id: string;
  operation: string;
  key: string;
  request: unknown;
  plan: Item[];
  keep_request?: boolean;
  formerly?: string[];
  afterwards?: Item;
}

export class HandlerError extends Error {}

/** Returns the members of the `done` event. */
export async function followPlan(semel: Semel, command: PlanCommand, emit: (event: object) => void): Promise<object> {
  const { id, operation, key, request, formerly } = command;
  let steps: Steps;

  async function take(item: Item): Promise<unknown> {
    async function effect(providerKey?: string): Promise<unknown> {
      emit({ event: 'handler', id, step: item.name, key: providerKey });
      if (item.inside) await take(item.inside);
      if (item.then === 'return') return item.value;
      throw item.then === 'throw' ? new HandlerError('the step failed') : new NoEffectError('nothing was sent');
    }
    if (item.kind === 'throw') throw new HandlerError('the handler failed');
    const options = { id: item.ids, optional: item.optional };
    if (item.kind === 'once') return steps.once(item.name, effect, options);
    return steps.resend(item.name, effect, { ...options, withinSeconds: 3600 });
  }

  async function follow(given: Steps): Promise<unknown[]> {
    steps = given;
    const results = [];
    for (const item of command.plan) {
      try {
        results.push(await take(item));
      } catch (error) {
        if (!item.catch) throw error;
      }
    }
    return results;
  }

  if (command.op === 'finish') {
    const kept: unknown[] = [];
    const value = await semel.finish(operation, (left, given) => kept.push(left.request) && follow(given), {
      olderThanSeconds: 0,
    });
    return { result: 'finished', value, kept };
  }
  const params = { operation, key, request, formerly, keepRequest: command.keep_request, steps: true };
  const { value, replayed } = await semel.run(params, (claim) => follow(claim.steps));
  const late = command.afterwards && (await take(command.afterwards).catch((error) => error));
  const afterwards = late instanceof ConfigurationError ? 'error' : undefined;
  return { result: replayed ? 'replayed' : 'ran', value, afterwards };
}
