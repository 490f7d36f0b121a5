"""What this layer needs from a `semel.Client`."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol

from .._results import Done
from .._transport.session import Session
from ..fingerprint import Fingerprint
from ..records import Answer, Commands, Records
from .lease import Renewals


class ClaimSession(Session, Protocol):
    records: Records
    renewals: Renewals
    report_s: float
    _exception_text: bool
    _wait_for_commit: bool

    def run(self, operation: str, key: str, handler: Callable[[Any], Any], **options: Any) -> Done: ...
    async def _claim(
        self,
        records: Commands[Any],
        record: Mapping[str, Any],
        fingerprints: Sequence[Fingerprint],
        identities: Sequence[Mapping[str, Any]] = (),
        /,
        **options: Any,
    ) -> tuple[dict[str, Any], Answer, float]: ...
