// A real node and proxy between two test servers: a gateway that can misbehave, and a shop that counts its calls.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { createServer, request } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';

const SEMEL = process.env.SEMEL_BIN ?? fileURLToPath(new URL('../../../target/debug/semel', import.meta.url));
export const WAIT_MS = 60_000;
const CONFIG = `
[proxy]
credential_headers = ["Authorization"]
release = [401]
[[proxy.route]]
match = "POST /stripe/{id}"
errors = "stripe"
[[proxy.route]]
match = "POST /resend/{id}"
on_failure = "resend"
resend_for = "23h"
[[proxy.route]]
match = "POST /brief/{id}"
replay_s = 1
[[proxy.route]]
match = "POST /inflight/{id}"
in_flight_statuses = [409]
[[proxy.route]]
match = "POST /relaying/{id}"
in_flight_statuses = [401]
on_failure = "resend"
resend_for = "23h"
[[proxy.route]]
match = "POST /validated/{id}"
release = [401, 422]
[[proxy.route]]
match = "POST /durable/{id}"
key = "ignore"
[[proxy.route]]
match = "POST /small/{id}"
body_bytes_max = 8
[[proxy.route]]
match = "POST /form/{id}"
key_from = { form = "key" }
`;

export async function until(condition, what) {
  for (const end = Date.now() + WAIT_MS; Date.now() < end; await sleep(20)) {
    const value = await condition();
    if (value) return value;
  }
  throw new Error(`timed out waiting for ${what}`);
}

/** A step of the shop's that answers 201 once `release` is called. */
export function held() {
  let release;
  const released = new Promise((resolve) => {
    release = () => resolve(201);
  });
  return Object.assign(() => released, { release });
}

function cors({ headers: { origin } }) {
  if (!origin) return {};
  return {
    'access-control-allow-origin': origin,
    'access-control-allow-credentials': 'true',
    'access-control-allow-headers': 'Authorization, Content-Type, Idempotency-Key, Idempotency-First-Sent',
  };
}

export class Servers {
  dir = mkdtempSync(join(tmpdir(), 'semel-fetch-'));
  #stops = [];
  #routes = new Map();

  async start() {
    const ports = ['--listen', '--peer-listen', '--admin-listen'].map((flag) => `${flag}=127.0.0.1:0`);
    const node = await this.run(SEMEL, ['dev', '--data-dir=node', ...ports], /clients +(http:\S+)/);
    const shop = await this.listen((...call) => this.#shop(...call));
    writeFileSync(join(this.dir, 'proxy.toml'), CONFIG);
    const flags = ['--config=proxy.toml', '--listen=127.0.0.1:0', `--endpoint=${node}`, `--upstream=${shop}`];
    this.proxy = await this.run(SEMEL, ['proxy', ...flags], /^semel proxy: (http:\S+)/m);
    this.gateway = await this.listen((...call) => this.#gateway(...call));
    this.node = node;
  }

  async stop() {
    for (const stop of this.#stops.reverse()) await stop();
    rmSync(this.dir, { recursive: true, force: true, maxRetries: 5 });
  }

  /** Starts a program, and returns the first group of `ready` in its output. */
  async run(program, args, ready) {
    const env = { PATH: process.env.PATH, HOME: this.dir };
    const child = spawn(program, args, { cwd: this.dir, env, stdio: ['ignore', 'pipe', 'pipe'] });
    await once(child, 'spawn');
    const exited = once(child, 'exit');
    this.#stops.push(() => child.kill('SIGKILL') && exited);
    let output = '';
    for (const stream of [child.stdout, child.stderr]) stream.on('data', (chunk) => (output += chunk));
    return until(() => {
      if (child.exitCode !== null) throw new Error(`${program} exited: ${output}`);
      return ready.exec(output.slice(0, output.lastIndexOf('\n')))?.[1];
    }, program);
  }

  async listen(handler) {
    const server = createServer(handler).listen(0, '127.0.0.1');
    await once(server, 'listening');
    this.#stops.push(() => server.close().closeAllConnections());
    return `http://127.0.0.1:${server.address().port}`;
  }

  /**
   * A new URL. The shop answers with the statuses or `{ status, headers, json }` in `shop`, and then with 201.
   * The gateway takes one item of `faults` for each request:
   * 'lose' or 'cut' the response, 'drop' the request, or answer by itself with [status, headers].
   */
  route({ kind = 'orders', path = `/${kind}/${this.#routes.size}`, shop = [], faults = [], hideHeaders } = {}) {
    const route = { url: this.gateway + path, direct: this.proxy + path, shop, faults, hideHeaders };
    Object.assign(route, { sent: [], calls: [], keys: () => [...new Set(route.sent.map((one) => one.key))] });
    this.#routes.set(path, route);
    return route;
  }

  async #shop(incoming, response) {
    const route = this.#routes.get(incoming.url);
    if (incoming.method !== 'POST') return response.writeHead(200, cors(incoming)).end();
    const call = route.calls.push(await text(incoming));
    const step = route.shop.shift() ?? 201;
    if (step.json) return response.writeHead(step.status, step.headers).end(JSON.stringify(step.json));
    const status = typeof step === 'function' ? await step() : step;
    const headers = { ...cors(incoming), 'content-type': 'application/json', location: '/login' };
    response.writeHead(status, headers).end(JSON.stringify({ call }));
  }

  async #gateway(incoming, response) {
    const { method, url, headers } = incoming;
    const body = await text(incoming);
    const route = method === 'POST' ? this.#routes.get(url) : undefined;
    route?.sent.push({ key: headers['idempotency-key'], headers, body, at: Date.now() });
    const fault = route?.faults.shift();
    // Chromium silently repeats a request whose reused connection breaks, which would use up two faults.
    response.setHeader('connection', 'close');
    if (fault === 'drop') return response.destroy();
    if (Array.isArray(fault)) return response.writeHead(fault[0], { ...cors(incoming), ...fault[1] }).end();
    const outgoing = request(this.proxy + url, { method, headers }, (answer) => {
      if (fault === 'lose') return answer.resume().on('end', () => response.destroy());
      const shown = Object.entries(answer.headers).filter(
        ([name]) => !(route?.hideHeaders && /^semel-|retry|replayed/.test(name)) && name !== 'connection',
      );
      response.writeHead(answer.statusCode, Object.fromEntries(shown));
      if (fault === 'cut') return answer.resume().on('end', () => response.write('{', () => response.destroy()));
      answer.pipe(response);
    });
    outgoing.on('error', () => response.destroy()).end(body);
  }
}

/** Storage like React Native's: asynchronous, and without transactions. */
export function asyncStorage(items = new Map()) {
  return {
    items,
    getItem: (key) => sleep(1, items.get(key) ?? null),
    setItem: (key, value) => sleep(1).then(() => items.set(key, value)),
  };
}
