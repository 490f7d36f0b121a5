// Reads the source and the name of an application's class, because its constructor and getters may have effects.

/** The canonical JSON of each field's declared default that is null or a zero value, by its name. See FORMAT.md. */
export type Defaults = ReadonlyMap<string, string>;
/** `exposed` if a getter shows a private field. */
export type Privacy = 'none' | 'private' | 'exposed';
type Declarations = { defaults: Defaults; privacy: Privacy };

/** `note = null` or `note = data.note ?? null`, or a field as Babel, SWC and esbuild compile it: `f(this, "note", null)`. */
const DEFAULT =
  /(?:(?<![\p{ID_Continue}$])([\p{ID_Continue}$]+)\s*=\s*(?:[\w$.?]+\s*(?:\?\?|\|\|)\s*)?|\(this,\s*["']([^"']+)["'],\s*)(null|false|!1|0n?|''|""|\[\]|\{\})(?=\s*[;,)}]|\s*$)/gmu;
/** A field that is set from a parameter, which a bundler may have renamed: `this.note = n` or `f(this, "note", n)`. */
const ASSIGNMENT = /\bthis(?:\.([\p{ID_Continue}$]+)\s*=|,\s*["']([^"']+)["'],)\s*([\w$]+)(?=\s*[;,)}])/gu;
const SPELLINGS: Record<string, string> = { '!1': 'false', '0n': '0', "''": '""' };
/** A use of a private field: native, in a WeakMap, or as TypeScript, Babel, SWC and esbuild compile it. */
const PRIVATE_FIELD =
  /\bthis\.#[\p{ID_Continue}$]+(?![\p{ID_Continue}$(])|\.get\(this\)|private_?(field_?)?[gs]et\w*\)?\(|\(this,[\w$]+,"f"\)/iu;
/** In minified code, a constructor adds a compiled private field with `f(this,map)`, and `g(this,map)` reads it. */
const MINIFIED_FIELD = /(?<=[^.\w$][\w$]{1,3})\(this,[\w$]{1,3}(?=[,)])/g;
const MINIFIED_NAME = /^[\w$]{0,3}$/;
const byPrototype = new WeakMap<object, Declarations>();

const sourceOf = (code: unknown): string => (typeof code === 'function' ? Function.prototype.toString.call(code) : '');

/** What the class of a value and its base classes declare. Undefined for a plain object. */
function declarationsOf(value: object): Declarations | undefined {
  const prototype: object | null = Object.getPrototypeOf(value);
  if (!prototype || !Object.getPrototypeOf(prototype)) return undefined;
  const known = byPrototype.get(prototype);
  if (known) return known;
  const base = declarationsOf(prototype);
  const members = Object.values(Object.getOwnPropertyDescriptors(prototype));
  let initializers = sourceOf(prototype.constructor);
  for (const code of members.flatMap(({ value, get, set }) => [value, get, set])) {
    if (code !== prototype.constructor) initializers = initializers.replace(sourceOf(code), '');
  }
  const maps = initializers.match(MINIFIED_FIELD) ?? [];
  const usesPrivate = (code: unknown): boolean =>
    PRIVATE_FIELD.test(sourceOf(code)) ||
    (code !== prototype.constructor && maps.some((map) => sourceOf(code).includes(`${map})`)));
  let privacy = base?.privacy ?? 'none';
  if (members.some(({ get }) => usesPrivate(get))) privacy = 'exposed';
  else if (privacy === 'none' && members.some(({ value }) => usesPrivate(value))) privacy = 'private';
  const found = { privacy, defaults: new Map([...(base?.defaults ?? []), ...defaultsIn(initializers)]) };
  byPrototype.set(prototype, found);
  return found;
}

function defaultsIn(source: string): Defaults {
  const defaults = new Map<string, string>();
  for (const [, name, quoted = '', text = ''] of source.matchAll(DEFAULT)) {
    defaults.set(name ?? quoted, SPELLINGS[text] ?? text);
  }
  for (const [, name, quoted = '', parameter = ''] of source.matchAll(ASSIGNMENT)) {
    const text = defaults.get(name ?? quoted) ?? defaults.get(parameter);
    if (text) defaults.set(name ?? quoted, text);
  }
  return defaults;
}

export function declaredDefaults(value: object): Defaults | undefined {
  return value instanceof Map ? undefined : declarationsOf(value)?.defaults;
}

export function privacyOf(value: object): Privacy {
  return declarationsOf(value)?.privacy ?? 'none';
}

/** For messages. An error's `name` survives a minifier, but many classes only inherit it. */
export function className(value: object): string {
  const name: string = Object.getPrototypeOf(value)?.constructor?.name ?? 'Object';
  return value instanceof Error && MINIFIED_NAME.test(name) ? value.name : name;
}
