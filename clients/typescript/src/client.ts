import type { Claim } from './attempt/claim.js';
import {
  acquire,
  type Claimed,
  type ClaimParams,
  claimWith,
  type RunParams,
  type RunResult,
  run,
} from './attempt/run.js';
import { Definition, type DurableFunction } from './durable/function.js';
import { Host } from './durable/host.js';
import type { Effect, Steps } from './durable/steps.js';
import { Worker } from './durable/worker.js';
import { checkNames } from './stored/call-names.js';
import {
  askKey,
  type CancelParams,
  cancelCommand,
  type KeyStatus,
  keyCommand,
  type StatusParams,
  type WakeParams,
  wake,
} from './transport/key-status.js';
import { env, type SemelOptions } from './transport/options.js';
import { Records } from './transport/records.js';
import { type Call, Transport } from './transport/transport.js';
import { checkHandler } from './values/functions.js';
import { checkService } from './values/recovery.js';
import type { ClaimCommand, NoGrant } from './values/wire.js';

/** A client of a Semel cluster. Create one and share it. */
export class Semel {
  readonly records: Records;
  /** @internal */
  readonly transport: Transport;
  /** @internal */
  readonly defaultService: string | undefined;
  /** @internal */
  readonly worker: Worker;
  readonly #host: Host;

  constructor(options: SemelOptions | string = {}) {
    const settings = typeof options === 'string' ? { endpoint: options } : options;
    this.defaultService = settings.service ?? env('SEMEL_SERVICE');
    checkService(this.defaultService, 'service (or SEMEL_SERVICE)');
    this.transport = new Transport(settings);
    this.records = new Records(this.transport, settings.tenant ?? env('SEMEL_TENANT'));
    this.#host = new Host(this.transport, this.records, this.defaultService, settings);
    this.worker = new Worker(this.#host);
  }

  /**
   * Defines a function that runs once for each key, and that a worker finishes if it is interrupted. Put each effect, and
   * each read that a later step uses, in a step. Its input is one JSON value of up to 64 KiB.
   *
   * `formerly` lists its earlier names, and the operation of a route or a `run` that it replaces.
   *
   * @example
   * const welcome = semel.durable('welcome', (steps, to: string) => steps.once('mail', () => sendMail(to)));
   * await welcome(user.email, { key, principal: user.id });
   */
  durable<Input, Result>(
    name: string,
    body: Effect<[steps: Steps, input: Input], Result>,
    { formerly = [] }: { formerly?: readonly string[] } = {},
  ): DurableFunction<Input, Result> {
    checkNames(name, formerly);
    checkHandler(body);
    const durable = new Definition(this.#host, [name, ...formerly], body);
    this.worker.register(durable);
    return durable.forCallers();
  }

  /**
   * Finishes interrupted calls of this client's durable functions, 8 at a time, and deletes old receipts. It keeps the
   * process alive until `close`. The token needs the permission `finish`.
   */
  startWorker(): void {
    this.worker.start();
  }

  /**
   * Tries each call that is due once, and returns how many have finished. For a scheduled job, in place of a worker.
   * Once `signal` aborts, no further step starts, and it returns when the running ones have ended.
   */
  finishDue(options?: { signal?: AbortSignal }): Promise<number> {
    return this.worker.finishDue(options?.signal);
  }

  /**
   * Makes waiting calls due now, and returns how many open ones it has found. It never releases a held call.
   *
   * @example
   * await semel.wake({ labels: { payment: event.paymentId } });
   * await semel.wake({ operation: 'checkout', key, principal: user.id });
   */
  async wake(params: WakeParams): Promise<number> {
    return await wake(
      this.transport,
      'labels' in params ? params : this.worker.withOtherNames(params),
      this.records.tenant,
    );
  }

  /**
   * Runs `handler` once for a key, and replays its result to every retry.
   *
   * An error from the handler is rethrown and leaves the key indeterminate; `onFailure` decides whether a retry runs.
   * After `NoEffectError`, a retry always may.
   *
   * @example
   * const { value } = await semel.run({ operation: 'charge', key: order.id, request: order }, (claim) =>
   *   provider.charge(order, { idempotencyKey: claim.downstreamKey }),
   * );
   */
  run<T>(params: RunParams, handler: (claim: Claim) => T | PromiseLike<T>): Promise<RunResult<T>> {
    return run(this, params, handler);
  }

  /** Tells what has become of a key, without running it. */
  async status(params: StatusParams): Promise<KeyStatus> {
    return askKey(
      this.transport,
      'key-status',
      keyCommand(this.worker.withOtherNames(params), this.records.tenant),
      params,
    );
  }

  /**
   * Makes sure that no request runs with a key, unless an effect has begun. Only the state `cancelled` means that it
   * succeeded; any other tells what has happened instead. After an error the key may be cancelled, so call it again.
   *
   * @example
   * const { state } = await semel.cancel({ operation: 'POST /orders', key, principal: user.id });
   * if (state === 'cancelled') offerAnotherWayToPay();
   */
  async cancel(params: CancelParams): Promise<KeyStatus> {
    return askKey(
      this.transport,
      'cancel',
      cancelCommand(this.worker.withOtherNames(params), this.records.tenant),
      params,
    );
  }

  /** `run` for code that does not fit in a callback. Returns an earlier outcome, or a claim that you must end. */
  claim(params: ClaimParams): Promise<Claimed> {
    return claimWith(this, params, {});
  }

  /** @internal An adapter from another copy of this package calls this and `acquire`. */
  claimWith(params: ClaimParams, members: { never_retake?: true }): Promise<Claimed> {
    return claimWith(this, params, members);
  }

  /** @internal */
  acquire(command: ClaimCommand, call: Call): Promise<Claim | NoGrant> {
    return acquire(this, command, call);
  }

  /** Accepts a new cluster id after a `ClusterChangedError`, once you know that the restore was intended. */
  trustCluster(clusterId: string): void {
    this.transport.cluster.trust(clusterId);
  }

  /** Waits up to `drainTimeoutMs` for background work: reports, and handlers whose HTTP caller has left. */
  async flush(): Promise<void> {
    await this.transport.reports.flush();
  }

  /**
   * Stops the worker, and waits up to `drainTimeoutMs` until every running handler has ended and its outcome is recorded.
   * Logs and drops what is left. The worker's calls stop after their current step, and other processes go on with them.
   * Callers' calls do so after two thirds of that time.
   *
   * Call it after you stop taking work, and before you close the database or call `process.exit()`. A process that
   * runs out of work waits for the outcomes by itself, as does `app.close()` in Fastify and NestJS.
   */
  async close(): Promise<void> {
    await this.worker.shutDown(() => this.transport.reports.close());
  }
}
