// The labels of a call. Every value that one has had wakes the call, so the store must learn them all.
import { addLabel } from '../values/labels.js';
import type { LabelMembers } from '../values/wire.js';

/** The store indexes no more values of one call. */
const VALUES_MAX = 512;

export class CallLabels {
  readonly #labels = new Map<string, string>();
  /** The labels as the store shows them. */
  readonly #shown = new Map<string, string>();
  /** Each name and value so far, and whether the store has it. */
  readonly #values = new Map<string, { name: string; value: string; isSent: boolean }>();

  /** Returns a warning if the store will lack this value. */
  add(name: unknown, value: unknown): string | undefined {
    const label = addLabel(this.#labels, name, value);
    if (!label) return 'goes on without a label: it is empty, or one too many';
    const id = JSON.stringify(label);
    if (this.#values.has(id)) return undefined;
    if (this.#values.size >= VALUES_MAX)
      return `has had ${VALUES_MAX} values of labels, so a wake may miss a further one`;
    this.#values.set(id, { name: label[0], value: label[1], isSent: false });
    return undefined;
  }

  /** The members of a write for what the store lacks, if it lacks anything. The last write has all labels. */
  unsent(isLast = false): LabelMembers | undefined {
    const labels = [...this.#labels].filter(([name, value]) => isLast || this.#shown.get(name) !== value);
    const replaced = [...this.#values.values()].filter(
      ({ name, value, isSent }) => !isSent && this.#labels.get(name) !== value,
    );
    if (labels.length + replaced.length === 0) return undefined;
    return {
      labels: Object.fromEntries(labels),
      replaced_labels: replaced.length > 0 ? replaced.map(({ name, value }) => ({ name, value })) : undefined,
    };
  }

  noteSent({ labels = {}, replaced_labels = [] }: LabelMembers): void {
    for (const [name, value] of Object.entries(labels)) this.#shown.set(name, value);
    for (const label of [...Object.entries(labels), ...replaced_labels.map(({ name, value }) => [name, value])]) {
      const known = this.#values.get(JSON.stringify(label));
      if (known) known.isSent = true;
    }
  }
}
