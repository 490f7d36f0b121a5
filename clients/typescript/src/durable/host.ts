// What the durable functions of one client share.
import type { ContextHook, SemelOptions } from '../transport/options.js';
import type { Records } from '../transport/records.js';
import type { Transport } from '../transport/transport.js';
import { ConfigurationError } from '../values/errors.js';

const CONTEXT_BYTES_MAX = 8 << 10;

export class Host {
  readonly context: ContextHook | undefined;
  /** The running attempts. */
  readonly attempts = new Set<{ handOver(): void }>();
  /** Whether a shutdown is so near its end that callers' attempts hand over too. */
  isHandingOver = false;
  /** Sent with a claim and with `due`. */
  readonly supports: string[];

  constructor(
    readonly transport: Transport,
    readonly records: Records,
    readonly service: string | undefined,
    { context }: SemelOptions,
  ) {
    if (context !== undefined && (typeof context?.capture !== 'function' || typeof context.restore !== 'function')) {
      throw new ConfigurationError('context must be an object with capture() and restore(value, run).');
    }
    this.context = context;
    this.supports = ['calls', 'later', 'replays', ...(context ? ['context'] : [])];
  }

  /** The caller's context as JSON, if there is one. */
  capture(): string | undefined {
    const value = this.context?.capture();
    if (value == null) return undefined;
    let text: string;
    try {
      text = JSON.stringify(value);
      if (Buffer.byteLength(text) <= CONTEXT_BYTES_MAX) return text;
    } catch (cause) {
      throw new ConfigurationError('context.capture() must return a JSON value, such as an id as text.', { cause });
    }
    throw new ConfigurationError(`The context takes more than ${CONTEXT_BYTES_MAX} bytes as JSON. Capture only ids.`);
  }
}
