// Servers on loopback. The nodes come from the test kit, and end with the test process.

import assert from 'node:assert/strict';
import { execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { createServer, type Server } from 'node:http';
import type { AddressInfo } from 'node:net';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';
import { type ResolverHandler, Semel, type SemelOptions } from 'semel';
import { startTestKit } from 'semel/testing';
import { startNode as startBareNode } from '../src/testing/node.js';

export const ROOT = fileURLToPath(new URL('../../../../', import.meta.url));
export const BINARY = process.env.SEMEL_BIN ?? join(ROOT, 'target/debug/semel');
process.env.SEMEL_BIN = BINARY;
export const logger = { warn() {} };

// The test runner ends a file that timed out with SIGTERM, which would skip the 'exit' listeners that stop servers.
process.once('SIGTERM', () => process.exit(1));

export async function until<T>(check: () => T | Promise<T>): Promise<NonNullable<T>> {
  const deadline = performance.now() + 120_000;
  for (;;) {
    const result = await check();
    if (result) return result;
    assert.ok(performance.now() < deadline, `timed out waiting for ${check}`);
    await sleep(50);
  }
}

export async function cli(...args: string[]): Promise<string> {
  const result = await promisify(execFile)(BINARY, args).catch((error) => assert.fail(`${error}${error.stdout}`));
  return result.stdout;
}

export async function startProxy(store: string, upstream: string) {
  const flags = ['--endpoint', store, '--upstream', upstream, '--listen', '127.0.0.1:0'];
  const child = spawn(BINARY, ['proxy', ...flags, '--credential-headers', 'Authorization', '--release', '401,403,429']);
  const stop = () => child.kill('SIGKILL');
  process.once('exit', stop);
  const [stderr, stdout] = [text(child.stderr), [] as Buffer[]];
  child.stdout.on('data', (data) => stdout.push(data));
  const endpoint = await until(async () => {
    if (child.exitCode !== null) assert.fail(await stderr);
    return /http:\/\/127\.0\.0\.1:\d+(?=\D)/.exec(stdout.join(''))?.[0];
  });
  return { endpoint, stop };
}

const connector = (endpoint: string) => (options?: SemelOptions) =>
  new Semel({ endpoint, logger, drainTimeoutMs: 0, ...options });

/** The test kit, with a way to create further clients. */
export async function startKit() {
  const kit = await startTestKit();
  return { ...kit, connect: connector(kit.endpoint) };
}

/** The kit's node without its relay, which carries neither policies, TLS nor the gRPC of the command line. */
export async function startNode(...flags: string[]) {
  const { endpoint, directory } = await startBareNode(...flags);
  return {
    endpoint,
    directory,
    read: (file: string) => readFileSync(join(directory, file), 'utf8').trim(),
    client: connector(endpoint),
    policy: (operation: string, ...fields: string[]) =>
      cli('policy', 'set', '--endpoint', endpoint, '--operation', operation, ...fields),
    async reconcile(operation: string, resolver: ResolverHandler, ...options: string[]) {
      const url = await listen(createServer(resolver.node));
      await cli('reconcile', '--endpoint', endpoint, '--operation', operation, '--url', url, '--once', ...options);
    },
  };
}

/** Listens on a free port without keeping the process alive, and returns the URL. */
export async function listen(server: Server): Promise<string> {
  server.unref().on('connection', (socket) => socket.unref());
  await once(server.listen(0, '127.0.0.1'), 'listening');
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}

/** The `skip` option of a test that needs a tool. In CI a missing tool is a failure. */
export function skipUnless(available: unknown, reason: string): string | false {
  assert.ok(available || process.env.CI !== 'true', reason);
  return !available && reason;
}
