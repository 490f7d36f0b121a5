// Finds the fields whose declared default is null or a zero value, for fingerprint scheme 4. See FORMAT.md.

/** The canonical JSON of each such field's default, by its name. */
export type Defaults = ReadonlyMap<string, string>;

/** `note = null` or `note = data.note ?? null`, or a field as Babel, SWC and esbuild compile it: `f(this, "note", null)`. */
const DEFAULT =
  /(?:(?<![\p{ID_Continue}$])([\p{ID_Continue}$]+)\s*=\s*(?:[\w$.?]+\s*(?:\?\?|\|\|)\s*)?|\(this,\s*["']([^"']+)["'],\s*)(null|false|!1|0n?|''|""|\[\]|\{\})(?=\s*[;,)}]|\s*$)/gmu;
const SPELLINGS: Record<string, string> = { '!1': 'false', '0n': '0', "''": '""' };
const byPrototype = new WeakMap<object, Defaults>();

const sourceOf = (code: unknown): string => (typeof code === 'function' ? Function.prototype.toString.call(code) : '');

/** Undefined unless the value is an instance of a class. A constructor may have effects, so this reads its source. */
export function declaredDefaults(value: object): Defaults | undefined {
  const prototype: object | null = Object.getPrototypeOf(value);
  if (!prototype || !Object.getPrototypeOf(prototype) || value instanceof Map) return undefined;
  const known = byPrototype.get(prototype);
  if (known) return known;
  let source = sourceOf(prototype.constructor);
  for (const [name, { value: method, get, set }] of Object.entries(Object.getOwnPropertyDescriptors(prototype))) {
    if (name !== 'constructor') for (const code of [method, get, set]) source = source.replace(sourceOf(code), '');
  }
  const defaults = new Map(declaredDefaults(prototype));
  for (const [, name, quoted = '', text = ''] of source.matchAll(DEFAULT)) {
    defaults.set(name ?? quoted, SPELLINGS[text] ?? text);
  }
  byPrototype.set(prototype, defaults);
  return defaults;
}
