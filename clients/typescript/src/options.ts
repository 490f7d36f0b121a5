export interface Logger {
  warn(message: string): void;
}

export interface SemelOptions {
  /** One or more nodes, as a list or separated by commas. Defaults to `SEMEL_ENDPOINT`, then `127.0.0.1:7171`. */
  endpoint?: string | readonly string[];
  /** A token, or `@path` of a file that is read again when it changes. Defaults to `SEMEL_TOKEN`. */
  token?: string;
  /** Defaults to `SEMEL_TENANT`, then to the token's tenant. */
  tenant?: string;
  /** Whose resolver may settle this client's keys. Defaults to `SEMEL_SERVICE`. */
  service?: string;
  /** CA bundle, as a path or PEM text. Defaults to `SEMEL_CA`, then to the roots that Node.js trusts. */
  ca?: string;
  /** Client certificate, as a path or PEM text. Defaults to `SEMEL_CERT`. */
  cert?: string;
  /** The certificate's private key, as a path or PEM text. Defaults to `SEMEL_KEY`. */
  key?: string;
  /** Allows `http://` to other machines although a token or certificate is set. */
  insecurePlaintext?: boolean;
  /** The only cluster to accept answers from. Defaults to the first that answers. */
  clusterId?: string;
  /** Time limit for a call, retries included. Defaults to 15 seconds. */
  timeoutMs?: number;
  /** Time limit for recording an outcome. Defaults to 60 seconds. */
  reportTimeoutMs?: number;
  /** Replaces the global `fetch`. It is then responsible for TLS. */
  fetch?: typeof fetch;
  /** Receives failures that cannot be thrown to a caller. Defaults to `console`. */
  logger?: Logger;
}

export interface CallOptions {
  signal?: AbortSignal;
  /** Overrides the client's `timeoutMs`. It does not limit a handler. */
  timeoutMs?: number;
}

/** An environment variable. Empty counts as unset. */
export function env(name: string): string | undefined {
  return process.env[name]?.trim() || undefined;
}
