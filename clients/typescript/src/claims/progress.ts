// Which steps one attempt at a request has reached.
import { AsyncLocalStorage } from 'node:async_hooks';
import * as rules from '../contract/rules.js';
import { ConfigurationError } from '../values/errors.js';
import type { RecordId } from '../values/wire.js';

/** Work that a step has started, such as a timer, keeps this context after the step has ended. */
const enclosing = new AsyncLocalStorage<{ progress: Progress; name: string; isRunning: boolean }>();

/** Steps are known by their name and key. They may run side by side. */
export class Progress {
  /** Whether the function of any step has started. */
  hasStarted = false;
  readonly #unreached: Map<string, string>;
  readonly #taken = new Set<string>();
  /** The steps that have failed, each with whether its function started. If not, the store may not know. */
  readonly #failed = new Map<string, boolean>();
  readonly #claims: Promise<void>[] = [];

  constructor(earlier: readonly RecordId[] = []) {
    this.#unreached = new Map(earlier.map(({ operation, key }) => [`${operation}\n${key}`, operation]));
  }

  /** Why this attempt may not record an outcome, as far as it knows without the store. */
  obstacle(status: number): string | undefined {
    if ([...this.#failed.values()].some((hasStarted) => status < 400 || !hasStarted)) return rules.STEP_OPEN;
    const skipped = this.#unreached.values().next().value;
    return skipped && rules.STEP_SKIPPED.replace('{value}', () => skipped);
  }

  /** Waits until the store has seen every step so far, so that an outcome cannot overtake one that was not awaited. */
  async claimed(): Promise<void> {
    await Promise.all(this.#claims);
  }

  /** `work` calls `granted` once its claim is. A step that has failed may be called again. */
  async step<T>(name: string, key: string, work: (granted: () => void) => Promise<T>): Promise<T> {
    const outer = enclosing.getStore();
    if (outer?.progress === this && outer.isRunning) {
      throw new ConfigurationError(`The step "${name}" is inside the step "${outer.name}". Call one after the other.`);
    }
    const id = `${name}\n${key}`;
    if (this.#taken.has(id)) {
      throw new ConfigurationError(`The request has two steps "${name}". In a loop, give each item its own id.`);
    }
    this.#taken.add(id);
    this.#unreached.delete(id);
    this.#failed.delete(id);
    let hasStarted = false;
    let answered = (): void => {};
    this.#claims.push(
      new Promise((resolve) => {
        answered = resolve;
      }),
    );
    const current = { progress: this, name, isRunning: true };
    try {
      return await enclosing.run(current, work, () => {
        hasStarted = this.hasStarted = true;
        answered();
      });
    } catch (error) {
      this.#taken.delete(id);
      this.#failed.set(id, hasStarted);
      throw error;
    } finally {
      current.isRunning = false;
      answered();
    }
  }
}
