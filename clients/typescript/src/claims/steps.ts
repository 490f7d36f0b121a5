// Runs each effect of a request as a record of its own. The store decides what may run; see conformance/steps.md.
import type { CallOptions } from '../transport/options.js';
import { ConfigurationError, hasCode, IndeterminateError, messageOf } from '../values/errors.js';
import { refuseHiddenFields } from '../values/hidden-fields.js';
import { isName, NAME_BYTES_MAX } from '../values/limits.js';
import type { Jsonified } from '../values/outcome.js';
import { RESEND_SECONDS_MAX, type RecoveryOptions } from '../values/recovery.js';
import { type StepId, stepKey } from '../values/step-names.js';
import type { ClaimCommand, Grant } from '../values/wire.js';
import type { Claim } from './claim.js';
import type { RunParams, RunResult, Semel } from './client.js';
import { Completions } from './completions.js';
import { Progress } from './progress.js';

export interface StepOptions {
  /** In a loop: tells the items apart. It must be the same in every attempt. */
  id?: StepId;
}

export interface OnceOptions<Optional extends boolean = boolean> extends StepOptions {
  /** If the step fails, it returns undefined and waits in the queue, and the request goes on. */
  optional?: Optional;
}

export interface ResendOptions<Optional extends boolean = boolean> extends OnceOptions<Optional> {
  /** How long the provider remembers a key. For 24 hours, use 23: 82_800. */
  withinSeconds: number;
}

/** `Receipts` for any database library. `Tx` is that library's transaction. */
interface Transactions<Tx> {
  run(params: never, handler: (tx: Tx, claim: Claim) => unknown): Promise<unknown>;
  createTable(): Promise<void>;
}

/** A response, a blob, a stream or a function. */
type Unstorable =
  { arrayBuffer(): unknown } | { getReader(): unknown } | { pipe(to: never): unknown } | (() => unknown);

/** Plain data with a name and a message also fits the type `Error`, but has no stack. */
type Errors<T> = T extends Error ? ('stack' extends keyof T ? T : never) : never;

/** Makes a function with such a result a type error. */
type Storable<T> = unknown extends T
  ? unknown
  : [Extract<T, Unstorable> | Errors<T>] extends [never]
    ? unknown
    : 'This result cannot be stored. Return an id or plain data.';

type Effect<Args extends unknown[], T> = ((...args: Args) => T | PromiseLike<T>) & Storable<T>;
type Result<T, Optional extends boolean> = Jsonified<T> | (Optional extends true ? undefined : never);

/**
 * Put each effect of a request in a step. Code outside steps may run again.
 *
 * A step that has finished does not run again: a retry gets its stored result. So return a definite refusal, such as a
 * declined card, as a result. Steps may run side by side, as in `Promise.all`.
 *
 * Return plain data. A `Response`, `Error`, `Blob` or stream does not compile, and an instance of a class with
 * `@Exclude()` is refused, because a replay would lose that.
 */
export class Steps {
  /** @internal */
  readonly progress: Progress;
  /** @internal */
  readonly completions: Completions;
  readonly #semel: Semel;
  readonly #request: Claim;
  readonly #shared: Omit<RunParams, 'operation' | 'key'>;
  readonly #isTesting: boolean;

  /** @internal */
  constructor(semel: Semel, request: Claim, command: ClaimCommand, grant: Grant, call: CallOptions) {
    this.progress = new Progress(grant.earlier_steps);
    this.completions = new Completions(semel.transport);
    this.#semel = semel;
    this.#request = request;
    const { fingerprints, service } = command;
    this.#shared = { ...call, tenant: request.record.tenant ?? '', request: null, fingerprints, service };
    this.#isTesting = grant.test_kit === true;
  }

  /** Calls `work` in a transaction of its own that also stores its result, and commits it. */
  async transaction<Tx, T>(
    name: string,
    receipts: Transactions<Tx>,
    work: Effect<[tx: Tx], T>,
    { id, optional }: StepOptions & { optional?: never } = {},
  ): Promise<Jsonified<T>> {
    if (typeof receipts?.createTable !== 'function') {
      throw new ConfigurationError(
        `The step "${name}" commits by itself. Pass Receipts as its second argument, without transacting().`,
      );
    }
    if (optional) throw new ConfigurationError(`The step "${name}" is a transaction, so it cannot be optional.`);
    const params = { ...this.#params(name, work, { id }), strict: true };
    return this.#step(name, params.key, async (granted) => {
      await this.completions.beforeClaim(false);
      let hasStarted = false;
      try {
        const result = await receipts.run(params as never, async (tx) => {
          hasStarted = true;
          granted();
          return refuseHiddenFields(name, await work(tx));
        });
        return storedValue(result as RunResult<T>);
      } catch (error) {
        // No later step may start until the store knows of the receipt that this one has found.
        if (!hasStarted && hasCode(error, 'unrecorded')) this.completions.failure ??= error;
        throw error;
      } finally {
        await this.#request.refreshMethod();
      }
    });
  }

  /** Calls `send`, which must give `key` to a provider as its idempotency key. After a failure it gets the same key. */
  async resend<T, Optional extends boolean = false>(
    name: string,
    send: Effect<[key: string], T>,
    options: ResendOptions<Optional>,
  ): Promise<Result<T, Optional>> {
    const seconds = options?.withinSeconds;
    if (!Number.isInteger(seconds) || seconds < 1 || seconds > RESEND_SECONDS_MAX) {
      throw new ConfigurationError(
        `The step "${name}" needs withinSeconds, a whole number. If the provider remembers keys for 24 hours, use 82_800.`,
      );
    }
    const method: RecoveryOptions = { onFailure: 'resend', resendForSeconds: seconds };
    const params = { ...this.#params(name, send, options), ...method };
    return this.#run(params, (claim) => send(claim.downstreamKey)) as Promise<Result<T, Optional>>;
  }

  /** Calls `effect` at most once. After a failure the step is held until it is resolved. */
  async once<T, Optional extends boolean = false>(
    name: string,
    effect: Effect<[], T>,
    options: OnceOptions<Optional> = {},
  ): Promise<Result<T, Optional>> {
    const params: RunParams = { ...this.#params(name, effect, options), onFailure: 'hold' };
    return this.#run(params, () => effect()) as Promise<Result<T, Optional>>;
  }

  /** Labels the request, as `Claim.label` does. Call it after a step and not inside, so that a retry calls it too. */
  label(name: string, value: unknown): void {
    this.#request.label(name, value);
  }

  #step<T>(name: string, key: string, work: (granted: () => void) => Promise<T>): Promise<T> {
    return this.progress.step(name, key, (granted) =>
      work(granted).catch(async (error) => {
        await this.#request.throwIfCancelled(error);
        throw error;
      }),
    );
  }

  /** Checks a step before it has any effect, and returns the parameters of its claim. */
  #params(name: string, effect: unknown, { id, optional }: OnceOptions): RunParams {
    const { record, fence, downstreamKey, decided, gaveUp } = this.#request;
    if (!isName(name, NAME_BYTES_MAX)) {
      throw new ConfigurationError(`A step's name must be 1 to ${NAME_BYTES_MAX} printable ASCII characters.`);
    }
    if (typeof effect !== 'function' || effect.constructor.name.endsWith('GeneratorFunction')) {
      throw new ConfigurationError(`The step "${name}" needs a plain or async function, not a promise or a generator.`);
    }
    if (decided || gaveUp) {
      throw new ConfigurationError(
        `The step "${name}" comes after its request has ended. Await it before you respond.`,
      );
    }
    const stepOf = { record, fence, optional: Boolean(optional) };
    // The test kit has to know at once whether the store has taken a result.
    const completions = optional || this.#isTesting ? undefined : this.completions;
    return { ...this.#shared, operation: name, key: stepKey(downstreamKey, id), stepOf, completions };
  }

  #run(params: RunParams, effect: (claim: Claim) => unknown): Promise<unknown> {
    const { operation: name, key, stepOf } = params;
    return this.#step(name, key, async (granted) => {
      await this.completions.beforeClaim(Boolean(stepOf?.optional));
      let own: Claim | undefined;
      let result: RunResult<unknown>;
      try {
        result = await this.#semel.run(params, async (claim) => {
          own = claim;
          granted();
          return refuseHiddenFields(name, await effect(claim));
        });
      } catch (error) {
        const isHeld = !own && error instanceof IndeterminateError && error.reason === 'restored';
        if (isHeld && !stepOf?.optional) this.#request.heldStep = name;
        // Otherwise the step may not be in the queue, and would be lost.
        const isQueued = own !== undefined || hasCode(error, 'indeterminate', 'in_progress', 'not_stored');
        if (!stepOf?.optional || !isQueued) throw error;
        this.#semel.transport.logger.warn(
          `semel: ${stepOf.record.operation} goes on without its optional step "${name}": ${JSON.stringify(messageOf(error))}`,
        );
        return undefined;
      }
      if (this.#isTesting && own?.omittedResult) {
        throw new ConfigurationError(`The result of the step "${name}" cannot be stored. Return an id or plain data.`);
      }
      return storedValue(result);
    });
  }
}

/** A person who resolves a step may give it any body, or none. */
function storedValue<T>(result: RunResult<T>): Jsonified<T> {
  try {
    return result.value;
  } catch {
    return result.outcome.text() as Jsonified<T>;
  }
}

/** The steps of a request in Express or Fastify, or of a context in Hono. Throws if its route has none. */
export function stepsOf(request: { semel?: Claim } | { var: { semel?: Claim } }): Steps {
  const claim = 'var' in request ? request.var.semel : request.semel;
  if (claim) return claim.steps;
  throw new ConfigurationError(
    'This request has no steps. Set steps on its route, and list its method in methods unless it is POST or PATCH.',
  );
}
