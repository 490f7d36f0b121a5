// Reads the items of `steps.each`, and leaves out those that have finished or have been read before.
import * as timers from 'node:timers/promises';
import { type StepId, stepKey } from '../stored/step-keys.js';
import type { Logger } from '../transport/options.js';
import { ConfigurationError } from '../values/errors.js';
import { digestOf, isLazy } from '../values/rows.js';

/** After skipping so many items in a row, the source lets other code run, and looks whether the attempt goes on. */
const SKIPS_MAX = 256;
/** Copied, so that an application's fake timers don't hold a pass forever. */
const { setImmediate: nextTurn } = timers;

export interface Items<Item> {
  items: Iterable<Item> | AsyncIterable<Item>;
  id: (item: Item) => StepId;
}

/** An item as the application has given it. */
export interface Row<Item> {
  item: Item;
  /** Its id, as people see it. */
  name: string;
  /** The key of its record. */
  key: string;
  digest: number;
  /** Whether this pass has tried it before. */
  isRetried?: boolean;
}

interface Step {
  name: string;
  downstreamKey: string;
  logger: Logger;
  goesOn(): boolean;
}

export class Source<Item> {
  /** What has ended it early. A `LaterError` is a pause. It is wrapped, because code may throw `undefined`. */
  failure: { error: unknown } | undefined;
  /** The first id that two different items have had. */
  conflict: string | undefined;
  /** The digest of each item that was read, and null for a finished one that was not. One map holds only 2^24. */
  readonly #known = Array.from({ length: 16 }, () => new Map<bigint, number | null>());
  readonly #values: AsyncGenerator<Item, void>;
  readonly #id: Items<Item>['id'];
  #ahead: Row<Item> | undefined;
  #hasChecked = false;

  constructor(
    { items, id }: Items<Item>,
    private readonly step: Step,
  ) {
    this.#id = (item) => id(item);
    this.#values = (async function* () {
      yield* items;
    })();
  }

  skip(keys: readonly string[]): void {
    for (const key of keys) {
      const [known, short] = this.#placeOf(key);
      known.set(short, null);
    }
  }

  /** The next item that may have to run. */
  async read(): Promise<Row<Item> | undefined> {
    try {
      for (let skipped = 1; !this.failure; skipped++) {
        const next = await this.#values.next();
        if (next.done) break;
        const row = this.#unlessKnown(next.value);
        if (row) return row;
        if (skipped % SKIPS_MAX === 0 && !(await nextTurn().then(this.step.goesOn))) break;
      }
    } catch (error) {
      this.failure = { error };
    }
    return undefined;
  }

  /** Gives an item only after the next is read, so that `check` can tell whether that has changed it. */
  async readBehind(): Promise<Row<Item> | undefined> {
    const row = this.#ahead ?? (await this.read());
    this.#ahead = row && (await this.read());
    return row;
  }

  /** Refuses items that a later read has changed. Running items may change what they share, so only the first one's values count. */
  check(rows: readonly Row<Item>[]): void {
    for (const { item, name, key, digest } of rows) {
      const hasChanged = !this.#hasChecked && digestOf(item) !== digest;
      this.#hasChecked = true;
      if (hasChanged || isLazy(item) || stepKey(this.step.downstreamKey, this.#id(item)) !== key) {
        throw new ConfigurationError(
          `Reading the next item of the step "${this.step.name}" changes the item ${JSON.stringify(name)}, as with a reused object or a lazy group. Yield a copy of each item, or use limit: 1.`,
        );
      }
    }
  }

  /** Lets a cursor that was not read to its end free its connection. */
  async close(): Promise<void> {
    await this.#values.return().catch((error: unknown) => {
      this.failure ??= { error };
    });
  }

  #unlessKnown(item: Item): Row<Item> | undefined {
    const { step } = this;
    const id = this.#id(item);
    const name = [id].flat().join(', ');
    if (name === '') throw new ConfigurationError(`An item of the step "${step.name}" has no id. Give each its own.`);
    const row = { item, name, key: stepKey(step.downstreamKey, id), digest: digestOf(item) };
    const [known, short] = this.#placeOf(row.key);
    const first = known.get(short);
    if (first == null) known.set(short, row.digest);
    else if (first !== row.digest || first < 0 || isLazy(item)) {
      step.logger.warn(
        `semel: the step "${step.name}" skips an item, because another has its id ${JSON.stringify(name)}`,
      );
      this.conflict ??= name;
    }
    return first === undefined ? row : undefined;
  }

  /** An item is known by 128 bits of the hash that ends its key. */
  #placeOf(key: string): [Map<bigint, number | null>, bigint] {
    const short = BigInt(`0x${key.slice(-32)}`);
    return [this.#known[Number(short >> 124n)] as Map<bigint, number | null>, short];
  }
}
