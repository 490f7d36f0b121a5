// Tells whether two rows of an application's list are the same, and whether a row outlasts the reading of the next.
import { hash } from 'node:crypto';
import { types } from 'node:util';

/** How many of a row's values are compared, the outermost first. An ORM entity may reach its whole database. */
const VALUES_MAX = 256;

/** A 48-bit hash of a row's values, which is never stored. It is negative if some of them can't be seen. */
export function digestOf(row: unknown): number {
  const values = [row];
  const texts: string[] = [];
  let isWhole = true;
  // The list grows on the way.
  for (const value of values) {
    const data = dataOf(value);
    if (typeof data !== 'object' || data === null) {
      texts.push(typeof data === 'function' ? '' : `${typeof data} ${String(data)}`);
    } else if (ArrayBuffer.isView(data)) {
      texts.push(hash('sha256', data as Uint8Array));
    } else {
      const [kind, members] = membersOf(data, VALUES_MAX - values.length);
      texts.push(`${kind} ${members.length}`);
      values.push(...members);
      isWhole &&= values.length < VALUES_MAX && !(kind === '[]' && isInstance(data));
    }
  }
  const digest = hash('sha256', JSON.stringify(texts), 'buffer').readUIntBE(0, 6);
  return isWhole ? digest : -1 - digest;
}

/** An instance of a class may keep its values in private fields. */
function isInstance(data: object): boolean {
  return ![null, Object.prototype].includes(Object.getPrototypeOf(data));
}

/** `toJSON` shows the private values of a date or a decimal, and hides what an ORM knows about an entity. */
function dataOf(value: unknown): unknown {
  if (typeof value !== 'object' || value === null || ArrayBuffer.isView(value)) return value;
  if (types.isAnyArrayBuffer(value)) return new Uint8Array(value);
  try {
    return 'toJSON' in value && typeof value.toJSON === 'function' ? value.toJSON() : value;
  } catch {
    return value;
  }
}

/** It calls no getter, which might run a query. */
function membersOf(data: object, room: number): [kind: string, members: unknown[]] {
  if (Array.isArray(data)) return [`array ${data.length}`, data.slice(0, room)];
  if (types.isSet(data)) return [`set ${data.size}`, data.values().take(room).toArray().sort(byText)];
  if (types.isMap(data)) {
    const entries = data.entries().take(room).toArray();
    return [`map ${data.size}`, entries.sort(([a], [b]) => byText(a, b))];
  }
  const names = Object.keys(data).sort().slice(0, room);
  return [JSON.stringify(names), names.map((name) => fieldOf(data, name))];
}

function fieldOf(data: object, name: string): unknown {
  return Object.getOwnPropertyDescriptor(data, name)?.value;
}

/** Objects keep their order. */
function byText(a: unknown, b: unknown): number {
  const [one = '', other = ''] = [a, b].map((value) => (Object(value) === value ? '' : String(value)));
  return Number(one > other) - Number(one < other);
}

/** Whether a row can be read only once, and perhaps only until the next is, like a group that is an iterator. */
export function isLazy(row: unknown): boolean {
  if (typeof row !== 'object' || row === null || ArrayBuffer.isView(row)) return false;
  return isIterator(row) || Object.keys(row).some((name) => isIterator(fieldOf(row, name)));
}

function isIterator(value: unknown): boolean {
  if (typeof value !== 'object' || value === null) return false;
  return (Symbol.iterator in value || Symbol.asyncIterator in value) && typeof Object(value).next === 'function';
}

/** Finds out whether a source leaves a row alone when it reads the next. Until then, each row must end before that. */
export class Probe<Row> {
  #verdict: 'intact' | 'changed' | undefined;
  #last: { row: Row; asRead: string; asEnded: string } | undefined;

  constructor(private readonly snapshot: (row: Row) => string) {}

  get isIntact(): boolean {
    return this.#verdict === 'intact';
  }

  noteRead(row: Row): void {
    if (this.#verdict) return;
    const [last, asRead] = [this.#last, this.snapshot(row)];
    this.#last = { row, asRead, asEnded: asRead };
    if (!last) return;
    if (this.snapshot(last.row) !== last.asEnded) this.#verdict = 'changed';
    // A repeated row shows nothing, and neither does one that a handler has turned into the next.
    else if (asRead !== last.asRead && asRead !== last.asEnded) this.#verdict = 'intact';
  }

  /** The handler may change its row too. */
  noteEnded(): void {
    if (!this.#verdict && this.#last) this.#last.asEnded = this.snapshot(this.#last.row);
  }
}
