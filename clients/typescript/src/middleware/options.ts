import type { Windows } from '../client.js';
import type { RecoveryOptions } from '../recovery.js';

type Principal = string | number | null | undefined;

/** `Context` is the framework's request object. */
export interface MiddlewareOptions<Context> extends Windows, RecoveryOptions {
  /**
   * Returns the authenticated user, who then has keys of their own. Without one, a response is replayed only to a
   * request with the same credential headers. `shared` replays it to anybody who knows the key.
   */
  principal?: 'shared' | ((context: Context) => Principal | Promise<Principal>);
  /** Defaults to the client's tenant. */
  tenant?: (context: Context) => string | undefined;
  /** Defaults to the method and the normalized path. */
  operation?: string;
  /** Rejects requests without a key. */
  required?: boolean;
  /** Defaults to POST and PATCH. */
  methods?: readonly string[];
  /** Defaults to `Idempotency-Key`. */
  header?: string;
  /** Request headers that must be the same in a retry. */
  fingerprintHeaders?: readonly string[];
  /** JSON pointers to parts of the body that may differ in a retry. */
  ignore?: readonly string[];
  /** Request headers that `keepRequest` stores besides Content-Type and Content-Encoding. Credentials are rejected. */
  keepHeaders?: readonly string[];
  /** Response headers to replay besides the standard ones. */
  recordHeaders?: readonly string[];
  /** Further statuses that mean that nothing happened, and so free the key. */
  release?: readonly number[];
  /** How long a retry waits for the first request if it sends no `Prefer: wait`. Defaults to 0. */
  waitMs?: number;
  /** The largest body of a request with a key. Defaults to 1 MiB. */
  maxBodyBytes?: number;
  /** A larger response is sent but not replayed. Defaults to 1 MiB. */
  maxResponseBytes?: number;
  /** How long to try Semel before answering 503. Defaults to 5 seconds. */
  storeTimeoutMs?: number;
  /** How long a handler may go on after its connection closed before the key is indeterminate. Defaults to 5 minutes. */
  abandonAfterMs?: number;
}
