// The event hook, and the W3C trace context of calls to the store.
import { ConfigurationError, hasCode, messageOf, SemelError } from '../values/errors.js';
import type { Logger, SemelOptions } from './options.js';

const TRACEPARENT = /^(?!ff)[\da-f]{2}-(?!0{32})[\da-f]{32}-(?!0{16})[\da-f]{16}-[\da-f]{2}$/;
const TRACESTATE = /^[ -~]{1,512}$/;

export interface TraceContext {
  traceparent?: string;
  tracestate?: string;
}

/** It never holds a key, a principal, a body or an error's text. */
export interface SemelEvent {
  /** A call to the store; a run, request or message; or a change in the queue of background reports. */
  readonly kind: 'call' | 'run' | 'report';
  /** The store's method, such as `claim`, or `run`. */
  readonly name: string;
  /** For an operation that is named after a path, only the HTTP method. Empty if the call names no record. */
  readonly operation: string;
  /**
   * - `call`: `ok` or an error code.
   * - `run`: `ran`, `replayed`, `waiting`, `no_effect`, `failed`, `unrecorded` or an error code.
   * - `report`: `queued`, `recorded`, `refused` or `dropped`.
   */
  readonly result: string;
  readonly durationMs: number;
}

export type Emit = (result: string) => void;
export type Entered = () => void;

export function errorCode(error: unknown): string {
  if (error instanceof SemelError) return error.code;
  return Object(error).name === 'AbortError' ? 'cancelled' : 'failed';
}

/** The result of a run that has failed after its handler started. */
export function handlerResult(error: unknown): string {
  return hasCode(error, 'no_effect', 'unrecorded') ? errorCode(error) : 'failed';
}

function validTrace(trace: TraceContext | undefined): TraceContext | undefined {
  if (!trace) return undefined;
  const { traceparent = '', tracestate = '' } = trace;
  if (!TRACEPARENT.test(traceparent)) return undefined;
  return TRACESTATE.test(tracestate) ? { traceparent, tracestate } : { traceparent };
}

export class Telemetry {
  readonly aroundWorker: <T>(operation: string, traceparent: string | undefined, run: () => Promise<T>) => Promise<T>;
  readonly #onEvent: SemelOptions['onEvent'];
  readonly #traceContext: SemelOptions['traceContext'];
  readonly #hookFailed: (error: unknown) => void;

  constructor({ onEvent, traceContext, aroundWorker }: SemelOptions, logger: Logger) {
    for (const [name, hook] of Object.entries({ onEvent, traceContext })) {
      if (hook !== undefined && typeof hook !== 'function') throw new ConfigurationError(`${name} must be a function.`);
    }
    this.aroundWorker = aroundWorker ?? ((_operation, _traceparent, run) => run());
    this.#onEvent = onEvent;
    this.#traceContext = traceContext;
    this.#hookFailed = (error) => logger.warn(`semel: a telemetry hook failed: ${messageOf(error)}`);
  }

  /** The headers for a call: the application's current trace, else the given one. */
  headers(given: TraceContext | undefined): TraceContext | undefined {
    try {
      return validTrace(this.#traceContext?.()) ?? validTrace(given);
    } catch (error) {
      this.#hookFailed(error);
      return undefined;
    }
  }

  /** Starts the clock of an event. */
  start(kind: SemelEvent['kind'], name: string, fullOperation = ''): Emit {
    const onEvent = this.#onEvent;
    if (!onEvent) return () => {};
    const startedAt = performance.now();
    const operation = /^[A-Z-]+(?= \/)/.exec(fullOperation)?.[0] ?? fullOperation;
    const emit = async (result: string): Promise<unknown> =>
      onEvent({ kind, name, operation, result, durationMs: performance.now() - startedAt });
    return (result) => void emit(result).catch(this.#hookFailed);
  }

  /** Emits the event of one run. `work` calls `entered` before the handler, whose errors may be about other keys. */
  run<R extends { replayed: boolean }>(operation: string, work: (entered: Entered) => Promise<R>): Promise<R> {
    return this.#onEvent ? this.#observe(operation, work) : work(() => {});
  }

  async #observe<R extends { replayed: boolean }>(
    operation: string,
    work: (entered: Entered) => Promise<R>,
  ): Promise<R> {
    const emit = this.start('run', 'run', operation);
    let entered = false;
    try {
      const result = await work(() => {
        entered = true;
      });
      emit(result.replayed ? 'replayed' : 'ran');
      return result;
    } catch (error) {
      emit(entered ? handlerResult(error) : errorCode(error));
      throw error;
    }
  }
}
