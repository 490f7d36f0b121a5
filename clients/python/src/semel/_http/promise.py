"""Checks a route's promise of a receipt. See "A route that promises a receipt" in conformance/http/README.md."""

from __future__ import annotations

import logging

from .._attempt.owner import Owner
from .commits import Commits

log = logging.getLogger("semel")

_ADVICE = "make its writes in the handler of receipts.commit(request, ...), or remove on_failure"


class ReceiptPromise:
    """What this process has seen of one route with `on_failure="receipt"`."""

    def __init__(self) -> None:
        self._is_proven = self._has_written = self._has_warned = False

    @property
    def is_broken(self) -> bool:
        """Whether running the route again would repeat a write."""
        return self._has_written and not self._is_proven

    def note(self, claim: Owner, commits: Commits, *, succeeded: bool) -> None:
        """Called when a request's handler has ended."""
        self._is_proven |= commits.uses_receipts or claim._receipt_fingerprint is None
        if self._is_proven or self._has_written:
            return
        route = f'{claim.record["operation"]} declares on_failure="receipt"'
        if commits.has_written:
            self._has_written = True
            log.error("%s, but wrote without one, so its failed requests do not run again; %s", route, _ADVICE)
        elif succeeded and not self._has_warned:
            self._has_warned = True
            log.warning(
                "%s, but succeeded without one. A retry would repeat any effect that it has; %s", route, _ADVICE
            )
