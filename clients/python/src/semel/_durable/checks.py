"""A step's check, which asks the provider about an attempt that is in doubt."""

from __future__ import annotations

import inspect
import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from .._attempt.answers import outcome_of_refusal
from .._attempt.protocol import Finding
from .._values.signatures import takes
from ..errors import WAIT_S_MAX, ConfigurationError, Declined, Later, NeedsPerson, delay_ms
from ..outcome import Outcome
from .lane import Lane

log = logging.getLogger("semel")

PAUSE_MS_MIN = 1000


@dataclass(frozen=True)
class Found:
    """A check's answer: the effect has happened, and `result` is what the step would have returned."""

    __module__ = "semel"
    result: Any


@dataclass(frozen=True)
class NotFound:
    """A check's answer: the provider has no trace of the effect. The step runs again once `settles_after` is over."""

    __module__ = "semel"


class Check:
    def __init__(
        self, name: str, function: Callable[..., Any] | None, settles_after: float | timedelta | None, is_async: bool
    ) -> None:
        if not callable(function):
            raise ConfigurationError(f"the step {name!r} needs a function as check=, or else no settles_after")
        if settles_after is None:
            raise ConfigurationError(
                f"the check of the step {name!r} needs settles_after=: the time after which the provider's look-up "
                "is sure to show a request, including a pause of this process"
            )
        if inspect.iscoroutinefunction(function) and not is_async:
            raise ConfigurationError(f"the check of the step {name!r} is async; make the handler `async def`")
        self.settles_after_ms = delay_ms("settles_after", settles_after)
        if not self.settles_after_ms:
            raise ConfigurationError("settles_after: a request may still be on its way, so give more than 0 seconds")
        # A check runs rarely, so a wrong signature must show now.
        self._name, self._function, self._takes_key = name, function, not takes(function, 0)
        if self._takes_key and not takes(function, 1):
            raise ConfigurationError(f"the check of the step {name!r} must take no argument, or only the step's key")

    async def ask(
        self, awaited: Callable[[Any], Awaitable[Any]], encode: Callable[[Any], Outcome], lane: Lane
    ) -> Finding:
        """Leaves in the lane the outcome for a finding that counts, and the error for one that doesn't."""
        # Each pause is as long as the time since the attempt, so an effect that shows soon is found soon.
        left_ms, may_send = int(lane.grant["check"].get("settles_in_ms", 0)), lane.grant["check"].get("may_send")
        pause_ms = min(left_ms, max(PAUSE_MS_MIN, self.settles_after_ms - left_ms), WAIT_S_MAX * 1000)
        too_early = Later(pause_ms / 1000) if left_ms else None
        try:
            answer = await awaited(self._function(*[lane.grant["downstream_key"]] * self._takes_key))
            if isinstance(answer, Found):
                lane.outcome = encode(answer.result)
                return "found"
            if isinstance(answer, NotFound):
                lane.error = (
                    Later(0) if may_send else too_early
                )  # With `may_send`, it waits only if its lease is spent.
                return "not_found"
            raise ConfigurationError(
                f"the check of the step {self._name!r} returned a {type(answer).__name__}, which settles nothing; "
                "return semel.Found(result) or semel.NotFound(), or raise semel.Declined, Later or NeedsPerson"
            )
        except Declined as refusal:
            lane.outcome, lane.error = outcome_of_refusal(refusal), too_early
            return "refused"
        except Later as later:
            lane.error = later
            return "later"
        except NeedsPerson as error:
            lane.error = lane.needs_person = error
            return "needs_person"
        except Exception as error:
            log.warning("the check of the step %r has failed: %r", self._name, error)
            lane.error = error
            return "undecided"
