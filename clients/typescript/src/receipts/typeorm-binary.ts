// A step's result is read back from JSON, where bytes are base64. Saving such a copy of a row would store that text.
import { ConfigurationError } from '../values/errors.js';

/** The part of TypeORM's `UpdateEvent` that is used. Only `save` has the stored entity. */
interface UpdateEvent {
  entity?: object;
  databaseEntity?: object;
  updatedColumns: { propertyPath: string; getEntityValue(entity: object): unknown }[];
}

function encodes(value: unknown, stored: unknown): boolean {
  if (Array.isArray(value) && Array.isArray(stored)) return value.some((one, at) => encodes(one, stored[at]));
  if (typeof value !== 'string' || value === '') return false;
  return stored instanceof Uint8Array && value === Buffer.from(stored).toString('base64');
}

/** A subscriber that keeps a step from overwriting a binary column with its own base64. */
export function binaryGuard(isInStep: () => boolean): object {
  return {
    beforeUpdate({ entity, databaseEntity, updatedColumns }: UpdateEvent): Promise<never> | undefined {
      if (!entity || !databaseEntity || !isInStep()) return undefined;
      const column = updatedColumns.find((one) =>
        encodes(one.getEntityValue(entity), one.getEntityValue(databaseEntity)),
      );
      if (!column) return undefined;
      // After a plain throw, TypeORM would not await the other subscribers.
      return Promise.reject(
        new ConfigurationError(
          `This would overwrite the bytes of "${column.propertyPath}" with base64, as a step's result has them. Load the entity by its id in the step that saves it.`,
        ),
      );
    },
  };
}
