"""Tells middleware whether the application committed the receipts that joined its transactions during a request."""

from __future__ import annotations

import functools
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from .._attempt import orm_writes as writes


class Commits:
    """The joined receipts of one request. Their transactions may end on any thread."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._open = 0
        self._missing: set[str] = set()
        self._callback: Callable[[], object] | None = None
        #: Whether the request has called the receipts API, and whether an ORM has written. See `writes.hook`.
        self.uses_receipts = self.has_written = False

    @property
    def has_failed(self) -> bool:
        """Whether a receipt was rolled back, or could not be read, and has not been committed since."""
        return bool(self._missing)

    @contextmanager
    def watching(self) -> Iterator[None]:
        token = writes.watchers.set((*writes.watchers.get(), self))
        try:
            with writes.observing(self._note_write):
                yield
        finally:
            writes.watchers.reset(token)

    def defer(self, callback: Callable[[], object]) -> bool:
        """Calls back when the last open transaction ends. Returns False instead if none is open."""
        with self._lock:
            if self._open:
                self._callback = callback
            return self._open > 0

    def _note_write(self, _connection: object) -> None:
        self.has_written = True

    def _opened(self, receipt: str) -> Callable[[bool], None]:
        with self._lock:
            self._open += 1
            self._missing.discard(receipt)
        return functools.partial(self._ended, receipt)

    def _ended(self, receipt: str, committed: bool) -> None:
        with self._lock:
            self._open -= 1
            if not committed:
                self._missing.add(receipt)
            if self._open or self._callback is None:
                return
            callback, self._callback = self._callback, None
        callback()
