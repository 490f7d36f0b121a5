// No import runs upward, not even for a type.
import assert from 'node:assert/strict';
import { readdirSync, readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { it } from 'node:test';
import { ROOT } from './server.js';

const SOURCE = `${ROOT}clients/typescript/src`;
/** The folders and `client.ts`, from the bottom. `.` has the entry points. */
const LAYERS = [
  'introspection/runtime',
  'values',
  'http/contract',
  'stored',
  'transport',
  'attempt',
  'durable',
  'http',
  'receipts',
  'introspection/databases',
  'introspection/http',
  'client',
  'integrations',
  'testing',
  '.',
];

function layerOf(file: string): number {
  const layer = LAYERS.indexOf(/^client(\.ts)?$/.test(file) ? 'client' : dirname(file));
  assert.ok(layer >= 0, `${file} is in no layer`);
  return layer;
}

it('imports only from its own layer and those below', () => {
  const files = readdirSync(SOURCE, { recursive: true, encoding: 'utf8' }).filter((name) => name.endsWith('.ts'));
  const imports = files.flatMap((file) =>
    [...readFileSync(join(SOURCE, file), 'utf8').matchAll(/'(\.\.?\/[^']+)\.js'/g)].map(
      ([, path = '']) => [file, join(dirname(file), path)] as const,
    ),
  );
  assert.ok(imports.length > files.length);
  assert.deepEqual(
    imports.filter(([file, target]) => layerOf(target) > layerOf(file)),
    [],
  );
});
