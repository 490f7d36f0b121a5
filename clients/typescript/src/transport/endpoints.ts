import { ConfigurationError } from '../values/errors.js';

const ENDPOINTS_MAX = 32;
/** How long followers are asked to forward calls after the leader's own address failed. */
const FORWARDING_MS = 30_000;
/** The same after a node has fallen silent. */
const ELECTION_MS = 5000;
const LOOPBACK = /^(localhost|127(\.\d+){3}|\[::1\])$/;

interface Rules {
  defaultScheme: 'http' | 'https';
  allowPlaintext: boolean;
}

/** Chooses the node to call: the leader where it is reachable, else each configured node in turn. */
export class Endpoints {
  readonly #configured: string[];
  readonly #rules: Rules;
  #index = 0;
  #leader: string | undefined;
  #forwardUntil = 0;

  constructor(list: string | readonly string[], rules: Rules) {
    this.#rules = rules;
    this.#configured = String(list)
      .split(/[,\s]+/)
      .filter(Boolean)
      .map((text) => this.#parse(text, rules.defaultScheme));
    if (this.#configured.length === 0 || this.#configured.length > ENDPOINTS_MAX) {
      throw new ConfigurationError(`endpoint must name 1 to ${ENDPOINTS_MAX} nodes, such as http://127.0.0.1:7171.`);
    }
  }

  get current(): string {
    return this.#leader ?? (this.#configured[this.#index] as string);
  }

  /** How many nodes are known. */
  get count(): number {
    return this.#configured.length + Number(this.#leader !== undefined && !this.#configured.includes(this.#leader));
  }

  /** Whether a follower should name the leader instead of forwarding the call. */
  get wantsLeader(): boolean {
    return performance.now() >= this.#forwardUntil;
  }

  failed(endpoint: string): void {
    if (endpoint !== this.current) return;
    if (this.#leader) this.#forwardUntil = performance.now() + FORWARDING_MS;
    else this.#index = (this.#index + 1) % this.#configured.length;
    this.#leader = undefined;
  }

  /** Lets followers forward for a moment. Until they have elected another, they would name a silent leader. */
  awaitElection(): void {
    this.#forwardUntil = Math.max(this.#forwardUntil, performance.now() + ELECTION_MS);
  }

  /** Switches to the leader that the node `from` named, unless that would weaken transport security. */
  follow(address: string, from: string): void {
    const secure = from.startsWith('https:');
    try {
      const leader = this.#parse(address, secure ? 'https' : 'http');
      // A remote node's loopback address would lead to this machine instead.
      const misleading = LOOPBACK.test(new URL(leader).hostname) && !LOOPBACK.test(new URL(from).hostname);
      if (leader !== from && !misleading && (!secure || leader.startsWith('https:'))) {
        this.#leader = leader;
        return;
      }
    } catch {
      // An address that could not have been configured is not followed either.
    }
    this.#forwardUntil = performance.now() + FORWARDING_MS;
  }

  #parse(text: string, scheme: string): string {
    const full = text.includes('://') ? text : `${scheme}://${text}`;
    const url = URL.canParse(full) ? new URL(full) : undefined;
    if (!url || !/^https?:$/.test(url.protocol) || url.href !== `${url.origin}/`) {
      throw new ConfigurationError('Each endpoint must look like http://127.0.0.1:7171, with no path or user name.');
    }
    if (url.protocol === 'http:' && !this.#rules.allowPlaintext && !LOOPBACK.test(url.hostname)) {
      throw new ConfigurationError(
        `Credentials are not sent to ${url.host} unencrypted. Use https://, or set insecurePlaintext.`,
      );
    }
    return url.origin;
  }
}
