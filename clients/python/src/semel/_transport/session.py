"""What this layer needs from a `semel.Client`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Protocol

from .._telemetry import Telemetry
from .blocking import Transport
from .outage import Outage
from .reports import ReportQueue
from .retry import Budget


class Session(Protocol):
    tenant: str | None
    service: str | None
    attempt_s: float
    watch_idle_s: float
    budget: Budget
    transport: Transport
    _outage: Outage
    _reports: ReportQueue
    _telemetry: Telemetry

    def named(self, record: Mapping[str, Any]) -> dict[str, Any]: ...
    def give_up(self) -> float: ...
    def check_open(self) -> None: ...
