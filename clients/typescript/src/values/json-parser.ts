// A strict JSON parser for fingerprints. JSON.parse would round large numbers and hide duplicate members.
import { InvalidInputError } from './errors.js';

export const DEPTH_MAX = 64;
const NUMBER = /-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?/y;
const LITERAL = /true|false|null/y;
const SPACE = /[ \t\r\n]*/y;

/** A number as its source text. */
export class ExactNumber {
  constructor(readonly text: string) {}
}

/** A pull parser. Its methods throw `InvalidInputError`. */
export class JsonReader {
  #at = 0;
  #depth = 0;

  constructor(
    private readonly text: string,
    private readonly maxDepth = DEPTH_MAX,
  ) {}

  /** Returns false unless an array comes next. `item` must read one value. */
  array(item: (index: number) => void): boolean {
    return this.#sequence('[', ']', item);
  }

  /** Returns false unless an object comes next. `member` must read one value. */
  object(member: (name: string) => void): boolean {
    return this.#sequence('{', '}', () => {
      const name = this.#take('"') ? this.#restOfString() : this.fail();
      if (!this.#take(':')) this.fail();
      member(name);
    });
  }

  scalar(): string | ExactNumber | boolean | null {
    if (this.#take('"')) return this.#restOfString();
    const number = this.#match(NUMBER);
    return number ? new ExactNumber(number) : JSON.parse(this.#match(LITERAL) || this.fail());
  }

  end(): void {
    this.#match(SPACE);
    if (this.#at !== this.text.length) this.fail();
  }

  fail(problem = 'syntax error'): never {
    throw new InvalidInputError(`The request is not valid JSON: ${problem} at character ${this.#at}.`);
  }

  #match(pattern: RegExp): string {
    pattern.lastIndex = this.#at;
    const found = pattern.exec(this.text)?.[0] ?? '';
    this.#at += found.length;
    return found;
  }

  #take(character: string): boolean {
    if (this.text.charCodeAt(this.#at) <= 0x20) this.#match(SPACE);
    if (this.text[this.#at] !== character) return false;
    this.#at++;
    return true;
  }

  #restOfString(): string {
    const { text } = this;
    const start = this.#at - 1;
    while (this.#at < text.length && text[this.#at] !== '"') this.#at += text[this.#at] === '\\' ? 2 : 1;
    try {
      return JSON.parse(text.slice(start, ++this.#at));
    } catch {
      return this.fail();
    }
  }

  #sequence(open: string, close: string, item: (index: number) => void): boolean {
    if (!this.#take(open)) return false;
    if (this.#depth === this.maxDepth) this.fail(`more than ${this.maxDepth} levels of nesting`);
    if (this.#take(close)) return true;
    let index = 0;
    this.#depth++;
    do item(index++);
    while (this.#take(','));
    this.#depth--;
    return this.#take(close) || this.fail();
  }
}

/** Parses objects into `Map`s and numbers into `ExactNumber`s. */
export function parseExact(text: string): unknown {
  const reader = new JsonReader(text);

  function value(): unknown {
    const items: unknown[] = [];
    // A copy drops the spare capacity that push() allocates, which is most of a small array.
    if (reader.array(() => items.push(value()))) return items.slice();
    let members: Map<string, unknown> | undefined;
    const isObject = reader.object((name) => {
      members ??= new Map();
      if (members.has(name)) reader.fail('duplicate member');
      members.set(name, value());
    });
    return isObject ? (members ?? new Map()) : reader.scalar();
  }

  const result = value();
  reader.end();
  return result;
}
