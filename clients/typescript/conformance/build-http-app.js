// Builds the HTTP test application in build/http, with its own copy of the SDK. It leaves type checks to `check`.
import { execFileSync } from 'node:child_process';
import { copyFileSync, existsSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';

if (!existsSync('node_modules')) execFileSync('npm', ['ci', '--ignore-scripts', '--prefer-offline']);
const { API, ModuleKind, ScriptTarget } = await import('typescript/sync');
const api = new API();
const compilerOptions = { target: ScriptTarget.ESNext, module: ModuleKind.ESNext, experimentalDecorators: true };

for (const [from, to] of Object.entries({ src: 'build/http/dist/esm', conformance: 'build/http' })) {
  for (const file of readdirSync(from, { recursive: true }).filter((name) => name.endsWith('.ts'))) {
    const output = join(to, file.replace(/ts$/, 'js'));
    mkdirSync(dirname(output), { recursive: true });
    writeFileSync(output, api.transpileModule(readFileSync(join(from, file), 'utf8'), { compilerOptions }).outputText);
  }
}
api.close();
copyFileSync('package.json', 'build/http/package.json');
