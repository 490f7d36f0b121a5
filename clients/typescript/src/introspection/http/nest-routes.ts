// Prepares the methods of NestJS controllers, through the metadata that Nest and @nestjs/swagger read.
import { AsyncLocalStorage } from 'node:async_hooks';
import { RequestMethod } from '@nestjs/common';
import { coversMethod, takesHeader } from '../../http/contract/keys.js';
import { keySources, type Settings } from '../../http/contract/settings.js';
import { shared } from '../../values/copies.js';
import { KEY_BYTES_MAX } from '../../values/limits.js';

const WATCHED = Symbol.for('semel.nest.watched');
const UNTRACKED = Symbol.for('semel.nest.untracked');
const ROUTE_ARGUMENTS = '__routeArguments__';
/** Where `@UseInterceptors` keeps its list. */
const INTERCEPTORS = '__interceptors__';
/** Where `@SerializeOptions` keeps its argument. */
const SERIALIZER = 'class_serializer:options';
const API_PARAMETERS = 'swagger/apiParameters';
const KEY_DESCRIPTION = 'A unique value for each new request. Send the same value with every retry of that request.';

type Method = (...args: unknown[]) => unknown;

/** The request for which Nest is about to call a handler. */
export const calling = shared('nest.calling', () => new AsyncLocalStorage<{ started?: boolean }>());

/** The routes of a controller and its base classes: the prototype that has each, its name and its method. */
export function routesOf(prototype: object | null): [object, string, Method][] {
  if (!prototype || prototype === Object.prototype) return [];
  const own = Object.entries(Object.getOwnPropertyDescriptors(prototype))
    .filter(([name, { value }]) => name !== 'constructor' && typeof value === 'function')
    .filter(([, { value }]) => Reflect.hasMetadata('method', value))
    .map(([name, { value }]): [object, string, Method] => [prototype, name, value]);
  return [...own, ...routesOf(Object.getPrototypeOf(prototype))];
}

/** `@UseInterceptors` can only append, and would list an interceptor twice. */
export function addInterceptor(subject: object, interceptor: object, place: 'first' | 'last'): void {
  const others: unknown[] = Reflect.getMetadata(INTERCEPTORS, subject) ?? [];
  if (others.includes(interceptor)) return;
  Reflect.defineMetadata(
    INTERCEPTORS,
    place === 'first' ? [interceptor, ...others] : [...others, interceptor],
    subject,
  );
}

export function hasSerializer(subject: object): boolean {
  return Reflect.hasMetadata(SERIALIZER, subject);
}

/** Nest runs pipes and the handler as one unit, so only a wrapper can tell whose error it reports. */
export function watchCalls(prototype: object, name: string, method: Method): void {
  if (isWatched(method)) return;
  const wrapper = new Proxy(method, {
    apply(target, self, args) {
      const call = calling.getStore();
      if (call) call.started = true;
      else Reflect.defineMetadata(UNTRACKED, untrackedCalls(wrapper) + 1, wrapper);
      return Reflect.apply(target, self, args);
    },
  });
  for (const key of Reflect.getOwnMetadataKeys(method)) {
    Reflect.defineMetadata(key, Reflect.getOwnMetadata(key, method), wrapper);
  }
  Reflect.defineMetadata(WATCHED, true, wrapper);
  Object.defineProperty(prototype, name, { value: wrapper });
}

/** Counts the calls without a request's context. Any of them may belong to a request that seems not to have started. */
export function untrackedCalls(method: object): number {
  return Reflect.getOwnMetadata(UNTRACKED, method) ?? 0;
}

export function isWatched(method: object): boolean {
  return Reflect.hasOwnMetadata(WATCHED, method);
}

/** Lists the key's header in the OpenAPI document, unless the route declares it. */
export function documentKey(settings: Settings, prototype: object, name: string, method: Method): void {
  const [header] = settings.keyHeaders;
  const verb = RequestMethod[Reflect.getMetadata('method', method)] ?? '';
  const isListed = verb === 'ALL' || coversMethod(settings, verb);
  if (!header || !(isListed || takesHeader(settings, verb))) return;
  const all: { name?: string; description?: string }[] = Reflect.getMetadata(API_PARAMETERS, method) ?? [];
  const listed = all.filter(({ description }) => description !== KEY_DESCRIPTION);
  const taken: { data?: unknown }[] = Object.values(
    Reflect.getMetadata(ROUTE_ARGUMENTS, prototype.constructor, name) ?? {},
  );
  const declared = [...listed.map((one) => one.name), ...taken.map((one) => one.data)];
  if (declared.some((one) => typeof one === 'string' && one.toLowerCase() === header)) return;
  const parameter = {
    name: header.replace(/\b[a-z]/g, (letter) => letter.toUpperCase()),
    in: 'header',
    required: isListed && settings.required && settings.keyHeaders.length === 1 && keySources(settings).length === 0,
    description: KEY_DESCRIPTION,
    schema: { type: 'string', minLength: 1, maxLength: KEY_BYTES_MAX },
  };
  Reflect.defineMetadata(API_PARAMETERS, [...listed, parameter], method);
}
