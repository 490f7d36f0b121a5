// `length` is also 0 for a rest parameter, a default value and a wrapper, so only the source tells that there is none.

/** The source of a function without a parameter, and of one with at most one plain or destructured parameter. */
const HEADS = [/^[^(]*\(\s*\)/, /^(async\s+)?[\w$]+\s*=>|^[^(]*\(\s*([\w$]*|[{[][\w$\s,:]*[}\]])[\s,]*\)/] as const;

/** True only if the function certainly ignores the argument at this position. A bound function or a proxy has no source. */
export function takesNoArgument(work: (...args: never[]) => unknown, position: 0 | 1 = 0): boolean {
  if (work.length > position) return false;
  const source = Function.prototype.toString.call(work);
  return HEADS[position].test(source) && !/\barguments\b|\[native code\]/.test(source);
}
