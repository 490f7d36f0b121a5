"""What this layer needs from a `semel.Client`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Protocol

from .blocking import Transport
from .outage import Outage
from .retry import Budget
from .telemetry import Telemetry


class Reports(Protocol):
    def wake(self) -> None: ...
    async def before_claim(self, record: Mapping[str, Any], call: Any, sleep: Any) -> None: ...


class Session(Protocol):
    tenant: str | None
    service: str | None
    attempt_s: float
    watch_idle_s: float
    budget: Budget
    transport: Transport
    _outage: Outage
    _telemetry: Telemetry

    @property
    def _reports(self) -> Reports: ...
    def named(self, record: Mapping[str, Any]) -> dict[str, Any]: ...
    def give_up(self) -> float: ...
    def check_open(self) -> None: ...
