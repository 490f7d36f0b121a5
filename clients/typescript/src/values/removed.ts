// Options that no longer exist. `run` and its relatives ignore members that they don't know, so without this check a
// JavaScript program would lose such an option silently, and a key could then run again.
import { ConfigurationError } from './errors.js';

export const UNKNOWN_OPTION = 'unknown option. Correct its spelling, or remove it.';

/** With a `value`, only that one was removed. conformance/http/vectors/options.json pins each `advice`. */
const REMOVED: { option: string; value?: string; advice?: string }[] = [
  {
    option: 'steps',
    advice:
      'only durable functions have steps. Write a durable function with `formerly`; see "From a route with steps" in ' +
      'the manual\'s page "Migrate and rename".',
  },
  { option: 'onLapse' },
  { option: 'upgrade', value: 'rolling', advice: "stop every instance of 0.2.0, and use 'read'." },
];

export function refuseRemoved(options: object): void {
  for (const { option, value, advice } of REMOVED) {
    const given: unknown = Reflect.get(options, option);
    if (given == null || (value && given !== value)) continue;
    if (!advice) throw new ConfigurationError(`${option}: ${UNKNOWN_OPTION}`);
    throw new ConfigurationError(`\`${value ? `${option}: '${value}'` : option}\` was removed: ${advice}`);
  }
}
