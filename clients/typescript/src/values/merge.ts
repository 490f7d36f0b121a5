/**
 * `{ ...base, ...more }` for code that runs in every call. In Node.js 20, a literal that starts with a spread and adds a
 * member gets a new hidden class each time, so every later read of it misses V8's inline caches.
 */
export function merge<A extends object, B extends object>(base: A, more: B): Omit<A, keyof B> & B {
  return Object.assign({}, base, more);
}
