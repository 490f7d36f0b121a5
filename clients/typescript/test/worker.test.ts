// The worker's request that waits at the store. conformance/clients/handlers covers full slots and an idle worker.
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import { createServer, request, type ServerResponse } from 'node:http';
import { describe, it } from 'node:test';
import { promisify } from 'node:util';
import { gate, intercept, mustNotRun } from './faults.js';
import { listen, startNode, until } from './server.js';

const node = await startNode();
const ann = () => ({ key: randomUUID(), principal: 'ann' });
/** Well below the 12 s for which a request waits. */
const SOON_MS = 8000;

/** A proxy in front of the node, which shows the requests that are waiting. */
async function startGateway() {
  const waits = new Set<ServerResponse>();
  const server = createServer((req, res) => {
    const upstream = request(node.endpoint + req.url, { method: 'POST', headers: req.headers, agent: false });
    upstream.on('response', (answer) => answer.pipe(res.writeHead(answer.statusCode as number, answer.headers)));
    req.on('data', (chunk) => chunk.includes('"wait_ms":12000') && waits.add(res));
    req.pipe(upstream.on('error', () => res.destroy()));
    res.on('close', () => waits.delete(res) && upstream.destroy());
  });
  return { endpoint: await listen(server), waits };
}

async function soon<T>(work: Promise<T>): Promise<T> {
  const since = performance.now();
  const value = await work;
  assert.ok(performance.now() - since < SOON_MS, 'it has lasted as long as a wait');
  return value;
}

describe('a worker that waits', { concurrency: true }, () => {
  for (const [through, options] of Object.entries({ dispatcher: '{}', fetch: '{ fetch }' })) {
    it(`keeps its process alive until it is closed, through the ${through}`, async (t) => {
      const { endpoint, waits } = await startGateway();
      const program = `
        const semel = new (require('semel').Semel)({ endpoint: '${endpoint}', ...${options} });
        semel.durable('idle', () => {});
        semel.startWorker();
        process.once('SIGTERM', () => semel.close().then(() => console.log('closed')));`;
      const exited = promisify(execFile)(process.execPath, ['--eval', program]);
      t.after(() => exited.child.kill('SIGKILL'));
      await until(() => waits.size === 1);
      exited.child.kill();
      assert.deepEqual({ ...(await soon(exited)) }, { stdout: 'closed\n', stderr: '' });
    });
  }

  it('hears of a call of a function that is defined later, and can be started again', async (t) => {
    const { endpoint, waits } = await startGateway();
    const [client, ran] = [node.client({ endpoint }), gate()];
    t.after(() => client.close());
    client.durable('early', mustNotRun);
    client.startWorker();
    await until(() => waits.size === 1);
    await client.close();
    await soon(until(() => waits.size === 0));
    client.startWorker();
    await until(() => waits.size === 1);
    await client.durable('late', ran.open).start(null, ann());
    await soon(ran.opened);
  });

  it('goes on without a word after its connection is cut', async (t) => {
    const { endpoint, waits } = await startGateway();
    const [said, ran] = [[] as string[], gate()];
    const client = node.client({
      endpoint,
      logger: { warn: (text) => said.push(text) },
      onEvent: ({ kind, result }) => kind === 'call' && result !== 'ok' && said.push(result),
    });
    t.after(() => client.close());
    const call = client.durable('cut', ran.open);
    client.startWorker();
    const [cut] = await until(() => (waits.size === 1 ? [...waits] : undefined));
    cut?.destroy();
    await soon(until(() => [...waits].some((one) => one !== cut)));
    await call.start(null, ann());
    await soon(ran.opened);
    assert.deepEqual(said, []);
  });

  it('leaves a node that has frozen, and lets the next one forward', async (t) => {
    const requests: unknown[] = [];
    const frozen = await listen(
      createServer((req, res) => {
        req.on('data', (body) => {
          const { wait_ms } = JSON.parse(body);
          requests.push(['frozen', wait_ms, req.headers['semel-no-forward']]);
          if (!wait_ms) res.end('{"records":[],"index":"1"}');
        });
      }),
    );
    const next = await listen(createServer((req) => requests.push(['next', req.headers['semel-no-forward']])));
    const client = node.client({ endpoint: [frozen, next] });
    t.after(() => client.close());
    client.durable('moves', mustNotRun);
    client.startWorker();
    await until(() => requests.length >= 3);
    assert.deepEqual(requests.slice(0, 3), [
      ['frozen', undefined, '1'],
      ['frozen', 1500, '1'],
      ['next', undefined],
    ]);
  });

  const troubles: Record<string, (method: string, body: string) => Response | undefined> = {
    'no wait is accepted': (_, body) => (body.includes('wait_ms') ? new Response('', { status: 502 }) : undefined),
    'no wait lasts': (method) => (method === 'due' ? Response.json({ records: [], index: '1' }) : undefined),
    'every request is refused': () => Response.json({ code: 'forbidden', effect: 'none' }, { status: 403 }),
  };
  for (const [trouble, answer] of Object.entries(troubles)) {
    it(`does not spin if ${trouble}`, async (t) => {
      let count = 0;
      const fetch = intercept(async (method, send, body) => (++count && answer(method, body)) || send());
      const [client, since] = [node.client({ fetch }), performance.now()];
      t.after(() => client.close());
      client.durable('spins', mustNotRun);
      client.startWorker();
      await until(() => count >= 5);
      assert.ok(performance.now() - since > 900, `${count} requests came without two rests`);
    });
  }
});
