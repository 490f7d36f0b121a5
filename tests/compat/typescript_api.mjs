// Lists breaking changes between two directories of the TypeScript SDK or of semel-fetch, and writes into the first.
//
// The compiler decides whether each export can stand in for the released one. A released type X is renamed to
// ReleasedX, and references to X mean today's type, as in a user's program. So adding a method to a class is no break.
import { execFileSync } from 'node:child_process';
import { existsSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs';
import { createRequire } from 'node:module';

const [released, current] = process.argv.slice(2);
const ts = createRequire(`${current}/`)('typescript');
// Types that programs supply, which may accept more. Programs read all others, which may promise more.
const INPUT = /(Options|Params|Init)$|^(ImportItem|Logger|Resolver|Verdict)$/;
const OPTIONS = {
  strict: true,
  module: ts.ModuleKind.Node16,
  types: existsSync(`${current}/node_modules/@types/node`) ? ['node'] : [],
  typeRoots: [`${current}/node_modules/@types`],
};

/** Emits a package's declarations, and maps its entry points to their modules. */
function declare(directory, output) {
  const project = existsSync(`${directory}/src/tsconfig.json`) ? `${directory}/src` : directory;
  const flags = ['--project', project, '--outDir', output, '--emitDeclarationOnly', '--noCheck'];
  execFileSync(`${current}/node_modules/.bin/tsc`, flags, { stdio: 'inherit' });
  const entries = Object.entries(JSON.parse(readFileSync(`${directory}/package.json`, 'utf8')).exports);
  const modules = entries.map(([name, to]) => [name, (to.import ?? to).replace(/^\.\/dist(\/esm)?/, output)]);
  return new Map(modules.filter(([, module]) => module.endsWith('.js')));
}

const isPrivate = (member) => /^(#|private |protected )/.test(member.getText());

/** A base class that is not exported. Its private members would make the released and today's subclasses unrelated. */
function withoutPrivate(node) {
  const members = node.members.filter((member) => !isPrivate(member)).map((member) => member.getText());
  return `${node.getSourceFile().text.slice(node.getStart(), node.members.pos)}\n${members.join('\n')}\n}`;
}

/** The renamed declaration, without private members, and with methods as properties, whose parameters compare strictly. */
function renamed(node) {
  const name = `Released${node.name.text}`;
  const text = node.getSourceFile().text;
  const head = text.slice(node.getStart(), node.name.getStart()) + name;
  if (!node.members) return head + text.slice(node.name.end, node.end);
  const members = [];
  const methods = new Map();
  for (const member of node.members) {
    if (isPrivate(member)) continue;
    if (ts.isMethodDeclaration(member) || ts.isMethodSignature(member)) {
      const end = (member.questionToken ?? member.name).end;
      const key = text.slice(member.getStart(), end);
      methods.set(key, (methods.get(key) ?? '') + text.slice(end, member.end));
    } else {
      members.push(member.getText());
    }
  }
  for (const [key, overloads] of methods) members.push(`${key}: { ${overloads} };`);
  return `${head}${text.slice(node.name.end, node.members.pos)}\n${members.join('\n')}\n}`;
}

/** Pairs of types, of which the first must be assignable to the second. */
function* requirements(node, before, after, isValue) {
  const samples = node.typeParameters?.map((parameter) => (parameter.constraint ? 'any' : '{ sample: Date }'));
  const [old, now] = [before, after].map((name) => (samples ? `${name}<${samples}>` : name));
  yield INPUT.test(node.name.text) ? [old, now] : [now, old];
  yield [`Keys<${old}>`, `Keys<${now}>`];
  if (!isValue) return;
  yield [`typeof ${after}`, `Omit<typeof ${before}, 'prototype'>`];
  if (node.members.some((member) => member.getText().startsWith('constructor('))) {
    yield [`ConstructorParameters<typeof ${before}>`, `ConstructorParameters<typeof ${after}>`];
  }
}

symlinkSync(`${current}/node_modules`, `${released}/node_modules`);
const oldEntries = declare(released, `${released}/old`);
const newEntries = declare(current, `${released}/new`);
const declarations = (module) => module.replace(/\.js$/, '.d.ts');
const program = ts.createProgram([...oldEntries.values()].map(declarations), OPTIONS);
const checker = program.getTypeChecker();
const checks = [];
const replacements = new Map();

for (const [entry, module] of oldEntries) {
  const successor = newEntries.get(entry);
  if (!successor) throw new Error(`the entry point ${entry} was removed`);
  for (const symbol of checker.getExportsOfModule(
    checker.getSymbolAtLocation(program.getSourceFile(declarations(module))),
  )) {
    const [node] = (symbol.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(symbol) : symbol).declarations;
    const after = `import('${successor}').${symbol.name}`;
    let pairs = [[`typeof ${after}`, `typeof import('${module}').${symbol.name}`]];
    if (node.members || ts.isTypeAliasDeclaration(node)) {
      const name = node.name.text;
      const before = `import('${node.getSourceFile().fileName.replace(/\.d\.ts$/, '.js')}').Released${name}`;
      const isValue = ts.isClassDeclaration(node) && !ts.isTypeOnlyImportOrExportDeclaration(symbol.declarations[0]);
      pairs = requirements(node, before, after, isValue);
      replacements.set(
        node,
        `import { ${symbol.name} as ${name} } from '${successor}'; export { ${name} }; ${renamed(node)}`,
      );
    }
    for (const [from, to] of pairs)
      checks.push({ name: `${symbol.name} of semel${entry.slice(1)}`, code: `(value: ${from}): ${to} => value;` });
  }
}
for (const node of [...replacements.keys()].filter(ts.isClassDeclaration)) {
  for (const type of checker.getBaseTypes(checker.getTypeAtLocation(node))) {
    const base = type.symbol?.declarations.find(ts.isClassDeclaration);
    const isOwn = base?.getSourceFile().fileName.startsWith(`${released}/old/`);
    if (isOwn && !replacements.has(base)) replacements.set(base, withoutPrivate(base));
  }
}
for (const file of new Set([...replacements.keys()].map((node) => node.getSourceFile()))) {
  writeFileSync(file.fileName, file.statements.map((node) => replacements.get(node) ?? node.getText()).join('\n'));
}

const path = `${released}/checks.ts`;
writeFileSync(
  path,
  [...checks.map(({ code }) => code), 'type Keys<T> = T extends unknown ? keyof T : never;'].join('\n'),
);
const comparison = ts.createProgram([path], OPTIONS);
const file = comparison.getSourceFile(path);
const breaks = [...comparison.getSyntacticDiagnostics(), ...comparison.getSemanticDiagnostics(file)];
for (const error of breaks) {
  const where =
    error.file === file ? checks[file.getLineAndCharacterOfPosition(error.start).line].name : error.file.fileName;
  console.log(`${where}: ${ts.flattenDiagnosticMessageText(error.messageText, '\n')}`);
}
console.log(`${checks.length} comparisons, ${breaks.length} errors`);
process.exitCode = breaks.length || !checks.length ? 1 : 0;
