// Run by check-package with the path of a tarball in an otherwise empty directory.
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { cpSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { test } from 'node:test';
import { promisify } from 'node:util';
import { BINARY, ROOT, startNode } from './server.js';

const tarball = process.argv[2] ?? assert.fail('name the tarball');
const project = dirname(tarball);
const read = (path: string) => readFileSync(join(ROOT, path), 'utf8');
const manifest = JSON.parse(read('clients/typescript/package.json'));
const page = read('clients/typescript/README.md');
const manual = page + read('docs/reference/typescript.md');
/** All but the blocks with a marker, which tests/docs/start runs. A `text` block next after one is its output. */
const examples = [...manual.matchAll(/(?<!-->)\n```ts\n(.*?)```(?:(?:(?!```).)*```text\n(.*?)```)?/gs)].map(
  ([, code = '', output = '']) => ({ code, output }),
);
/** The example that runs before any framework is installed, and what its first run prints. */
const [, welcome = '', welcomeOutput] =
  /<!-- test: function welcome.mjs -->\n```js\n(.*?)```.*?```console\n[^\n]*\n(.*?)\$ /s.exec(page) ?? assert.fail();

const node = await startNode();
const env: NodeJS.ProcessEnv = {
  ...process.env,
  SEMEL_BIN: BINARY,
  SEMEL_ENDPOINT: node.endpoint,
  RESOLVER_SECRET: 'example',
};

async function run(command: string, ...args: string[]): Promise<string> {
  const result = promisify(execFile)(command, args, { cwd: project, env });
  return (await result.catch((error) => assert.fail(`${error}${error.stdout}`))).stdout;
}

function write(name: string, text: string): string {
  writeFileSync(join(project, name), text);
  return name;
}

const install = (...packages: string[]) =>
  run('npm', 'install', '--prefer-offline', '--ignore-scripts', '--no-audit', ...packages);

test('the tarball alone works from ESM and CommonJS', async () => {
  write('package.json', '{ "private": true }');
  await install(tarball);
  assert.equal(await run('node', write('first.mjs', welcome)), welcomeOutput);
  const code = "new (require('semel').Semel)().run({ operation: 'a', key: 'b', request: null }, () => 7)";
  assert.equal(await run('node', write('first.cjs', `${code}.then(({ value }) => console.log(value))`)), '7\n');
});

test('the examples type-check, and every entry point loads in CommonJS', async () => {
  const names = [
    ...Object.keys(manifest.peerDependencies).filter((name) => name in manifest.devDependencies),
    'reflect-metadata',
    'typescript',
    '@types/node',
    '@types/express',
    '@types/pg',
  ];
  await install(...names.map((name) => `${name}@${manifest.devDependencies[name]}`));
  const entries = Object.keys(manifest.exports).filter((entry) => !entry.endsWith('.json'));
  const files = examples.map(({ code }, index) => write(`example${index}.mts`, code));
  files.push(
    write('all.cts', entries.map((entry, index) => `export * as e${index} from 'semel${entry.slice(1)}';`).join('\n')),
  );
  await run(
    'node_modules/.bin/tsc',
    '--strict',
    '--experimentalDecorators',
    '--skipLibCheck',
    '--module',
    'nodenext',
    ...files,
  );
  assert.equal(await run('node', '--print', "Object.keys(require('./all.cjs')).length"), `${entries.length}\n`);
});

for (const [index, { output }] of examples.entries()) {
  test(`example ${index + 1} prints what the page says`, async () => {
    const printed = await run('node', `example${index}.mjs`);
    assert.equal(printed, output);
  });
}

function copyUnbuilt(to: string): void {
  const filter = (path: string) => !/(\/node_modules|typescript\/(dist|build))$/.test(path);
  cpSync(join(ROOT, 'clients/typescript'), join(project, to), { recursive: true, filter });
}

test("pnpm installs an unbuilt folder with the README's command", async () => {
  copyUnbuilt('pnpm/semel/clients/typescript');
  write('pnpm/package.json', '{ "private": true }');
  const command = /pnpm add [^`]*/.exec(page)?.[0].replaceAll('/path/to', '.');
  await run(
    'npx',
    '--yes',
    '--prefer-offline',
    '--package=pnpm@12.31.0',
    '-c',
    `cd pnpm && export npm_config_store_dir=store && ${command}`,
  );
  const code = "typeof require('./pnpm/node_modules/semel').Semel";
  assert.equal(await run('node', '--print', code), 'function\n');
});

test('the SDK installs from an unbuilt folder, and its test kit finds the packaged server', async () => {
  copyUnbuilt('sdk');
  const [server] = (
    await run(join(ROOT, 'scripts/package'), 'npm', '--fast', '--binary', BINARY, '--out', project)
  ).split('\n');
  mkdirSync(join(project, 'app'));
  write('app/package.json', '{ "private": true }');
  write(
    'app/test.cjs',
    `require('semel/testing').startTestKit()
    .then((kit) => kit.client.run({ operation: 'a', key: 'b', request: null }, () => 7)).then(({ value }) => console.log(value))`,
  );
  const inApp = (command: string) => run('sh', '-c', `cd app && unset SEMEL_BIN && ${command}`);
  await inApp(`npm install --prefer-offline --no-audit --install-links ../sdk '${server}'`);
  assert.match(await inApp('node_modules/.bin/semel --version && node test.cjs'), /^semel .*\n7\n$/s);
});
