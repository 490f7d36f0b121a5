import { X509Certificate } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { createSecureContext, type SecureContext } from 'node:tls';
import type { Agent } from 'undici';
import { ConfigurationError, messageOf } from '../values/errors.js';
import { type Cancellation, type HttpRequest, type HttpResponse, viaDispatcher, viaFetch } from './http.js';
import { env, type SemelOptions } from './options.js';

const TOKEN_CACHE_MS = 5000;
const TLS_CACHE_MS = 1000;
const TLS_OPTIONS = ['ca', 'cert', 'key'] as const;
/** Windows PowerShell redirects output as UTF-16. `TextDecoder` removes a mark, but doesn't choose the encoding by it. */
const BYTE_ORDER_MARKS: Record<string, string> = { fffe: 'utf-16le', feff: 'utf-16be' };

function readText(path: string, what: string): string {
  try {
    const bytes = readFileSync(path);
    return new TextDecoder(BYTE_ORDER_MARKS[bytes.toString('hex', 0, 2)]).decode(bytes).trim();
  } catch (error) {
    throw new ConfigurationError(`Could not read the ${what} file: ${messageOf(error)}`);
  }
}

/** A bearer token, given directly or as `@path`. */
export class Token {
  readonly #source: string;
  #value: string;
  #readAt = performance.now();

  constructor(source: string) {
    this.#source = source.trim();
    this.#value = this.#read();
  }

  current(maxAgeMs = TOKEN_CACHE_MS): string {
    if (performance.now() - this.#readAt >= maxAgeMs) {
      this.#readAt = performance.now();
      try {
        this.#value = this.#read();
      } catch {
        // The file may be missing or empty while it is being replaced. Keep the previous token.
      }
    }
    return this.#value;
  }

  #read(): string {
    const token = this.#source.startsWith('@') ? readText(this.#source.slice(1), 'token') : this.#source;
    if (!/^[!-~]+$/.test(token)) throw new ConfigurationError('The token must be one line of ASCII without spaces.');
    return token;
  }
}

type Pem = (string | undefined)[];

/** Connections with TLS settings, which the global fetch does not take. Files are read again when they change. */
export class Tls {
  readonly #sources: Pem;
  #pem: Pem;
  #context: SecureContext;
  #undici: Pick<typeof import('undici'), 'Agent' | 'fetch'> | undefined;
  #agent: Agent | undefined;
  #readAt = performance.now();

  /** Undefined if no setting differs from the defaults of Node.js. */
  static from(options: SemelOptions): Tls | undefined {
    const sources = TLS_OPTIONS.map((name) => options[name] ?? env(`SEMEL_${name.toUpperCase()}`));
    return sources.some(Boolean) ? new Tls(sources) : undefined;
  }

  private constructor(sources: Pem) {
    this.#sources = sources;
    this.#pem = this.#read();
    this.#context = secureContext(this.#pem);
  }

  async post(request: HttpRequest, cancellation: Cancellation): Promise<HttpResponse> {
    this.#undici ??= await import('undici');
    if (cancellation.reason) throw cancellation.reason;
    if (performance.now() - this.#readAt >= TLS_CACHE_MS) this.#reload();
    this.#agent ??= new this.#undici.Agent({ connect: { secureContext: this.#context } });
    const dispatcher = this.#agent;
    if (!process.versions.bun) return viaDispatcher(dispatcher, request, cancellation);
    // Bun replaces undici with a module whose agents cannot dispatch.
    const undici = this.#undici;
    const send = (url: string, init: object): unknown => undici.fetch(url, { ...init, dispatcher });
    return viaFetch(send as typeof fetch, request, cancellation);
  }

  #reload(): void {
    this.#readAt = performance.now();
    try {
      const pem = this.#read();
      if (pem.join() === this.#pem.join() || pem.includes('')) return;
      this.#context = secureContext(pem);
      this.#pem = pem;
      // The old agent's connections finish their calls and close when idle.
      this.#agent = undefined;
    } catch {
      // A certificate and its key are not replaced at the same instant. Keep the previous pair.
    }
  }

  #read(): Pem {
    return TLS_OPTIONS.map((name, at) => {
      const source = this.#sources[at];
      if (!source) return undefined;
      return source.includes('-----BEGIN') ? source.trim() : readText(source, name);
    });
  }
}

function secureContext([ca, cert, key]: Pem): SecureContext {
  if (!cert !== !key) throw new ConfigurationError('Set cert (SEMEL_CERT) and key (SEMEL_KEY) together.');
  try {
    // createSecureContext silently accepts a CA file that holds no certificate.
    if (ca !== undefined) new X509Certificate(ca);
    return createSecureContext({ ca, cert, key });
  } catch (error) {
    throw new ConfigurationError(`ca, cert and key must be valid PEM: ${messageOf(error)}`);
  }
}
