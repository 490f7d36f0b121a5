"""`steps.each`: one step that runs any number of items. The store counts them. See conformance/durable.md."""

from __future__ import annotations

from collections.abc import AsyncIterable, Callable, Iterable
from contextlib import nullcontext
from datetime import timedelta
from typing import Any

from .._attempt.ambient import open_connections
from .._attempt.protocol import Ending
from .._stored.step_keys import StepId
from .._values.counts import Counts
from .._values.recovery import resend_seconds
from .._values.signatures import takes
from .._values.unusable import Unusable
from ..errors import ConfigurationError
from .item_pass import Pass
from .item_source import Source
from .kinds import Kinds
from .lane import Lane
from .slots import step_aside

#: The feature level whose items run side by side.
LEVEL = 10
#: The most items that run side by side. The store has the same limit.
LIMIT_MAX = 128


class Each(Kinds):
    async def _each(
        self,
        name: str,
        function: Callable[[Any, str], Any],
        items: Iterable[Any] | AsyncIterable[Any],
        id: Callable[[Any], StepId],
        within: float | timedelta | None,
        limit: int,
    ) -> Any:
        async def call(row: Any, key: str) -> object:
            with nullcontext() if self._is_async or limit == 1 else self._in_context():  # It runs in a pool thread.
                return await self._awaited(name, function(row, key))

        async def work(lane: Lane) -> Ending:
            step_aside.get()()
            return await Pass(self._attempt, lane, source, call, limit, resend_for_s).run()

        try:
            _check_arguments(function, id, limit)
            if open_connections():
                raise ConfigurationError(
                    f"a rollback would not undo the step {name!r}; call it outside any transaction"
                )
            source = Source(name, items, id, self._is_async)
            resend_for_s = None if within is None else resend_seconds(within)
            lane = self._new_step(name, None, function, "retry", False)
            lane.work, lane.claim["step_of"]["each"], lane.claim["needs_level"] = work, True, LEVEL
            outcome = await self._attempt.step(lane, "each")
            assert outcome, "a step with items is never optional"
            counts = self._value(name, outcome, None)
        except Exception as error:
            self._note(error, name)
            raise
        if isinstance(counts, dict) and all(type(counts.get(one)) is int for one in Counts._fields):
            return Counts(counts["done"], counts["declined"])
        unusable = Unusable(name, 'was resolved without its counts, such as {"done": 1, "declined": 0}')
        unusable._on_use = lambda error: self._attempt.fail(error, name)
        return unusable


def _check_arguments(function: Callable[..., Any], id: object, limit: int) -> None:
    """A wrong call of the function would look like an item's unknown outcome."""
    if not (callable(function) and callable(id)):
        raise ConfigurationError('pass two functions, as in steps.each("mail", send, users, id=lambda user: user.id)')
    if not takes(function, 2):
        raise ConfigurationError("the function of steps.each takes an item and its key, as in send(user, key)")
    if type(limit) is not int or not 1 <= limit <= LIMIT_MAX:
        raise ConfigurationError(f"limit: expected a whole number from 1 to {LIMIT_MAX}, not {limit!r}")
