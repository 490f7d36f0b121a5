"""Why a call did not get its answer, and what a claim found instead of a free key.

Everything is a `SemelError` and says three things: `code`, the refusal's word; `retryable`, whether the same command may
succeed later; `effect`, whether it may still take place: "none" (it did not and will not) or "unknown".
"""

from __future__ import annotations

import functools
import json
import math
import re
import sys
from datetime import timedelta
from typing import Any, Mapping, Optional

from ._values import rules
from ._introspection.private import is_called_by_celery
from .outcome import Outcome

__all__ = [
    "ClusterChanged",
    "ConfigurationError",
    "Conflict",
    "Declined",
    "Expired",
    "InProgress",
    "Indeterminate",
    "Later",
    "LeaseSpent",
    "Lost",
    "NeedsPerson",
    "NoEffect",
    "NotOwned",
    "NotStored",
    "OwnershipLost",
    "Pending",
    "ProtocolError",
    "Refused",
    "RefusedAtLast",
    "SemelError",
    "TimedOut",
    "Unreachable",
    "Unrecorded",
]

NONE = "none"
UNKNOWN = "unknown"
#: The attribute in which an exception notes when it freed a key, on the monotonic clock.
_USED_AT = "_semel_used_at"
#: The longest delay of a call, and the most JSON that it shows meanwhile.
WAIT_S_MAX = 28 * 86_400
WAIT_DATA_BYTES_MAX = 16 << 10
_ATTRIBUTES = "semel_attributes"
_FIND_HELD = "find it with `semel list --needs-person`"
_HELD = {
    "method_changed": rules.HELD_METHOD_CHANGED,
    "attempts_max": rules.HELD_ATTEMPTS_MAX,
    "resend_window": rules.HELD_RESEND_WINDOW,
    "other_service": rules.HELD_OTHER_SERVICE,
    "other_name": rules.HELD_OTHER_NAME,
}


class SemelError(Exception):
    """Why there is no answer."""

    #: The refusal's word, or this library's own.
    code: str = "error"
    #: Whether the same command, with the same attempt id or fence, may succeed later.
    retryable: bool = False
    #: Whether the command may still take place: "none" or "unknown".
    effect: str = UNKNOWN
    #: When a retry can help, ms; None where nobody said.
    retry_after_ms: Optional[int] = None

    def __reduce__(self) -> Any:
        # The default would call __init__ with the message, which breaks a process pool.
        return _unpickle, (type(self), super().args), _portable(self)

    @property
    def args(self) -> tuple[Any, ...]:
        """The message. Celery gets the attributes too: it stores only `args`, and has no hook for an error's class.

        A process that reads a Celery result must import this module to get the same class.
        """
        return self._args_for_copy() if is_called_by_celery() else super().args

    @args.setter
    def args(self, args: tuple[Any, ...]) -> None:
        BaseException.args.__set__(self, [one for one in args if not _has_attributes(one)])

    def _args_for_copy(self) -> tuple[Any, ...]:
        """The message, and the attributes as JSON unless it implies them. The class takes these as its arguments."""
        if type(self) in (SemelError, ConfigurationError, ProtocolError, NoEffect) and _USED_AT not in vars(self):
            return super().args
        return (*super().args, {_ATTRIBUTES: {name: _to_json(value) for name, value in _portable(self).items()}})

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        initialize = cls.__init__

        @functools.wraps(initialize)
        def initialize_or_copy(self: SemelError, *args: Any, **kwargs: Any) -> None:
            if not (args and _has_attributes(args[-1])):
                return initialize(self, *args, **kwargs)
            self.args = args
            vars(self).update({name: _from_json(value) for name, value in args[-1][_ATTRIBUTES].items()})

        cls.__init__ = initialize_or_copy


def _unpickle(kind: Any, args: Any) -> SemelError:
    return kind.__new__(kind, *args)


def _portable(error: SemelError) -> dict[str, Any]:
    """Another process has another clock, so there an error that has freed a key is used up for good."""
    return {name: sys.float_info.max if name == _USED_AT else value for name, value in vars(error).items()}


def _has_attributes(argument: object) -> bool:
    return isinstance(argument, dict) and _ATTRIBUTES in argument


def _to_json(value: Any) -> list[Any]:
    if isinstance(value, SemelError):
        return ["error", type(value).__name__, list(value._args_for_copy())]
    if isinstance(value, Outcome):
        return ["outcome", value.to_wire()]
    return ["value", json.loads(json.dumps(value, default=repr, skipkeys=True))]


def _from_json(value: list[Any]) -> Any:
    if value[0] == "error":
        kind = globals().get(value[1])
        return (kind if isinstance(kind, type) and issubclass(kind, SemelError) else ProtocolError)(*value[2])
    return Outcome.of_wire(value[1]) if value[0] == "outcome" else value[1]


class ConfigurationError(SemelError, ValueError):
    """The client was set up with something that can't work."""

    code = "configuration"
    effect = NONE


class _Closed(ConfigurationError):
    """The client is closed, as during a shutdown. Another process may serve a retry."""

    retryable = True


class Refused(SemelError):
    """The service refused the command."""

    def __init__(self, problem: Mapping[str, Any]) -> None:
        self.code = str(problem.get("code"))
        self.detail = str(problem.get("detail") or "")
        self.retryable = problem.get("retryable") is True
        self.effect = NONE if problem.get("effect") == NONE else UNKNOWN
        retry_after_ms = problem.get("retry_after_ms")
        self.retry_after_ms = retry_after_ms if isinstance(retry_after_ms, int) else None
        #: The position at which it was decided, where it came from the log.
        self.index: Optional[str] = problem.get("index")
        #: The claim's attempt id.
        self.attempt_id: Optional[str] = problem.get("attempt_id")
        leader = problem.get("leader")
        #: Who leads, where a node named it instead of forwarding.
        self.leader: Optional[str] = leader.get("endpoint") if isinstance(leader, dict) else None
        super().__init__(f"{self.code}: {self.detail}")


class OwnershipLost(Refused):
    """`stale_fence`, `lease_lapsed`, `wrong_state` or `outcome_immutable`: the owner is none any more."""


class _SettingRefused(Refused, ConfigurationError):
    """The server rejected a recovery option or a step. Unlike other invalid arguments, it is no fault of the request at hand."""


class _OlderNode(Refused):
    """The node lacks the feature level that this SDK needs. Another node may have it, but waiting does not help."""


class RefusedAtLast(SemelError):
    """The last try was refused for good, and an earlier one, whose result was not learnt, may have been applied."""

    effect = UNKNOWN

    def __init__(self, refusal: SemelError, earlier: SemelError) -> None:
        self.refusal = refusal
        self.earlier = earlier
        self.code = refusal.code
        self.retryable = refusal.retryable
        self.retry_after_ms = refusal.retry_after_ms
        super().__init__(f"{refusal} (an earlier attempt may have been applied: {earlier})")


class Unreachable(SemelError):
    """No connection came about: the command was never sent."""

    code = "unreachable"
    retryable = True
    effect = NONE

    def __init__(self, endpoint: str, detail: str) -> None:
        super().__init__(f"could not connect to Semel at {endpoint}: {detail}; check the endpoint and that Semel is running")


class Lost(SemelError):
    """The command was sent, and the connection ended before its answer, or something in between answered instead."""

    code = "lost"
    retryable = True

    def __init__(self, endpoint: str, detail: str) -> None:
        super().__init__(f"no response from Semel at {endpoint}: {detail}; retry with the same key")


class TimedOut(SemelError):
    """The command was sent, and no answer came in time."""

    code = "timed_out"
    retryable = True

    def __init__(self, waited_s: float) -> None:
        super().__init__(f"Semel did not respond within {waited_s:.3f} s; retry with the same key")


class ProtocolError(SemelError):
    """What answered is not Semel, or a later one."""

    code = "protocol"


class ClusterChanged(SemelError):
    """The answers come from another cluster, or from a restore of this one. Nothing of them is believed until
    `Client.trust_cluster` is told so."""

    code = "cluster_changed"

    def __init__(self, known: str, found: str) -> None:
        self.known = known
        self.found = found
        super().__init__(
            f"the cluster id changed from {known} to {found}; check the endpoint. "
            "After a restore, call Client.trust_cluster or set follow_restores"
        )


class LeaseSpent(SemelError):
    """Too little of the lease is left, by the owner's own clock, to start an effect."""

    code = "lease_spent"
    effect = NONE

    def __init__(self) -> None:
        super().__init__("the lease has expired or is about to, so no effect may start; retry, or raise lease_s")


class Unrecorded(SemelError):
    """The effect happened, but its outcome is not recorded. Unless the store refused it for good, the client keeps sending
    it in the background, and a retry gets the replay once the store is back."""

    def __init__(self, outcome: Outcome, source: SemelError) -> None:
        self.outcome = outcome
        self.source = source
        self.code = source.code
        super().__init__(f"the effect happened, but its outcome could not be recorded: {source}")


class NoEffect(SemelError):
    """To be raised by a handler that knows that no effect happened and that none can happen any more; the text says how
    that is known, and is kept. The key may be claimed again.

    A time-out is no such knowledge. Neither is a provider's "duplicate": it says that something happened *before*."""

    code = "no_effect"
    retryable = True
    effect = NONE

    def __init__(self, evidence: str = "the handler says so", *, retry_after: float | timedelta | None = None) -> None:
        """In a durable function, no worker tries again before `retry_after`, in seconds, such as a `Retry-After`."""
        if retry_after is not None:
            self.retry_after_ms = _hinted_ms(retry_after)
        self.evidence = evidence
        super().__init__(evidence)


class Declined(SemelError):
    """A definite refusal, such as a declined card. Raise it in a durable function or one of its steps.

    It is stored like a result, so every later attempt gets it again. `data` is a JSON value of up to 16 KiB, which
    `http_answer` shows to the caller."""

    code = "declined"

    def __init__(self, data: Any = None) -> None:
        self.data = data
        super().__init__("the request was declined")


class Later(SemelError):
    """Ends an attempt of a durable function without a failure. The step runs again after `delay`, or at `Client.wake`.

    Raise it in a `retry` step, a `resend` step or a check, or pause `steps.each` by raising it from its items. In a `once` step it means "sent, outcome unknown", and needs
    a check. `delay` is a timedelta or seconds, up to 28 days. The caller gets `data`, a JSON value of up to 16 KiB, as
    that of `Pending`, and `http_answer` shows it."""

    code = "later"
    retryable = True

    def __init__(self, delay: float | timedelta, data: Any = None) -> None:
        self.retry_after_ms, self.data = delay_ms("Later", delay), data
        try:
            self._text = None if data is None else Outcome.json(200, data).body.decode()
        except (TypeError, ValueError) as error:
            raise ConfigurationError(f"Later: its data must be a JSON value ({type(error).__name__})") from None
        if self._text and len(self._text.encode()) > WAIT_DATA_BYTES_MAX:
            raise ConfigurationError(f"Later: its data is over {WAIT_DATA_BYTES_MAX} bytes as JSON; pass an id or a URL")
        super().__init__("the step has no outcome yet")


class NeedsPerson(SemelError):
    """Raise it in a step or a check that can't decide, such as after a payment of the wrong amount.

    The call is held at once, until a person resolves the step or continues the call. `reason` is stored for them."""

    code = "needs_person"

    def __init__(self, reason: str) -> None:
        self.reason = str(reason).strip() or "no reason was given"
        super().__init__(self.reason)


def delay_ms(name: str, delay: float | timedelta) -> int:
    """Rounds up. A delay that was computed from a time in the past is 0."""
    seconds = delay.total_seconds() if isinstance(delay, timedelta) else delay
    if isinstance(seconds, bool) or not isinstance(seconds, (int, float)) or not seconds <= WAIT_S_MAX:
        raise ConfigurationError(f"{name}: expected a timedelta or a number of seconds, of up to 28 days")
    return math.ceil(max(seconds, 0) * 1000)


def _hinted_ms(delay: Any) -> Optional[int]:
    """It may come straight from a header. An error would replace `NoEffect`, and leave the step in doubt."""
    try:
        seconds = delay.total_seconds() if isinstance(delay, timedelta) else float(delay)
        return delay_ms("retry_after", min(seconds, WAIT_S_MAX))
    except (TypeError, ValueError):
        return None


class Pending(SemelError):
    """A call of a durable function has not finished, and may have had effects. Never report it as a failure.

    Retry with the same key, or a worker goes on if the store has it. `__cause__` is what has interrupted it."""

    code = "pending"
    retryable = True
    accepted = False
    #: If the call is waiting: the data of its `Later`, and when it is due, in RFC 3339.
    data: Any = None
    waits_until: Optional[str] = None
    #: `queued`, `running`, `waiting` or `held`. None if the store has not said.
    state: Optional[str] = None

    def __init__(self, reason: str, held: Optional[str] = None, retry_after_ms: Optional[int] = None, *, accepted: bool = False) -> None:
        #: Whether the store has promised that the call finishes or is held, even if nobody retries.
        self.accepted = accepted
        #: Why the call needs a person, if the store has said so: `step`, `diverged`, `stopped` or `overdue`, for example.
        self.held = held
        self.state = "held" if held else None
        #: From a function's `result`: the `Counts` of each `steps.each` that has begun, by the step's name.
        self.counts: dict[str, Any] = {}
        self.retry_after_ms = retry_after_ms or rules.DEFAULT_RETRY_AFTER_MS
        usual = "a worker goes on if the store has the call, and only a retry with the same key makes sure"
        advice = f"it is held ({held}); {_FIND_HELD}" if held else "a worker goes on" if accepted else usual
        super().__init__(f"the call has not finished ({reason}); {advice}")


class _OtherKey(SemelError):
    """Wraps an answer about another key, such as an inner call's, which a caller would take for that of its own."""

    code = "other_key"
    effect = NONE

    def __init__(self, error: SemelError) -> None:
        super().__init__(f"this call has had no effect, because another key that it uses answered `{error.code}`: {error}")
        self.retryable, self.retry_after_ms = error.retryable, error.retry_after_ms


class _InvalidCall(ConfigurationError):
    """The key, the principal or the size of a call is wrong, which may be the fault of the application's own caller."""

    def __init__(self, code: str, advice: str) -> None:
        self.code = code
        super().__init__(f"{code.replace('_', ' ')}: {advice}")


class NotOwned(SemelError):
    """A claim found the key taken: the handler did not run. These are answers of the service, and no failures."""

    def __init__(self, text: str, answer: Mapping[str, Any]) -> None:
        #: The answer as it came.
        self.answer = dict(answer)
        retry_after_ms = answer.get("retry_after_ms")
        self.retry_after_ms = retry_after_ms if isinstance(retry_after_ms, int) else None
        #: Since when, RFC 3339.
        self.since: Optional[str] = answer.get("since")
        super().__init__(text)


class Conflict(NotOwned):
    """The key belongs to another request."""

    code = "conflict"
    effect = NONE

    def __init__(self, answer: Mapping[str, Any]) -> None:
        super().__init__(
            "this key was already used with a different request, which may have taken effect; to retry that request, "
            "send it unchanged. Use another key only for a request that should take effect as well",
            answer,
        )
        #: The state of that request's record.
        self.state = str(answer.get("state"))


class InProgress(NotOwned):
    """Another attempt is at it. Ask again later, with the same key."""

    code = "in_progress"
    retryable = True

    def __init__(self, answer: Mapping[str, Any]) -> None:
        super().__init__("a request with this key is still in progress; retry later, or set wait_s", answer)


class Indeterminate(NotOwned):
    """Nobody knows whether the effect happened. It isn't tried again until somebody has found out."""

    code = "indeterminate"
    retryable = True

    def __init__(self, answer: Mapping[str, Any]) -> None:
        #: The owner's words, `lease_lapsed` or `restored`.
        self.reason = str(answer.get("reason"))
        #: Why `on_failure` did not let it run: `method_changed`, `attempts_max`, `resend_window`, `other_service`,
        #: `other_name` or `step`.
        self.held: Optional[str] = answer.get("held")
        advice = f"the key is held until that is settled; {_FIND_HELD}"
        #: If `held` is `step`: the record of the step that must be resolved.
        self.step: Optional[Mapping[str, Any]] = answer.get("step")
        if self.step:
            advice = rules.HELD_STEP.replace("{value}", self.step["operation"])
        elif self.held == "diverged":
            advice = "the request is held as diverged; restore its steps, and put new ones behind `steps.added`"
        elif self.held in ("stopped", "overdue"):
            advice = f"the request is held as {self.held} until a person continues it; {_FIND_HELD}"
        elif self.held:
            advice = f"{_HELD.get(self.held, 'it may not run again')} ({self.held}), so {advice}"
        if answer.get("next") == "retry":
            advice = "retry with the same key"
        super().__init__(f"an attempt with this key has an unknown outcome ({self.reason}); {advice}", answer)


class Expired(NotOwned):
    """The key has no replay and does not run. If `reason` is `cancelled`, nothing has happened under it."""

    code = "expired"

    def __init__(self, answer: Mapping[str, Any]) -> None:
        self.reason = str(answer.get("reason"))
        self.completed_at: Optional[str] = answer.get("completed_at")
        self.evidence_until: Optional[str] = answer.get("evidence_until")
        text = f"this key has expired ({self.reason}); it cannot be replayed and will not run again"
        if self.reason == "cancelled":
            text, self.effect = rules.PROBLEM_CANCELLED.detail, NONE
        super().__init__(text, answer)


class NotStored(NotOwned):
    """It was done, and the body of its outcome was not kept; it does not run again."""

    code = "not_stored"

    def __init__(self, answer: Mapping[str, Any]) -> None:
        super().__init__("the request already completed, but its result was not stored (too large or not serializable)", answer)


_OWNERSHIP = frozenset(("stale_fence", "lease_lapsed", "wrong_state", "outcome_immutable"))
_REFUSED_OPTION = re.compile(r"\b(on_failure|resend_for_s)\b")
_REFUSED_LEVEL = re.compile(r"(items\[\d+\]\.claim\.)?needs_level\b")


def clarified(problem: Mapping[str, Any]) -> Mapping[str, Any]:
    """A node that rejects a claim's `needs_level` can't serve this SDK. That is no fault of the request."""
    if problem.get("code") != "invalid_argument" or not _REFUSED_LEVEL.match(str(problem.get("detail"))):
        return problem
    detail = "this node is older than the SDK; upgrade the nodes before the SDKs"
    return {"code": "unavailable", "detail": detail, "retryable": True, "effect": NONE}


def refused(problem: Mapping[str, Any]) -> Refused:
    """The refusal that a problem, or a batch's `refused`, tells."""
    if (clear := clarified(problem)) is not problem:
        return _OlderNode(clear)
    if problem.get("code") == "invalid_argument" and _REFUSED_OPTION.search(str(problem.get("detail"))):
        return _SettingRefused(problem)
    return OwnershipLost(problem) if problem.get("code") in _OWNERSHIP else Refused(problem)


def as_misuse(error: BaseException) -> BaseException:
    """A step that the store finds invalid is the fault of its code, and not of the function's caller."""
    if not isinstance(error, Refused):
        return error
    return _SettingRefused({"code": error.code, "detail": error.detail, "effect": error.effect})


def ends_ownership(error: SemelError) -> bool:
    """Whether the service said that the owner is none any more."""
    return error.code in _OWNERSHIP
