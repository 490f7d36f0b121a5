// A step's check, which asks the provider about an attempt that is in doubt.

import type { Finding } from '../attempt/protocol.js';
import type { Logger } from '../transport/options.js';
import {
  ConfigurationError,
  DeclinedError,
  explain,
  LaterError,
  NeedsPersonError,
  WAIT_MS_MAX,
} from '../values/errors.js';
import { fromValue, type Outcome } from '../values/outcome.js';
import type { Lane } from './lane.js';
import type { CheckOptions } from './steps.js';

const PAUSE_MS_MIN = 1000;

export class Check {
  readonly settlesAfterMs: number;
  readonly #function: (key: string) => unknown;

  constructor(
    private readonly name: string,
    { check, settlesAfterSeconds: seconds }: CheckOptions<unknown>,
  ) {
    if (typeof check !== 'function') {
      throw new ConfigurationError(`The step "${name}" needs a function as check, or else no settlesAfterSeconds.`);
    }
    if (typeof seconds !== 'number' || !(seconds > 0 && seconds * 1000 <= WAIT_MS_MAX)) {
      throw new ConfigurationError(
        `The check of the step "${name}" needs settlesAfterSeconds, above 0 and up to 28 days: the time after which the ` +
          "provider's look-up is sure to show a request, including a pause of this process.",
      );
    }
    this.settlesAfterMs = Math.ceil(seconds * 1000);
    this.#function = check;
  }

  /** Leaves in the lane the outcome for a finding that counts, and the error for one that doesn't. */
  async ask(lane: Lane, encode: (result: unknown) => Outcome | Promise<Outcome>, logger: Logger): Promise<Finding> {
    const leftMs = Number(lane.grant.check?.settles_in_ms ?? 0);
    // Each pause is as long as the time since the attempt, so an effect that shows soon is found soon.
    const retryAfterMs = Math.min(leftMs, Math.max(PAUSE_MS_MIN, this.settlesAfterMs - leftMs), WAIT_MS_MAX);
    const tooEarly = leftMs ? { error: new LaterError({ retryAfterMs }) } : undefined;
    try {
      const answer = Object(await this.#function.call(undefined, lane.grant.downstream_key));
      if (answer.verdict === 'found' && 'result' in answer) {
        lane.outcome = await encode(answer.result);
        return 'found';
      }
      if (answer.verdict === 'not_found') {
        // If it may be sent, it waits only if its lease is spent.
        lane.failure = lane.grant.check?.may_send ? { error: new LaterError({ retryAfterMs: 0 }) } : tooEarly;
        return 'not_found';
      }
      throw new ConfigurationError(
        `The check of the step "${this.name}" has settled nothing. Return { verdict: 'found', result } or ` +
          "{ verdict: 'not_found' }, or throw DeclinedError, LaterError or NeedsPersonError.",
      );
    } catch (error) {
      if (error instanceof DeclinedError) {
        lane.outcome = fromValue(error);
        lane.failure = tooEarly;
        return 'refused';
      }
      lane.failure = { error };
      if (error instanceof LaterError) return 'later';
      if (error instanceof NeedsPersonError) {
        lane.needsPerson = error;
        return 'needs_person';
      }
      logger.warn(`semel: the check of the step "${this.name}" has failed: ${JSON.stringify(explain(error))}`);
      return 'undecided';
    }
  }
}
