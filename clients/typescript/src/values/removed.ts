// Options that no longer exist. `run` and its relatives ignore members that they don't know, so without this check a
// JavaScript program would lose such an option silently, and a key could then run again.
import { ConfigurationError } from './errors.js';

export const UNKNOWN_OPTION = 'unknown option. Correct its spelling, or remove it.';

export function refuseRemoved(options: object): void {
  for (const option of ['steps', 'onLapse']) {
    if (Reflect.get(options, option) != null) throw new ConfigurationError(`${option}: ${UNKNOWN_OPTION}`);
  }
  if (Reflect.get(options, 'upgrade') === 'rolling') throw new ConfigurationError("upgrade: use 'read' or 'done'.");
}
