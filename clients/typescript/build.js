// Builds dist/esm and dist/cjs, each with its type declarations.
import { execFileSync, execSync } from 'node:child_process';
import { cpSync, existsSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';

function isCurrent() {
  const changedAt = (path) => statSync(path, { throwIfNoEntry: false })?.mtimeMs ?? 0;
  const sources = ['', ...readdirSync('src', { recursive: true })].map((name) => `src/${name}`);
  return [...sources, 'tsconfig.json', 'build.js'].every(
    (path) => changedAt(path) < changedAt('dist/cjs/package.json'),
  );
}

// npm runs `prepare` when a project installs this folder, but installs nothing here first. Its flags are inherited.
if (!existsSync('node_modules/typescript')) {
  const flags = '--prefix . --include=dev --global=false --ignore-scripts --prefer-offline --loglevel=error';
  // `npm pack` must print nothing but the tarball's name.
  execSync(`npm ci ${flags}`, { stdio: ['ignore', 2, 2] });
}
if (process.argv.includes('--if-stale') && isCurrent()) process.exit();

rmSync('dist', { recursive: true, force: true });
execFileSync(process.execPath, ['node_modules/typescript/bin/tsc', '--project', 'src'], { stdio: 'inherit' });
// Converting each file saves a second pass over the types of all frameworks.
const { API, ModuleKind, ScriptTarget } = await import('typescript/sync');
const api = new API();
const compilerOptions = { target: ScriptTarget.ESNext, module: ModuleKind.CommonJS };
cpSync('dist/esm', 'dist/cjs', { recursive: true });
for (const name of readdirSync('dist/cjs', { recursive: true }).filter((one) => one.endsWith('.js'))) {
  const path = `dist/cjs/${name}`;
  // TypeScript would move `require` into a callback, where bundlers don't see the `try` that makes it optional.
  const source = readFileSync(path, 'utf8').replaceAll('await import(', 'require(');
  writeFileSync(path, api.transpileModule(source, { compilerOptions }).outputText);
}
api.close();
writeFileSync('dist/cjs/package.json', '{ "type": "commonjs" }\n');
