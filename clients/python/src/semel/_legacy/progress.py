"""Which steps one attempt at a request has reached."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from .._values import rules
from ..errors import ConfigurationError

_enclosing: ContextVar[tuple[Progress, str] | None] = ContextVar("semel.step", default=None)


class Progress:
    """Steps are known by their name and key. They may run side by side."""

    def __init__(self, grant: Mapping[str, Any]) -> None:
        self._lock = threading.Lock()
        self._unreached = {(step["operation"], step["key"]): None for step in grant.get("earlier_steps") or ()}
        self._taken: set[tuple[str, str]] = set()
        #: The steps that have failed, each with whether its function started. If not, the store may not know.
        self._failed: dict[tuple[str, str], bool] = {}
        #: The failures that the store may not know. A fallback must wait, or a retry would run both steps.
        self._unreported: dict[tuple[str, str], Exception] = {}
        #: The error of a completion that later steps depend on. They fail with it, and its step stays open.
        self.unrecorded: BaseException | None = None
        #: The name of a required step that is held because a restore may have lost an attempt at it.
        self.held: str | None = None
        #: Whether a step of this attempt or an earlier one may have taken effect.
        self.has_acted = grant.get("recovering") is True
        #: The ORM rows in the results of replayed transactions, by their database.
        self.replayed_rows: dict[object, list[Any]] = {}

    def failed_after_effect(self) -> str | None:
        """The name of a failed step, if an outcome would leave the request partly done."""
        with self._lock:
            return next((name for name, _ in self._failed if self.has_acted), None)

    def has_caught_up(self) -> bool:
        """Whether the calling code is outside any step, and past those of the earlier attempts."""
        return not (self._unreached or _enclosing.get())

    def pass_over(self, name: str, key: str) -> None:
        """An earlier attempt has gone on without this step, so it is not open."""
        with self._lock:
            self._failed.pop((name, key), None)
            self._unreported.pop((name, key), None)

    def obstacle(self, status: int) -> str | None:
        """Why this attempt may not record an outcome, as far as it knows without the store."""
        with self._lock:
            if self.unrecorded or any(status < 400 or not has_started for has_started in self._failed.values()):
                return rules.STEP_OPEN
            return next((rules.STEP_SKIPPED.replace("{value}", name) for name, _ in self._unreached), None)

    @contextmanager
    def step(self, name: str, key: str, is_queued: Callable[[], bool]) -> Iterator[Callable[[], None]]:
        """Yields what to call when the step's function starts. A step that has failed may be called again.

        `is_queued` tells whether the step's report still waits for the store.
        """
        if (enclosing := _enclosing.get()) and enclosing[0] is self:
            where = f"inside the step {enclosing[1]!r}, or in one of its after-commit hooks"
            raise ConfigurationError(f"the step {name!r} is {where}; call one after the other")
        with self._lock:
            if (name, key) in self._taken:
                raise ConfigurationError(f"the request has two steps {name!r}; in a loop, give each item its own id=")
            if self._unreported and (name, key) not in self._unreported:
                raise next(iter(self._unreported.values()))
            self._taken.add((name, key))
            self._unreached.pop((name, key), None)
            self._failed.pop((name, key), None)
            self._unreported.pop((name, key), None)
        token, has_started = _enclosing.set((self, name)), False

        def note_start() -> None:
            nonlocal has_started
            has_started = True

        try:
            yield note_start
        except BaseException as error:
            with self._lock:
                self._taken.discard((name, key))
                self._failed[name, key] = has_started
                if isinstance(error, Exception) and (not has_started or is_queued()):
                    self._unreported[name, key] = error
            raise
        finally:
            _enclosing.reset(token)
