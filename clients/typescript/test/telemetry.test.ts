import assert from 'node:assert/strict';
import { it } from 'node:test';
import { context, metrics, trace } from '@opentelemetry/api';
import { AsyncLocalStorageContextManager } from '@opentelemetry/context-async-hooks';
import { MeterProvider, MetricReader } from '@opentelemetry/sdk-metrics';
import { InMemorySpanExporter, SimpleSpanProcessor, TracerProvider } from '@opentelemetry/sdk-trace';
import { Hono } from 'hono';
import { NoEffectError, type SemelOptions } from 'semel';
import { idempotency } from 'semel/hono';
import { openTelemetry } from 'semel/opentelemetry';
import { fresh, mustNotRun, timeOut } from './faults.js';
import { CALLERS, caller } from './http.js';
import { startKit, startNode } from './server.js';

const kit = await startKit();

function observed(options?: SemelOptions) {
  const events: string[] = [];
  const traces = new Set<unknown>();
  const client = kit.connect({
    onEvent: ({ durationMs: _, ...event }) => events.push(Object.values(event).join(' ')),
    fetch(url, init) {
      traces.add(new Headers(init?.headers).get('traceparent'));
      return fetch(url, init);
    },
    ...options,
  });
  return { client, events, traces };
}

it('emits one event for each run', async () => {
  const { client, events } = observed();
  const [a, b] = [fresh(), fresh()];
  for (const handler of [() => Promise.reject(new NoEffectError('no')), async () => 1, mustNotRun])
    await client.run(a, handler).catch(() => {});
  for (const handler of [timeOut, mustNotRun]) await client.run(b, handler).catch(() => {});
  assert.deepEqual(
    events.filter((event) => event.startsWith('run')),
    ['no_effect', 'ran', 'replayed', 'failed', 'indeterminate'].map((result) => `run run charge ${result}`),
  );
});

it("passes on a request's trace, and keeps its path out of events", async () => {
  const { client, events, traces } = observed();
  const traceparent = `00-${'a'.repeat(32)}-${'b'.repeat(16)}-01`;
  const post = caller('', new Hono().post('*', idempotency(client, CALLERS), (c) => c.text('paid')).request);
  await post({ headers: { traceparent } }, '/users/ann');
  assert.deepEqual(
    [events, [...traces]],
    [['call claim POST ok', 'call complete POST ok', 'run run POST ran'], [traceparent]],
  );
  await post({ headers: { traceparent: 'malformed' } }, '/users/ann');
  assert.deepEqual([events.at(-1), [...traces]], ['run run POST replayed', [traceparent, null]]);
});

it('ignores hooks that fail', async () => {
  for (const onEvent of [timeOut, mustNotRun])
    assert.equal((await kit.connect({ onEvent, traceContext: mustNotRun }).run(fresh(), () => 1)).value, 1);
});

it('records OpenTelemetry spans and metrics in the active trace', async () => {
  const spans = new InMemorySpanExporter();
  const reader = new (class extends MetricReader {
    async onShutdown() {}
    async onForceFlush() {}
  })();
  context.setGlobalContextManager(new AsyncLocalStorageContextManager());
  trace.setGlobalTracerProvider(new TracerProvider({ spanProcessors: [new SimpleSpanProcessor({ exporter: spans })] }));
  metrics.setGlobalMeterProvider(new MeterProvider({ readers: [reader] }));
  const { client, traces } = observed(openTelemetry());
  const { traceId, spanId } = await trace
    .getTracer('test')
    .startActiveSpan('request', (span) => client.run(fresh(), () => 1).then(() => span.spanContext()));
  assert.deepEqual([...traces], [`00-${traceId}-${spanId}-01`]);
  assert.deepEqual(
    spans.getFinishedSpans().map((span) => [span.name, span.parentSpanContext?.spanId]),
    ['claim', 'begin', 'complete', 'run'].map((name) => [`semel.${name}`, spanId]),
  );
  const [run, call] = (await reader.collect()).resourceMetrics.scopeMetrics[0]?.metrics ?? [];
  assert.deepEqual([run?.descriptor.name, call?.descriptor.name], ['semel.run.duration', 'semel.call.duration']);
  assert.deepEqual(run?.dataPoints[0]?.attributes, { 'semel.operation': 'charge', 'semel.result': 'ran' });

  const worker = (await startNode()).client(openTelemetry());
  const order = worker.durable('order', () => 1);
  const first = await trace
    .getTracer('test')
    .startActiveSpan('request', (span) => order.start(null, { key: 'k', principal: 1 }).then(() => span.spanContext()));
  await worker.finishDue();
  const attempt = spans.getFinishedSpans().find((span) => span.name === 'semel.attempt');
  assert.deepEqual(
    attempt?.links.map((link) => link.context.spanId),
    [first.spanId],
  );
});
