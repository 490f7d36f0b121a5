// Finds the data that JSON would silently leave out of a value. Each function describes it, or returns undefined.
import { Stream } from 'node:stream';
import { types } from 'node:util';
import { className, privacyOf } from '../introspection/runtime/class-source.js';

function describe(value: object): string {
  return `an instance of ${className(value)}`;
}

export function isInvalidDate(value: unknown): boolean {
  return types.isDate(value) && Number.isNaN(value.getTime());
}

/** For an object in a request, where any hidden data could be what tells two requests apart. */
export function lostFromRequest(value: object): string | undefined {
  if (privacyOf(value) !== 'none') return `${describe(value)} with private fields and no toJSON()`;
  for (const name of Reflect.ownKeys(value)) {
    const isEnumerable = Object.prototype.propertyIsEnumerable.call(value, name);
    if (typeof name === 'string' && (isEnumerable || name.startsWith('__'))) continue;
    const type = typeof Reflect.get(value, name);
    // Libraries attach their own bookkeeping as non-enumerable objects.
    if (type === 'undefined' || type === 'function' || (type === 'object' && !isEnumerable)) continue;
    return `the hidden property ${String(name)}`;
  }
  const parent = Object.getPrototypeOf(value);
  const inherits =
    parent && !Object.hasOwn(parent, 'constructor') && Object.values(parent).some((one) => typeof one !== 'function');
  return inherits ? 'inherited properties' : undefined;
}

/** For an object in a result, whose class may keep private fields to itself. */
export function lostFromResult(value: object, findPrivacy = privacyOf): string | undefined {
  if (Array.isArray(value) || types.isSet(value) || types.isBoxedPrimitive(value)) return undefined;
  if (types.isMap(value)) {
    const names = [...value.keys()].filter((key) => Object(key) !== key && typeof key !== 'symbol').map(String);
    return new Set(names).size === value.size ? undefined : 'a Map whose keys are not distinct as text';
  }
  if (Error.isError(value) || types.isPromise(value) || ArrayBuffer.isView(value)) return describe(value);
  if (value instanceof Stream || value instanceof Blob || value instanceof Response) return describe(value);
  const privacy = findPrivacy(value);
  const isOpaque = privacy === 'private' || Object.prototype.toString.call(value) !== '[object Object]';
  return privacy === 'exposed' || (isOpaque && Object.keys(value).length === 0) ? describe(value) : undefined;
}
