"""OpenTelemetry spans, metrics and trace propagation: `client = instrument(semel.Client())`."""

from __future__ import annotations

import time
from collections.abc import Mapping
from contextlib import AbstractContextManager
from typing import TypeVar

from opentelemetry import metrics, trace
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from . import __version__
from ._transport.telemetry import Event
from .aio import AsyncClient
from .client import Client

__all__ = ["instrument"]

C = TypeVar("C", Client, AsyncClient)

_BUCKETS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60)
_NOT_ERRORS = ("ok", "ran", "replayed", "no_effect", "in_progress", "waiting")


def instrument(
    client: C,
    *,
    tracer_provider: trace.TracerProvider | None = None,
    meter_provider: metrics.MeterProvider | None = None,
) -> C:
    """Instruments the client once, and returns it. The providers default to the global ones."""
    telemetry = (client.blocking if isinstance(client, AsyncClient) else client)._telemetry
    if _current_context in telemetry.sources:
        return client
    tracer = trace.get_tracer("semel", __version__, tracer_provider)
    meter = metrics.get_meter("semel", __version__, meter_provider)
    reports = meter.create_counter("semel.reports", "{report}")
    durations = {
        kind: meter.create_histogram(f"semel.{kind}.duration", "s", explicit_bucket_boundaries_advisory=_BUCKETS_S)
        for kind in ("run", "call")
    }

    def record(event: Event) -> None:
        attributes = {"semel.operation": event.operation, "semel.result": event.result}
        if event.kind != "run":
            attributes["semel.call"] = event.name
        if event.kind == "report":
            reports.add(1, attributes)
            return
        durations[event.kind].record(event.duration, attributes)
        span = tracer.start_span(
            f"semel.{event.name}",
            TraceContextTextMapPropagator().extract(telemetry.trace()) if not _current_context() else None,
            trace.SpanKind.CLIENT if event.kind == "call" else trace.SpanKind.INTERNAL,
            attributes,
            start_time=time.time_ns() - int(event.duration * 1e9),
        )
        if event.result not in _NOT_ERRORS:
            span.set_status(trace.StatusCode.ERROR)
        span.end()

    def around_worker(operation: str, headers: Mapping[str, str]) -> AbstractContextManager[object]:
        caller = trace.get_current_span(TraceContextTextMapPropagator().extract(headers)).get_span_context()
        return tracer.start_as_current_span(
            "semel.attempt",
            attributes={"semel.operation": operation},
            links=[trace.Link(caller)] if caller.is_valid else [],
            record_exception=False,  # Its text may quote the request.
            set_status_on_exception=False,
        )

    telemetry.around_worker = around_worker
    telemetry.hooks.append(record)
    telemetry.sources.insert(0, _current_context)
    return client


def _current_context() -> dict[str, str]:
    headers: dict[str, str] = {}
    TraceContextTextMapPropagator().inject(headers)
    return headers
