"""Which steps one attempt at a request has reached."""

from __future__ import annotations

import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from ..errors import ConfigurationError

_enclosing: ContextVar[tuple[Progress, str] | None] = ContextVar("semel.step", default=None)


class Progress:
    """Steps are known by their name and key. They may run side by side."""

    def __init__(self, grant: Mapping[str, Any]) -> None:
        self._lock = threading.Lock()
        self._unreached = {(step["operation"], step["key"]): None for step in grant.get("earlier_steps") or ()}
        self._taken: set[tuple[str, str]] = set()

    @property
    def skipped(self) -> str | None:
        """The first required step that an earlier attempt has started, and this one has not reached."""
        with self._lock:
            return next((name for name, _ in self._unreached), None)

    @contextmanager
    def step(self, name: str, key: str) -> Iterator[None]:
        """A step that has failed may be called again."""
        if (enclosing := _enclosing.get()) and enclosing[0] is self:
            raise ConfigurationError(f"the step {name!r} is inside the step {enclosing[1]!r}; call one after the other")
        with self._lock:
            if (name, key) in self._taken:
                raise ConfigurationError(f"the request has two steps {name!r}; in a loop, give each item its own id=")
            self._taken.add((name, key))
            self._unreached.pop((name, key), None)
        token = _enclosing.set((self, name))
        try:
            yield
        except BaseException:
            with self._lock:
                self._taken.discard((name, key))
            raise
        finally:
            _enclosing.reset(token)
