// A process may load this package more than once: as CommonJS and as an ES module, or in two versions. Later releases
// find these names too, so neither they nor the shape of what they hold may change.

/** The one value of this name for all copies. */
export function shared<T>(name: string, create: () => T): T {
  const symbol = Symbol.for(`semel.${name}`);
  if (!(symbol in globalThis)) Object.defineProperty(globalThis, symbol, { value: create() });
  return Reflect.get(globalThis, symbol);
}

/** Makes `instanceof` accept another copy's instances of these classes. An application's subclass is checked as usual. */
export function shareClasses(classes: Record<string, { prototype: object }>): void {
  for (const [name, type] of Object.entries(classes)) {
    const mark = Symbol.for(`semel.class.${name}`);
    // A minifier may have renamed the class.
    Object.defineProperty(type, 'name', { value: name });
    Object.defineProperty(type.prototype, mark, { value: true });
    Object.defineProperty(type, Symbol.hasInstance, {
      value(this: unknown, value: unknown): boolean {
        return this === type ? mark in Object(value) : Function.prototype[Symbol.hasInstance].call(this, value);
      },
    });
  }
}
