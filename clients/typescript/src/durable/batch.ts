// `steps.map`: calls a function for each item, a few at a time, and waits for all of them.

import { ConfigurationError, DeclinedError } from '../values/errors.js';
import { checkRange } from '../values/limits.js';
import { ambient, runWith } from './ambient.js';

/** A refusal stops no other item, so every attempt runs the same ones. */
export class Batch {
  readonly outer = ambient().batch as Batch | undefined;
  /** The first refusal that an item has thrown, and who waits to hear of it. */
  refusal: DeclinedError | undefined;
  readonly onRefusal: ((refusal: DeclinedError) => void)[] = [];

  constructor(readonly runner: { checkRoom(count: number): void }) {}

  async map<Item, T>(items: Iterable<Item>, work: (item: Item, index: number) => T, limit: number) {
    if (typeof work !== 'function' || !(Symbol.iterator in Object(items))) {
      throw new ConfigurationError('Pass the items and then a function, as in steps.map(cart.items, ship).');
    }
    checkRange({ limit });
    const list = [...items];
    this.runner.checkRoom(list.length);
    const todo = list.entries();
    const results: Awaited<T>[] = [];
    const failures: { index: number; error: unknown }[] = [];
    const lane = async (): Promise<void> => {
      for (const [index, item] of todo) {
        try {
          results[index] = await work(item, index);
        } catch (error) {
          failures.push({ index, error });
          if (!(error instanceof DeclinedError) || this.refusal) continue;
          this.refusal = error;
          for (const tell of this.onRefusal) tell(error);
        }
      }
    };
    await runWith('batch', this, () => Promise.all(Array.from({ length: Math.min(limit, list.length) }, lane)));
    failures.sort((a, b) => a.index - b.index);
    // Another error goes before a refusal, so that nothing is undone while an item is half done.
    const failure = failures.find(({ error }) => !(error instanceof DeclinedError)) ?? failures[0];
    if (failure) throw failure.error;
    return results;
  }
}
