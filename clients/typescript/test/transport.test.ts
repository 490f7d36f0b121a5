import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { createServer as createTlsServer } from 'node:https';
import { join } from 'node:path';
import { test } from 'node:test';
import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';
import { ClusterChangedError, ConfigurationError, Semel } from 'semel';
import { Token } from '../src/transport/credentials.js';
import { fresh, gate, mustNotRun } from './faults.js';
import { cli, listen, startNode, until } from './server.js';

const node = await startNode();

test('a kept-alive connection that breaks leaves doubt, and a refused one does not', async () => {
  const used = new WeakSet();
  let broken = false;
  const server = createServer((req, res) => {
    if (broken) return res.writeHead(403, { connection: 'close' }).end('{"code":"forbidden","effect":"none"}');
    broken = used.has(req.socket);
    used.add(req.socket);
    return broken ? server.closeAllConnections() : res.end('{"index":"1"}');
  });
  const { records } = new Semel(await listen(server));
  await assert.rejects(
    until(() => records.get(fresh()).then(() => broken)),
    { code: 'forbidden', effect: 'unknown' },
  );
  server.close();
  // On a busy machine, an attempt may time out before it is refused.
  await until(() => records.get(fresh(), { timeoutMs: 100 }).catch((error) => error.effect === 'none'));
});

test('follows no redirect, and stops reading an endless response', async () => {
  const location = `${node.endpoint}/v1/get`;
  const redirecting = await listen(createServer((_, res) => res.writeHead(307, { location }).end()));
  await assert.rejects(new Semel(redirecting).records.get(fresh()), { code: 'protocol' });
  const closed = gate();
  const endless = createServer((_, res) => {
    const write = () => res.write(Buffer.alloc(1 << 20, ' '));
    res.on('drain', write).on('close', closed.open).write('{"index":"1"}');
    write();
  });
  await assert.rejects(new Semel(await listen(endless)).records.get(fresh()), { code: 'protocol' });
  await closed.opened;
});

test('times out on a stalled body, also after a garbage collection', async (t) => {
  setFlagsFromString('--expose-gc');
  const collector = setInterval(runInNewContext('gc'), 200);
  t.after(() => clearInterval(collector));
  const endpoint = await listen(createServer((_, res) => res.write('{')));
  await assert.rejects(new Semel({ endpoint, timeoutMs: 1500 }).records.get(fresh()), { code: 'unavailable' });
});

test('follows the leader, but not from TLS to plaintext', async () => {
  for (const [leader, expected] of [
    ['b.invalid:1', 'https://b.invalid:1'],
    ['http://b.invalid:1', 'https://a.invalid'],
  ]) {
    const urls: string[] = [];
    const redirect = { code: 'unavailable', effect: 'none', retryable: true, leader: { endpoint: leader } };
    const fetch = async (url: unknown) =>
      urls.push(String(url)) === 1 ? Response.json(redirect, { status: 503 }) : Response.json({ index: '1' });
    await new Semel({ endpoint: 'https://a.invalid', fetch }).records.get(fresh());
    assert.equal(urls[1], `${expected}/v1/get`);
  }
});

test('believes neither another service nor another cluster', async () => {
  for (const status of [200, 404]) {
    await assert.rejects(node.client({ fetch: async () => Response.json({}, { status }) }).records.get(fresh()), {
      code: 'protocol',
    });
  }
  const client = node.client({ clusterId: 'another' });
  const error = await client.records.get(fresh()).catch((error) => error);
  assert.ok(error instanceof ClusterChangedError);
  client.trustCluster(error.actual);
  assert.equal(await client.records.get(fresh()), undefined);
});

test('rejects settings that cannot work', () => {
  for (const options of [
    { endpoint: '' },
    { endpoint: 'ftp://a.invalid' },
    { endpoint: 'a.invalid/v1' },
    { endpoint: 'a.invalid:1', token: 't' },
    { token: 'two words' },
    { token: `@${node.directory}/missing` },
    { ca: '-----BEGIN nonsense' },
    { timeoutMs: Number.NaN },
  ]) {
    assert.throws(() => node.client(options), ConfigurationError, JSON.stringify(options));
  }
});

test('takes TLS, tenant and a renewed token file from the environment', async () => {
  const secure = await startNode('--tls', '--auth');
  await assert.rejects(secure.client({ timeoutMs: 300 }).records.get(fresh()), { code: 'unavailable' });
  const [ca, file] = [join(secure.directory, 'ca.pem'), join(secure.directory, 'app.token')];
  const created = await cli(
    'token',
    'create',
    '--json',
    '--endpoint',
    secure.endpoint,
    '--ca',
    join(secure.directory, 'certs/clients-ca.pem'),
    '--token',
    secure.read('admin.token'),
    '--tenant',
    'acme',
    '--permission',
    'claim',
  );
  writeFileSync(ca, `\ufeff${secure.read('certs/clients-ca.pem').replaceAll('\n', '\r\n')}`);
  writeFileSync(file, 'expired');
  const original = process.env;
  process.env = {
    SEMEL_ENDPOINT: new URL(secure.endpoint).host,
    SEMEL_CA: ca,
    SEMEL_TOKEN: `@${file}`,
    SEMEL_TENANT: 'acme',
  };
  const client = new Semel();
  process.env = original;
  await assert.rejects(client.run(fresh(), mustNotRun), { code: 'unauthenticated' });
  writeFileSync(file, `\ufeff${JSON.parse(created).token}\r\n`);
  assert.equal((await client.run(fresh(), (claim) => claim.record.tenant)).value, 'acme');
});

test('reads a token file as its byte-order mark says', () => {
  const [file, littleEndian] = [join(node.directory, 'marked.token'), Buffer.from('\ufeffsecret\r\n', 'utf16le')];
  for (const bytes of ['secret\n', '\ufeffsecret\r\n', littleEndian, Buffer.from(littleEndian).swap16()]) {
    writeFileSync(file, bytes);
    assert.equal(new Token(`@${file}`).current(), 'secret');
  }
});

test('presents a client certificate', async () => {
  await cli('certs', '--out', join(node.directory, 'pki'), '--node', '1=127.0.0.1', '--client', 'billing');
  const identity = (name: string) => ({
    ca: node.read('pki/clients-ca.pem'),
    cert: node.read(`pki/${name}.pem`),
    key: node.read(`pki/${name}-key.pem`),
  });
  const server = createTlsServer({ ...identity('node-1-client'), requestCert: true }, (_, res) =>
    res.end('{"index":"1","fence":"7"}'),
  );
  const client = new Semel({ endpoint: new URL(await listen(server)).host, ...identity('client-billing') });
  assert.equal((await client.records.get(fresh()))?.fence, '7');
});

test('reads certificate files again when they change', async () => {
  const issue = (name: string) =>
    cli('certs', '--out', join(node.directory, name), '--node', '1=127.0.0.1', '--client', 'app');
  await Promise.all(['old', 'new'].map(issue));
  const [ca, cert, key] = ['clients-ca', 'node-1-client', 'node-1-client-key'].map((name) =>
    node.read(`new/${name}.pem`),
  );
  const server = createTlsServer({ ca, cert, key, requestCert: true }, (_, res) =>
    res.end('{"index":"1","fence":"7"}'),
  );
  const path = (name: string) => join(node.directory, `old/${name}.pem`);
  const files = { ca: path('clients-ca'), cert: path('client-app'), key: path('client-app-key') };
  const { records } = new Semel({ endpoint: new URL(await listen(server)).host, ...files });
  await assert.rejects(records.get(fresh(), { timeoutMs: 300 }), { code: 'unavailable' });
  for (const name of ['clients-ca', 'client-app', 'client-app-key'])
    writeFileSync(path(name), node.read(`new/${name}.pem`));
  assert.equal((await records.get(fresh()))?.fence, '7');
});
