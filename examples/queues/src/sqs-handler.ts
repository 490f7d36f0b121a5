// A Lambda handler for SQS. Its event source mapping must have ReportBatchItemFailures turned on.
import { setTimeout as sleep } from 'node:timers/promises';
import type { Context, SQSBatchResponse, SQSEvent, SQSRecord } from 'aws-lambda';
import { backoffMs, credit } from './ledger.js';

/** Left at the end of the invocation. If it timed out, the whole batch would be delivered again. */
const RESERVE_MS = 1000;

export async function handler({ Records }: SQSEvent, context: Context): Promise<SQSBatchResponse> {
  const deadline = AbortSignal.timeout(Math.max(context.getRemainingTimeInMillis() - RESERVE_MS, 0));
  const unacknowledged = new Set(Records);
  // Each message that is handed back uses up one of maxReceiveCount, so those that have to wait are tried again here.
  let waiting = Records;
  for (let waits = 0; waiting.length > 0 && !deadline.aborted; waits++) {
    const due = waiting;
    waiting = [];
    // In a FIFO queue, no message may overtake an earlier one of its group.
    const blocked = new Map<string, 'waits' | 'failed'>();
    for (const record of due) {
      const group = record.eventSourceARN.endsWith('.fifo') ? `${record.attributes.MessageGroupId}` : record.messageId;
      const state = blocked.get(group) ?? (await attempt(record, deadline));
      if (state === 'done') unacknowledged.delete(record);
      else blocked.set(group, state);
      if (state === 'waits') waiting.push(record);
    }
    if (waiting.length > 0) await sleep(backoffMs(0, waits), null, { signal: deadline }).catch(() => {});
  }
  // A dead letter is reported as a failure too: the queue's redrive policy moves it after maxReceiveCount.
  return { batchItemFailures: [...unacknowledged].map(({ messageId }) => ({ itemIdentifier: messageId })) };
}

async function attempt({ messageId, body }: SQSRecord, signal: AbortSignal): Promise<'done' | 'waits' | 'failed'> {
  const result = await credit(body, signal);
  if (result.action === 'ack') return 'done';
  console.warn(JSON.stringify({ messageId, action: result.action, error: String(result.error) }));
  return result.action === 'wait' ? 'waits' : 'failed';
}
