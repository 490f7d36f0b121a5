// Options that no longer exist. JavaScript would ignore them, and a key could then run again.
import { ConfigurationError } from './errors.js';

/** Each with its replacement. With a `value`, only that one was removed. */
const REMOVED: { option: string; value?: string; advice: string }[] = [
  {
    option: 'steps',
    advice:
      'only durable functions have steps. Write a durable function with `formerly`; see "From a route with steps" in ' +
      'the manual\'s page "Migrate and rename".',
  },
  {
    option: 'onLapse',
    advice: "use `onFailure: 'retry'` in place of `retake`, and `onFailure: 'hold'` in place of `hold`.",
  },
  { option: 'upgrade', value: 'rolling', advice: "stop every instance of 0.2.0, and use 'read'." },
];

export function refuseRemoved(options: object): void {
  for (const { option, value, advice } of REMOVED) {
    const given: unknown = Reflect.get(options, option);
    if (given == null || (value && given !== value)) continue;
    throw new ConfigurationError(`\`${value ? `${option}: '${value}'` : option}\` was removed: ${advice}`);
  }
}
