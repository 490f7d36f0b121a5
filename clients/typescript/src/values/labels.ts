// The labels that a handler gives its record together with the outcome.
import { toNote } from './limits.js';

const LABELS_MAX = 16;
const LABEL_NAME_BYTES_MAX = 64;
const LABEL_VALUE_BYTES_MAX = 256;
export const BEHIND_PROXY =
  "the proxy in front records the outcome; put the id in the response's Location header instead";

function toText(value: unknown, maxBytes: number): string {
  try {
    return toNote(String(value ?? ''), maxBytes).trim();
  } catch {
    return '';
  }
}

/** An effect may have happened by now, so a label that the server would refuse is cut, or left out. Returns what it has added. */
export function addLabel(labels: Map<string, string>, name: unknown, value: unknown): [string, string] | undefined {
  const [key, text] = [toText(name, LABEL_NAME_BYTES_MAX), toText(value, LABEL_VALUE_BYTES_MAX)];
  if (!key || !text || (labels.size >= LABELS_MAX && !labels.has(key))) return undefined;
  labels.set(key, text);
  return [key, text];
}

/** The labels of a step or an item with this id. Its key has only a digest, which tells a person nothing. */
export function idLabel(id: unknown): Record<string, string> | undefined {
  const text = toText([id].flat().join(', '), LABEL_VALUE_BYTES_MAX);
  return text ? { id: text } : undefined;
}
