// A BullMQ worker that may be killed at any moment.
import { DelayedError, type Job, UnrecoverableError, Worker } from 'bullmq';
import { backoffMs, credit, semel } from './ledger.js';

/** How soon the jobs of a dead worker are delivered again. */
const STALLED_MS = 5000;

async function handle(job: Job, token?: string): Promise<void> {
  const result = await credit(JSON.stringify(job.data));
  console.log(job.id, result.action, result.action === 'ack' ? '' : JSON.stringify(String(result.error)));
  if (result.action === 'ack') return;
  if (result.action === 'dead-letter') throw new UnrecoverableError(String(result.error));
  // Unlike an error, this uses none of the job's attempts, of which there is one by default.
  await job.moveToDelayed(Date.now() + backoffMs(result.delayMs, job.attemptsStarted - 1), token);
  throw new DelayedError();
}

if (!process.env.REDIS_URL) throw new Error('Set REDIS_URL, such as redis://127.0.0.1:6379');
const worker = new Worker('payments', handle, {
  connection: { url: process.env.REDIS_URL },
  concurrency: 8,
  lockDuration: STALLED_MS,
  stalledInterval: STALLED_MS,
  // By default, a job fails for good when a second worker dies with it.
  maxStalledCount: 1000,
});
worker.on('error', (error) => console.error(error.message));
process.once('SIGTERM', () => worker.close().then(() => semel.close()));
