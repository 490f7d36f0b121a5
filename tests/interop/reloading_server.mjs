// A Node cluster that replaces its worker on SIGHUP; see reloads.py. Usage: node reloading_server.mjs DRAIN_MS PORT
import cluster from 'node:cluster';
import { appendFileSync } from 'node:fs';
import http from 'node:http';

if (cluster.isPrimary) {
  let worker = cluster.fork();
  process.on('SIGHUP', () => {
    const old = worker;
    worker = cluster.fork().on('listening', () => old.send('stop'));
  });
} else {
  const [drainMs, port] = process.argv.slice(2).map(Number);
  let isDraining = false;
  process.on('message', () => {
    isDraining = true;
    setTimeout(() => cluster.worker.disconnect(), drainMs);
  });
  const handle = (request, response) => {
    appendFileSync(process.env.HANDLED, `${request.url}\n`);
    if (isDraining && drainMs) response.setHeader('Connection', 'close');
    request.resume().on('end', () => response.end('{}'));
  };
  http.createServer(handle).listen(port, '127.0.0.1');
}
