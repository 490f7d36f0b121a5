// A step's result is read back from JSON, without its class. NestJS would then send the fields that the class hides.
import { ConfigurationError } from './errors.js';

/** What the decorators of class-transformer have declared. NestJS's own packages read it in the same way. */
interface Metadata {
  getStrategy(type: unknown): string;
  getExcludedProperties(type: unknown, direction: number): string[];
  getExposedMetadatas(type: unknown): { options?: { groups?: string[] } }[];
}

/** In a variable, so that bundlers don't require the package. */
const MODULE = 'class-transformer/cjs/storage.js';
const CLASS_TO_PLAIN = 1;
let installed: Promise<{ defaultMetadataStorage?: Metadata } | undefined> | undefined;

/** Returns the result, unless it holds an instance of a class that hides fields. */
export async function refuseHiddenFields<T>(name: string, result: T, kind = 'step'): Promise<T> {
  installed ??= import(/* webpackIgnore: true */ MODULE).catch(() => undefined);
  const metadata = (await installed)?.defaultMetadataStorage;
  if (!metadata) return result;
  const values = new Set<unknown>([result]);
  for (const value of values) {
    if (typeof value !== 'object' || value === null || 'toJSON' in value) continue;
    if (hidesFields(metadata, value.constructor)) {
      throw new ConfigurationError(
        `The ${kind} "${name}" returns a ${value.constructor.name}, which would lose its @Exclude() or groups. Return an id or plain data.`,
      );
    }
    for (const member of Object.values(value)) values.add(member);
  }
  return result;
}

function hidesFields(metadata: Metadata, type: unknown): boolean {
  return (
    typeof type === 'function' &&
    (metadata.getStrategy(type) === 'excludeAll' ||
      metadata.getExcludedProperties(type, CLASS_TO_PLAIN).length > 0 ||
      metadata.getExposedMetadatas(type).some(({ options }) => options?.groups?.length))
  );
}
