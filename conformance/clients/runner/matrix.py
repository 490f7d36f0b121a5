"""The recovery matrix: a scenario for each `on_failure` value, from the call or the policy, and each failure."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from .cluster import Json

Steps = list[Json]

SHORT_LEASE_MS = 2000
OPEN_WINDOW_S = 86_400
#: With the short lease and no `effect_ms_max`, the last attempt may start one second after the first.
CLOSING_WINDOW_S = 3
METHODS = ("hold", "resend", "retry", "receipt")


def step(do: str, **members: Any) -> Json:
    return {"do": do, **members}


ENTER = step("enter", run="first", attempt=1)
ENTER_SHORT = {**ENTER, "lease_ms": SHORT_LEASE_MS}
THROW = step("throw", run="first")
THREW = step("done", run="first", result="threw|indeterminate")
FAILED = step("await_record", state="indeterminate")
LAPSED = step("await_record", state="indeterminate", reason="lease_lapsed")
IN_FLIGHT = step("resolve", verdict="no_effect", refused="owner_may_act")
CONFLICTS = step("retry", result="conflict", request={"amount": 999})
HELD = [step("retry", result="indeterminate"), step("await_record", state="indeterminate", next="resolve")]
#: Stands for the passing of `effect_ms_max`.
END_THE_WAIT = step("set_policy", effect_ms_max=0)


def recover(method: str, *meanwhile: Json, attempt: int = 2) -> Steps:
    """The next call is held or runs. The steps in `meanwhile` come before it completes."""
    if method == "hold":
        return [CONFLICTS, *HELD, *meanwhile]
    enter = step("enter", run="last", attempt=attempt)
    return [CONFLICTS, enter, *meanwhile, step("complete", run="last"), step("retry", result="replayed")]


def recover_unreported(method: str, *meanwhile: Json) -> Steps:
    """Like `recover`, when the first handler may still be running."""
    wait = [step("retry", result="in_progress"), END_THE_WAIT] if method == "retry" else []
    return [IN_FLIGHT, *wait, *recover(method, *meanwhile)]


def late_value(method: str) -> Json:
    return step("done", run="first", result="ran" if method == "hold" else "unrecorded")


def exception(method: str) -> Steps:
    return [ENTER, THROW, THREW, FAILED, IN_FLIGHT, *recover(method)]


def cancellation(method: str) -> Steps:
    cancel = [step("cancel", run="first"), step("done", run="first", result="cancelled")]
    # Only some languages can tell whether a cancelled handler has stopped, so `retry` may or may not wait.
    return [ENTER, *cancel, FAILED, IN_FLIGHT, *([END_THE_WAIT] if method == "retry" else []), *recover(method)]


def kill(method: str) -> Steps:
    return [ENTER_SHORT, step("restart_driver"), LAPSED, *recover_unreported(method)]


def pause(method: str) -> Steps:
    paused = [ENTER_SHORT, step("pause_driver"), LAPSED, step("resume_driver")]
    return [*paused, *recover_unreported(method, step("return", run="first"), late_value(method))]


def lost_failure_report(method: str) -> Steps:
    lose = [step("lose_requests", verb=verb, keep_session=True) for verb in ("renew", "suspend")]
    return [ENTER_SHORT, *lose, THROW, LAPSED, *recover_unreported(method, step("heal"), THREW)]


def lost_outcome_report(method: str) -> Steps:
    lose = [step("lose_requests", verb=verb, keep_session=True) for verb in ("renew", "complete")]
    lost = [ENTER_SHORT, *lose, step("return", run="first"), LAPSED]
    return [*lost, *recover_unreported(method, step("heal"), late_value(method))]


def no_effect_after_a_failure(method: str) -> Steps:
    failure = [ENTER, THROW, THREW, FAILED]
    no_effect = [step("no_effect", run="second"), step("done", run="second", result="no_effect")]
    if method == "hold":
        # Only a verdict lets a second attempt run, and after it nothing is in doubt.
        freed = [*HELD, END_THE_WAIT, step("resolve", verdict="no_effect"), step("enter", run="second")]
        return [*failure, *freed, *no_effect, step("await_record", state="absent")]
    second = step("enter", run="second", attempt=2)
    return [*failure, second, *no_effect, FAILED, IN_FLIGHT, *recover(method, attempt=3)]


def changed_method(method: str) -> Steps:
    steps = [ENTER, THROW, THREW, FAILED]
    for other in METHODS:
        if other != method:
            steps += [step("declare", **declaration(other)), step("retry", result="indeterminate")]
    return [*steps, step("declare", **declaration(method)), *recover(method)]


def closed_window(method: str) -> Steps:
    timers = step("set_policy", effect_ms_max=0, lease_ms_default=SHORT_LEASE_MS)
    short, long = (step("declare", **declaration(method, seconds)) for seconds in (CLOSING_WINDOW_S, OPEN_WINDOW_S))
    late = [timers, short, ENTER_SHORT, THROW, THREW, FAILED, step("sleep", ms=1100)]
    if method != "resend":
        return [*late, *recover(method)]
    held = step("retry", result="indeterminate", lease_ms=SHORT_LEASE_MS)
    return [*late, held, long, held, *HELD]  # A later claim cannot widen the window.


#: Each failure, and its cells that are not left to --slow.
FAILURES: dict[Callable[[str], Steps], list[str]] = {
    exception: ["hold from the call", "retry from the policy"],
    cancellation: ["resend from the policy"],
    kill: [],
    pause: ["retry from the call"],
    lost_failure_report: [],
    lost_outcome_report: [],
    no_effect_after_a_failure: ["resend from the call"],
    changed_method: ["receipt from the call"],
    closed_window: [],
}


def declaration(method: str, window_s: int = OPEN_WINDOW_S) -> Json:
    return {"on_failure": method, "resend_for_s": window_s if method == "resend" else None}


def scenarios() -> Iterator[Json]:
    rows = [(method, source) for method in METHODS for source in ("call", "policy")]
    rows.remove(("receipt", "policy"))
    for failure, sample in FAILURES.items():
        for method, source in rows:
            row, steps = f"{method} from the {source}", failure(method)
            yield {
                "name": f"recovery: {failure.__name__.replace('_', ' ')}, {row}",
                "declare_in": source,
                "needs": ["cancel"] if failure is cancellation else [],
                "slow": row not in sample,
                "timing": ENTER_SHORT in steps,
                "steps": [step("declare", **declaration(method)), *steps],
            }
