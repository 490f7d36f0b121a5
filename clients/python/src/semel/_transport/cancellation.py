"""Lets another thread end a blocking request."""

from __future__ import annotations

from collections.abc import Callable


class Cancellation:
    """The transport treats it like a `Group` with one caller."""

    def __init__(self) -> None:
        #: Ends the request while it waits for its response.
        self.abort: Callable[[], object] | None = None
        self._is_wanted = True

    def cancel(self) -> None:
        self._is_wanted = False
        self.abort_if_unwanted()

    def waiting(self) -> bool:
        return self._is_wanted

    def abort_if_unwanted(self) -> None:
        if not self._is_wanted and (abort := self.abort):
            abort()
