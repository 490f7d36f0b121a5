import { flag, type Logger, type SemelOptions } from './options.js';

interface Lineage {
  id: string;
  /** Every restore raises it. */
  epoch: bigint;
}

function parseLineage(header: string | null): Lineage | undefined {
  const [, id, epoch] = /^(.+)\/(\d{1,20})$/.exec(header ?? '') ?? [];
  return id && epoch ? { id, epoch: BigInt(epoch) } : undefined;
}

/** The one cluster whose answers a client accepts. */
export class ClusterPin {
  readonly #follow: boolean;
  readonly #logger: Logger;
  /** One for each restore that was followed. A rollback may later raise such a cluster's epoch. */
  readonly #left = new Set<string>();
  #id: string | undefined;
  #lineage: Lineage | undefined;

  constructor(options: SemelOptions, logger: Logger) {
    this.#id = options.clusterId;
    this.#follow = flag('followRestores', options.followRestores, 'SEMEL_FOLLOW_RESTORES');
    this.#logger = logger;
  }

  get id(): string | undefined {
    return this.#id;
  }

  /** The request header with which a node refuses a call whose answer `check` would reject. */
  get expectation(): string {
    let text = this.#id ?? '';
    if (this.#follow && this.#lineage) {
      text += `; follow=${this.#lineage.id}/${this.#lineage.epoch}`;
      for (const left of this.#left) text += `; except=${left}`;
    }
    return text.replace(/[^ -~]/g, '?');
  }

  trust(id: string): void {
    this.#id = id;
    this.#lineage = undefined;
  }

  /** Classifies the sender of an answer. Only a successful answer sets or moves the pin. */
  check(id: string, lineageHeader: string | null, succeeded: boolean): 'accepted' | 'predecessor' | 'other' {
    const lineage = parseLineage(lineageHeader);
    const known = this.#lineage;
    if (this.#id !== undefined && id !== this.#id) {
      if (this.#left.has(id)) return 'predecessor';
      if (!lineage || lineage.id !== known?.id) return 'other';
      if (lineage.epoch < known.epoch) return 'predecessor';
      if (!this.#follow || lineage.epoch === known.epoch) return 'other';
      if (succeeded) {
        this.#logger.warn(`semel: following a restore from cluster ${this.#id} to ${id}.`);
        this.#left.add(this.#id);
      }
    }
    if (succeeded) {
      this.#id = id;
      if (lineage && lineage.epoch >= (known?.epoch ?? 0n)) this.#lineage = lineage;
    }
    return 'accepted';
  }
}
