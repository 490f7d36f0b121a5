"""Records the application's response, and holds it back until it is durable."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import weakref
from collections.abc import Callable, Iterable

from .._attempt.answers import has_ended, proves_no_effect
from .._attempt.asynchronous import AsyncClaim
from .._attempt.owner import Owner
from .._attempt.reports import is_final
from .._introspection.error_handlers import is_deliberate, may_miss_errors
from .._transport.bridge import run_blocking
from .._values import rules
from ..errors import Unrecorded
from .commits import Commits
from .contract import claims, outcomes, verdicts
from .contract.message import Headers, Request
from .contract.problems import Problem
from .contract.settings import Settings
from .promise import ReceiptPromise

log = logging.getLogger("semel")


class Recorder:
    """Event streams, and responses too large to store, pass as they come. Only their end is held back.

    Under a nested claim the proxy in front records, so nothing is held back or reported.
    """

    def __init__(
        self,
        claim: Owner,
        settings: Settings,
        request: Request,
        commits: Commits,
        promise: ReceiptPromise | None = None,
        *,
        is_guest: bool = False,
    ) -> None:
        self.claim, self.commits, self._promise = claim, commits, promise
        self.is_event_stream = False
        self.passes_through = claim._is_nested
        self._settings, self.request, self._is_guest = settings, request, is_guest
        self._status, self._headers = 500, Headers()
        self._verdict: verdicts.Verdict = "in_flight"
        self._no_effect: BaseException | None = None
        self._has_started = self._has_raised = self._may_still_run = False
        self._body: bytearray | None = bytearray()
        self._held = bytearray()
        # If a server drops a response without closing it, the lease must still expire.
        weakref.finalize(self, claim._stop_renewing).atexit = False

    @property
    def has_body(self) -> bool:
        return self._body is None or len(self._body) > 0

    @property
    def _had_no_effect(self) -> bool:
        return self._no_effect is not None and not (self._has_raised or self._may_still_run)

    @property
    def _frees_key_behind_proxy(self) -> bool:
        """Whether this attempt frees its own record, and a proxy with another principal or operation has one too."""
        is_freed = self._had_no_effect and not self.claim._reported
        return is_freed and claims.within(self.request) is not None

    @property
    def _is_false_success(self) -> bool:
        return self._status < 400 and self.commits.has_failed

    def caught(self, error: BaseException, *, before_handler: bool = False) -> None:
        """Notes an exception that the framework turns into a response. It may be reported more than once."""
        self._may_still_run |= _may_still_run(error)
        if before_handler or error is self._no_effect or proves_no_effect(error, self.claim._claimed_at):
            self._no_effect = error
        elif not is_deliberate(error):
            self._has_raised = True

    def start(self, status: int, headers: Iterable[tuple[str, str]]) -> list[tuple[str, str]]:
        """Takes the head of the response, and returns the headers to send."""
        lines = [(name, value) for name, value in headers if name.lower() != rules.HEADER_REPLAYED]
        given = Headers(lines)
        if rules.HEADER_ERROR in given and rules.HEADER_EFFECT not in given:
            # Relayed from another service, so it says nothing about what this handler did.
            lines.append((rules.HEADER_EFFECT, "unknown"))
        self._status, self._headers = status, Headers(lines)
        self._has_started = True
        self.passes_through &= not self._is_false_success
        self.is_event_stream = outcomes.is_stream(status, self._headers)
        has_raised = self._has_raised or may_miss_errors()
        claim = self.claim
        attempt = verdicts.Attempt(claim.on_failure, claim.recovering, has_raised, self._is_guest, claim._is_nested)
        self._verdict = verdicts.decide(self._settings, self.request, status, self._headers, attempt).verdict
        if self._had_no_effect:
            self._verdict = "released"
            if (claim._is_nested or self._frees_key_behind_proxy) and rules.HEADER_ERROR not in given:
                # The proxy cannot see the exception behind a status.
                seen = verdicts.decide(self._settings, self.request, status, self._headers, verdicts.Attempt())
                if seen.verdict != "released":
                    lines.append((rules.HEADER_ERROR, "unavailable"))  # A code whose effect is `none`.
                    lines += claims.proof_of_refusal(self.request)
        elif claim._is_nested or not claim._reported:
            lines += verdicts.instructions(self._settings, self.request, status, self._headers, attempt)
        return lines

    def feed(self, chunk: bytes) -> bytes:
        """Takes a chunk of the body, and returns what may be sent now."""
        if self._body is not None and len(self._body) + len(chunk) <= self._settings.outcome_bytes_max:
            self._body += chunk
        else:
            self._body = None
        # With a length, the last byte is the end.
        if self.passes_through or (self.is_event_stream and "content-length" not in self._headers):
            return chunk
        self._held += chunk
        if self._body is not None and not self.is_event_stream:
            return b""
        ready, self._held = bytes(self._held[:-1]), self._held[-1:]
        return ready

    async def finish(self) -> bytes:
        """Reports the response and returns the rest of its body. Raises `Problem` if it could not be recorded."""
        if self._status < 400 and not self._is_false_success and self.commits.defer(self._later()):
            # Code further out commits, and may wait for this response first.
            self.claim._await_transaction()
        else:
            await self._report()
        return bytes(self._held)

    def _later(self) -> Callable[[], None]:
        """A function that reports the response from any thread."""
        loop = asyncio.get_running_loop() if isinstance(self.claim, AsyncClaim) else None

        async def report() -> None:
            with contextlib.suppress(Problem):
                await self._report()

        def start() -> None:
            if loop is None:
                run_blocking(report())
            elif not loop.is_closed():
                asyncio.run_coroutine_threadsafe(report(), loop)

        return start

    async def _report(self) -> None:
        reason = f"the application answered {self._status}" + (" after an exception" if self._has_raised else "")
        self._check_promise(succeeded=self._status < 400)
        if self._is_false_success:
            await self.fail(f"{reason}, but no commit of its receipt was found", ended=not self._may_still_run)
            raise Problem(rules.PROBLEM_INTERRUPTED)
        if self.claim._reported or self.claim._is_nested:
            # The application has reported through the claim, or the proxy will.
            self.claim._count({"completed": "ran", "released": "no_effect"}.get(self._verdict, "failed"))
        elif self._verdict == "completed":
            await self._complete()
        elif self._verdict == "released":
            await self.claim._give_up(
                "no_effect", reason if self._no_effect is None else self.claim._describe(self._no_effect)
            )
        else:
            if advice := verdicts.advice(self._verdict, self._status, self._headers):
                reason += f"; {advice}"
            await self.fail(reason, ended=self._verdict == "failed" and not self._may_still_run)

    async def raised(self, error: BaseException) -> None:
        """Reports an exception that reaches the middleware."""
        self.caught(error)
        self._check_promise(succeeded=False)
        # Once the view has answered, NoEffect from its stream or background task says nothing about the view.
        if self._has_started or not self._had_no_effect:
            await self.fail(self.claim._describe(error), ended=not _may_still_run(error))
        elif not (self.claim._reported or self.claim._is_nested):
            await self.claim._give_up("no_effect", self.claim._describe(error))

    def instructions(self, status: int, headers: Headers) -> list[tuple[str, str]]:
        """The header lines for a response that is made further out, after `raised`."""
        if self.claim._is_nested or status < 500 or self._had_no_effect:
            return []
        return verdicts.instructions(
            self._settings, self.request, status, headers, verdicts.Attempt(self.claim.on_failure, raised=True)
        )

    async def fail(self, reason: str, *, ended: bool) -> None:
        if self.claim._is_fenced and not self.claim._reported:
            await self.claim._give_up("no_effect", f"no receipt, and fenced off: {reason}")
        elif not (self.claim._reported or self.claim._is_nested):
            log.warning(
                "%s has an unknown outcome (%r, downstream key %s); %s",
                self.claim.record["operation"],
                reason,
                self.claim.downstream_key,
                "a retry may run it again"
                if self.claim._may_run_again
                else "it is held, see `semel list --needs-person`",
            )
            await self.claim._give_up("unknown", reason, ended=ended)
        elif self.claim._is_nested:
            self.claim._count("failed")

    def _check_promise(self, *, succeeded: bool) -> None:
        if self._promise:
            self._promise.note(self.claim, self.commits, succeeded=succeeded)

    async def _complete(self) -> None:
        body = None if self._body is None else bytes(self._body)
        outcome = outcomes.record(self._settings, self.request, self._status, self._headers, body)
        try:
            await self.claim._complete(outcome, may_omit=True)
        except Unrecorded as error:
            if self.claim._receipt_decides and not is_final(error.source):
                return  # The report is queued. If it is lost too, a retry reads the receipt.
            log.error("%s (downstream key %s): %s", self.claim.record["operation"], self.claim.downstream_key, error)
            text = rules.PROBLEM_NOT_RECORDED if is_final(error.source) else rules.PROBLEM_NOT_RECORDED_YET
            raise Problem(text) from error


def _may_still_run(error: BaseException) -> bool:
    # A time-out around the application cancels it, which does not stop a view in a worker thread.
    return not has_ended(error) or isinstance(error.__context__, asyncio.CancelledError)
