// `length` is also 0 for a rest parameter, a default value and a wrapper, so only the source tells that there is none.

/** True only if the function certainly ignores what it is given. A bound function or a proxy has no source. */
export function takesNoArgument(work: (...args: never[]) => unknown): boolean {
  if (work.length > 0) return false;
  const source = Function.prototype.toString.call(work);
  return /^[^(]*\(\s*\)/.test(source) && !/\barguments\b|\[native code\]/.test(source);
}

/** True only if the function certainly ignores its second argument. */
export function takesNoSecondArgument(work: (...args: never[]) => unknown): boolean {
  if (work.length > 1) return false;
  const source = Function.prototype.toString.call(work);
  const hasOne = /^(async\s+)?[\w$]+\s*=>|^[^(]*\(\s*([\w$]*|[{[][\w$\s,:]*[}\]])[\s,]*\)/.test(source);
  return hasOne && !/\barguments\b|\[native code\]/.test(source);
}
