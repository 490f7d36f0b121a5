"""Events, trace headers and OpenTelemetry."""

import asyncio
from unittest import mock

import semel
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from semel.consumer import consume
from semel.opentelemetry import instrument
from semel.wsgi import IdempotencyMiddleware
from werkzeug.test import Client as WsgiClient

from .support import CALLERS, ClientTest, raising
from .test_outages import Store

TRACE = {"traceparent": f"00-{'a' * 32}-{'b' * 16}-01", "tracestate": "shop=1"}


class Telemetry(ClientTest):
    def store(self):
        store = Store()
        self.addCleanup(store.stop)
        return store

    def test_each_run_has_one_event_and_a_failing_hook_changes_nothing(self):
        hook = mock.Mock(side_effect=ValueError)
        self.set_policy(outcome_bytes_max=100)
        runs = [
            ("a", 1, raising(semel.NoEffect("secret")), "no_effect"),
            ("a", 1, lambda _: "secret", "ran"),
            ("a", 1, id, "replayed"),
            ("a", 2, id, "conflict"),
            ("b", 1, raising(KeyError("secret")), "failed"),
            ("c", 1, lambda _: "secret" * 50, "ran"),
            ("c", 1, id, "not_stored"),
        ]
        with semel.Client(self.node.endpoint, on_event=hook) as client:
            for key, request, handler, _ in runs:
                consume(client, self.operation, f"secret-{key}", handler, request=request, principal="secret")
        events = [call.args[0] for call in hook.mock_calls]
        self.assertEqual([event.result for event in events if event.kind == "run"], [run[-1] for run in runs])
        self.assertEqual([event.name for event in events[:4]], ["claim", "begin", "release", "run"])
        self.assertNotIn("secret", repr(events))

    def test_middleware_continues_the_trace_in_the_background_and_hides_the_path(self):
        store, events = self.store(), []
        with semel.Client(store.endpoint, on_event=events.append) as client:
            app = IdempotencyMiddleware(lambda _, start: start("200 OK", []) and [], client, **CALLERS)
            WsgiClient(app).post("/users/7", headers={"idempotency-key": "k", **TRACE}, buffered=True)
            store.recover()
        self.assertTrue(store.taken and all(TRACE.items() <= headers.items() for *_, headers in store.seen))
        self.assertEqual({event.operation for event in events}, {"POST"})
        self.assertEqual([event.result for event in events if event.kind == "run"], ["unrecorded"])

    def test_only_well_formed_trace_headers_are_sent(self):
        store = self.store()
        client = semel.AsyncClient(store.endpoint, trace_context=lambda: {**TRACE, "tracestate": "a\r\nb: c", "d": "e"})
        asyncio.run(client.records.begin(self.record(), "7"))
        self.assertEqual(store.seen[0][2].keys() & {*TRACE, "b", "d"}, {"traceparent"})

    def test_opentelemetry(self):
        store, spans, reader, tracing = self.store(), InMemorySpanExporter(), InMemoryMetricReader(), TracerProvider()
        tracing.add_span_processor(SimpleSpanProcessor(spans))
        client = semel.Client(store.endpoint, trace_context=lambda: None)
        instrument(client, tracer_provider=tracing, meter_provider=MeterProvider([reader]))
        with client, tracing.get_tracer("test").start_as_current_span("request") as parent:
            self.assertRaises(semel.Unrecorded, client.run, "op", "k", lambda _: "secret", request=1)
            store.recover()
        own = [span for span in spans.get_finished_spans() if span.name != "request"]
        self.assertEqual({span.name for span in own}, {"semel.claim", "semel.begin", "semel.complete", "semel.run"})
        self.assertEqual({span.parent.span_id for span in own}, {parent.context.span_id})
        self.assertEqual(
            {int(headers["traceparent"][3:35], 16) for *_, headers in store.seen}, {parent.context.trace_id}
        )
        metrics = reader.get_metrics_data().resource_metrics[0].scope_metrics[0].metrics
        self.assertEqual({one.name for one in metrics}, {"semel.run.duration", "semel.call.duration", "semel.reports"})

    def test_the_text_of_an_exception_is_stored_only_on_request(self):
        for key, options in [("ValueError", {}), ("ValueError: card 4242", {"exception_text": True})]:
            with semel.Client(self.node.endpoint, **options) as client:
                consume(client, self.operation, key, raising(ValueError("card 4242")), request=1)
            self.assertEqual(self.client.records.get(self.record(key))["reason"], key)
