// One throw-away `semel dev` for the test process.
import { spawn } from 'node:child_process';
import { mkdtempSync } from 'node:fs';
import { createRequire } from 'node:module';
import type { Socket } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { env } from '../transport/options.js';
import { ConfigurationError } from '../values/errors.js';

const START_MS_MAX = 60_000;
const OUTPUT_CHARS_MAX = 8192;
/** Standard input closes when the test process ends, even if it is killed. The outputs close when the node ends. */
const WATCHER = 'dir=$1; shift; "$@" & exec >/dev/null 2>&1; read -r _; kill -9 $!; wait; rm -rf "$dir"';

let started: Promise<string> | undefined;

function packagedBinary(): string | undefined {
  try {
    return createRequire(join(process.cwd(), 'index.js')).resolve('semel-server/bin/semel');
  } catch {
    return undefined;
  }
}

/** Starts a node that ends with this process. */
export function startNode(...flags: string[]): Promise<{ endpoint: string; directory: string }> {
  const binary = env('SEMEL_BIN') ?? packagedBinary() ?? 'semel';
  const directory = mkdtempSync(join(tmpdir(), 'semel-test-'));
  const ports = ['--listen', '--peer-listen', '--admin-listen'].flatMap((flag) => [flag, '127.0.0.1:0']);
  const command = [binary, 'dev', '--data-dir', directory, ...ports, ...flags];
  const child = spawn('/bin/sh', ['-c', WATCHER, 'sh', directory, ...command], {
    env: Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith('SEMEL_'))),
    // Ctrl-C must not end the watcher before it has cleaned up.
    detached: true,
  });
  for (const handle of [child, ...(child.stdio as unknown as Socket[])]) handle.unref();
  return new Promise((resolve, reject) => {
    let stdout = '';
    let stderr = '';
    function fail(): void {
      clearTimeout(timer);
      child.stdin.destroy();
      const advice = 'Install the package semel-server, put semel on the PATH, or set SEMEL_BIN.';
      reject(new ConfigurationError(`Could not start "${binary} dev". ${advice}\n${stderr}`));
    }
    const timer = setTimeout(fail, START_MS_MAX);
    child.on('error', fail);
    child.stderr.on('end', fail).on('data', (data) => {
      stderr = (stderr + data).slice(-OUTPUT_CHARS_MAX);
    });
    child.stdout.on('data', (data) => {
      stdout = (stdout + data).slice(0, OUTPUT_CHARS_MAX);
      const endpoint = /https?:\/\/127\.0\.0\.1:\d+(?=\D)/.exec(stdout)?.[0];
      if (!endpoint) return;
      clearTimeout(timer);
      resolve({ endpoint, directory });
    });
  });
}

/** The node's endpoint. */
export function sharedNode(): Promise<string> {
  started ??= startNode().then(({ endpoint }) => endpoint);
  return started;
}
