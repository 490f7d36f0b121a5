// A step's result is read back from JSON, without its class. NestJS would then send the fields that the class hides.
import { className } from '../introspection/runtime/class-source.js';
import { shared } from './copies.js';
import { ConfigurationError } from './errors.js';

type Transformer = { classToPlain(object: object): unknown };

/** Each copy of class-transformer has its own decorators. `semel/nestjs` adds the one in a webpack bundle. */
export const transformers = shared('transformers', (): Promise<Transformer | undefined>[] => []);
/** The installed copy, and the first `count` of `transformers`. */
let loaded: { count: number; all: Set<Transformer | undefined> } | undefined;

/** Bundlers follow a literal name, and take an import in `try` as optional. Only webpack would warn of it. */
async function load(): Promise<Transformer | undefined> {
  try {
    return await import(/* webpackIgnore: true */ 'class-transformer');
  } catch {
    return undefined;
  }
}

/** Every object in a result, without the members of those that choose their own JSON. */
export function objectsIn(result: unknown): object[] {
  const objects = new Set<object>([[result]]);
  for (const object of objects) {
    if ('toJSON' in object || ArrayBuffer.isView(object)) continue;
    for (const member of object instanceof Map || object instanceof Set ? object.values() : Object.values(object)) {
      if (typeof member === 'object' && member !== null) objects.add(member);
    }
  }
  return [...objects];
}

/** False for plain data, which needs no `refuseHiddenFields`. */
export function mayHideFields(result: unknown): boolean {
  return (
    typeof result === 'object' && objectsIn(result).some((one) => !Array.isArray(one) && one.constructor !== Object)
  );
}

/** Returns the result, unless it holds an instance of a class that hides fields. */
export async function refuseHiddenFields<T>(name: string, result: T, kind = 'step'): Promise<T> {
  const count = transformers.length;
  if (loaded?.count !== count) loaded = { count, all: new Set(await Promise.all([load(), ...transformers])) };
  for (const transformer of loaded.all) {
    const found = transformer && objectsIn(result).find((object) => hidesFields(transformer, object));
    if (!found) continue;
    throw new ConfigurationError(
      `The ${kind} "${name}" returns a ${className(found)}, which would lose its @Exclude() or groups. Return an id or plain data.`,
    );
  }
  return result;
}

/** Serializes a stand-in for each field. It throws at the first read, so no getter or `@Transform()` runs. */
function hidesFields(transformer: Transformer, object: object): boolean {
  const type = Object.getPrototypeOf(object)?.constructor;
  if (!type || type === Object || Array.isArray(object) || ArrayBuffer.isView(object) || 'toJSON' in object)
    return false;
  function get(_: object, name: string | symbol): unknown {
    if (name !== 'constructor' && name !== 'then') throw name;
    return name === 'then' ? undefined : type;
  }
  return Object.keys(object).some((field) => {
    try {
      transformer.classToPlain(new Proxy({ [field]: null }, { get }));
      return field !== 'constructor' && field !== 'then';
    } catch (read) {
      return read !== field;
    }
  });
}
