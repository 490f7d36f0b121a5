"""An owned record, from its grant to its owner's report."""

from __future__ import annotations

from types import TracebackType
from typing import Any, Dict, Mapping, Optional, Type, Union

from ._attempt.answers import replayed_outcome
from ._attempt.driver import Clock
from ._attempt.owner import Owner
from ._attempt.protocol import CALL
from ._attempt.runner import ClaimSession
from ._transport.bridge import ThreadLock, run_blocking
from .outcome import Outcome

__all__ = ["Claim", "Once"]

LEASE_S_MIN = 0.1


class Once:
    """An operation that is to happen once: owned by this attempt (`claim`), or done before (`outcome`)."""

    def __init__(self, claim: Optional[Claim] = None, outcome: Optional[Outcome] = None) -> None:
        #: The record, if this attempt is to do it; None where it was done before.
        self.claim = claim
        self._outcome = outcome

    @property
    def replayed(self) -> bool:
        """Whether it was done before this attempt."""
        return self.claim is None

    @property
    def outcome(self) -> Outcome:
        """What came of it: known from the start where it was done before, else once it is completed."""
        outcome = self._outcome if self.claim is None else self.claim.outcome
        if outcome is None:
            raise ValueError("there is no outcome yet; call claim.complete() first")
        return outcome


def found(answer: Mapping[str, Any]) -> Once:
    """What a claim that is not `new` found: its outcome, or why there is none."""
    return Once(outcome=replayed_outcome(answer))


class Claim(Owner):
    """A record that this attempt owns. Its lease is renewed in the background until it is reported.

    As a context manager it is never forgotten: a block that ends without a report, or by an exception, suspends the record
    when it is begun (something may have happened) and releases it when it is staged (nothing has started).
    """

    def __init__(self, client: ClaimSession, record: Dict[str, Any], grant: Mapping[str, Any], clock: Clock) -> None:
        super().__init__(client, client.records, ThreadLock(), record, grant, clock)
        self._waits_for_commit = client._wait_for_commit

    def begin(self) -> None:
        """Says that an effect is about to start. Repeating it is fine. Where it raises, nothing may be started."""
        run_blocking(self._enter(True))

    def start(self) -> None:
        """Begins, or gives the claim back: nothing was started, whatever became of the begin, so the owner can say so."""
        run_blocking(self._start())

    def renew(self) -> None:
        """Extends the lease at once; it is renewed by itself as well."""
        run_blocking(self._renew(CALL, self._records))

    def checkpoint(self, name: str, data: bytes) -> None:
        """Keeps a recovery point for whoever takes over or investigates. Begins as well."""
        run_blocking(self._checkpoint(name, data))

    # The owner's last word. Where it isn't learnt, no other is sent in its place: the lapse of the lease decides.

    def complete(
        self,
        outcome: Union[Outcome, int],
        body: Union[bytes, str, None] = None,
        content_type: Optional[str] = None,
    ) -> Outcome:
        """Reports the outcome, or a status with a body. It is durable once this returns. It is tried also when the record
        seems lost: the service alone knows, and the owner's own late report is better than none. Raises `Unrecorded`.

        Inside a Django or SQLAlchemy transaction it is sent after the commit; see `wait_for_commit` of `Client`."""
        return run_blocking(self._complete(outcome, body, content_type))

    def release(self, evidence: str) -> None:
        """States that no effect happened and none can happen any more, and how that is known. If this attempt is
        `recovering`, the record stays, and only the same request can run again."""
        run_blocking(self._report("no_effect", evidence))

    def suspend(self, reason: str, *, in_flight: bool = False, ended: bool = False) -> None:
        """Makes the record indeterminate. Pass `in_flight=True` after a timeout: the request may still take effect.
        Add `ended=True` if your own code has stopped, so that `on_failure="retry"` need not wait."""
        run_blocking(self._report("unknown", reason, in_flight=in_flight, ended=ended))

    def __enter__(self) -> Claim:
        self._watch_writes()
        return self

    def __exit__(
        self,
        kind: Optional[Type[BaseException]],
        error: Optional[BaseException],
        _: Optional[TracebackType],
    ) -> None:
        run_blocking(self._exit(error))

    def close(self) -> None:
        """Gives the record up without a word of its own: released when staged, suspended when begun."""
        run_blocking(self._close())
