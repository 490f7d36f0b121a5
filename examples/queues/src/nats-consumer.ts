// A JetStream consumer that may be killed at any moment.
import { setTimeout as sleep } from 'node:timers/promises';
import type { JsMsg } from '@nats-io/jetstream';
import { backoffMs, credit, type Result } from './ledger.js';
import { ACK_WAIT_MS, CONSUMER, DEAD_LETTERS, openStream, STREAM } from './stream.js';

const WORKERS = 8;

const { jetstream } = await openStream();
const consumer = await jetstream.consumers.get(STREAM, CONSUMER);
const { max_deliver: maxDeliver } = (await consumer.info()).config;

/** Keeps the message while it waits, because `nak()` would use up one of its deliveries. */
async function creditOrWait(message: JsMsg): Promise<Exclude<Result, { action: 'wait' }>> {
  const keepAlive = setInterval(() => message.working(), ACK_WAIT_MS / 4);
  try {
    for (let waits = 0; ; waits++) {
      const result = await credit(message.string());
      if (result.action !== 'wait') return result;
      console.log(message.seq, result.action, JSON.stringify(String(result.error)));
      await sleep(backoffMs(result.delayMs, waits));
    }
  } finally {
    clearInterval(keepAlive);
  }
}

async function handle(message: JsMsg): Promise<void> {
  const result = await creditOrWait(message);
  if (result.action === 'ack') {
    message.ack();
    return console.log(message.seq, result.duplicate ? 'duplicate' : 'credited');
  }
  // JetStream has no dead-letter queue: after the last delivery it only skips the message.
  if (result.action === 'retry' && message.info.deliveryCount !== maxDeliver) {
    message.nak(result.delayMs);
  } else {
    // Publish first, so that a crash loses nothing. With msgID, JetStream drops a repeated copy.
    await jetstream.publish(DEAD_LETTERS, message.data, { msgID: `dead-${message.seq}` });
    message.term();
  }
  console.log(message.seq, result.action, JSON.stringify(String(result.error)));
}

async function work(): Promise<never> {
  for (;;) {
    const message = await consumer.next();
    if (message) await handle(message);
  }
}

await Promise.all(Array.from({ length: WORKERS }, work));
