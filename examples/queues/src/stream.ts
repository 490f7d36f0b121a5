import { AckPolicy, jetstreamManager } from '@nats-io/jetstream';
import { connect, nanos } from '@nats-io/transport-node';

export const STREAM = 'PAYMENTS';
export const CONSUMER = 'ledger';
export const RECEIVED = 'payments.received';
export const DEAD_LETTERS = 'payments.dead';
export const ACK_WAIT_MS = 2000;

/** Connects to NATS_URL, and creates the stream and its durable consumer if they are missing. */
export async function openStream() {
  const connection = await connect({ servers: process.env.NATS_URL ?? '127.0.0.1:4222' });
  const manager = await jetstreamManager(connection);
  await manager.streams.add({ name: STREAM, subjects: [RECEIVED, DEAD_LETTERS] });
  await manager.consumers.add(STREAM, {
    durable_name: CONSUMER,
    filter_subject: RECEIVED,
    ack_policy: AckPolicy.Explicit,
    ack_wait: nanos(ACK_WAIT_MS),
    max_deliver: Number(process.env.MAX_DELIVER ?? -1), // JetStream's default is no limit.
  });
  return { connection, manager, jetstream: manager.jetstream() };
}
