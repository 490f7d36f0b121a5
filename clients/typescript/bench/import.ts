// Times an import. Starts its own node.
import { randomUUID } from 'node:crypto';
import { importRows } from 'semel';
import { startNode } from '../test/server.js';

const ROWS = 10_000;
const WARM_UP_ROWS = 2000;

const node = await startNode();
const semel = node.client();

async function measure(count: number): Promise<string> {
  const rows = Array.from({ length: count }, (_, cents) => ({ id: randomUUID(), cents }));
  const [startedAt, cpuBefore] = [performance.now(), process.cpuUsage()];
  await importRows(semel, { operation: 'import', rows, key: (row) => row.id, concurrency: 4 }, () => {});
  const seconds = (performance.now() - startedAt) / 1000;
  const { user, system } = process.cpuUsage(cpuBefore);
  return `${Math.round(count / seconds)} rows/s, ${Math.round((user + system) / count)} µs of client CPU a row`;
}

await measure(WARM_UP_ROWS);
console.log(`importRows: ${await measure(ROWS)}`);
