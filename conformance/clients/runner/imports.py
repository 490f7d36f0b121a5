"""Imports: how many calls they make, and which rows a kill leaves in doubt."""

from __future__ import annotations

import asyncio
from typing import Any

from .cluster import Json
from .session import Scenarios, Session, about, command
from .steps import LEASE_MS, expect
from .waiting import eventually

scenarios = Scenarios("imports", needs=("connect", "imports"))

RESEND: Json = {"on_failure": "resend", "resend_for_s": 3600}
RETRY: Json = {"on_failure": "retry"}
ROWS = 8
KEYS = [str(row) for row in range(ROWS)]
#: Longer than the time for which an import begins rows ahead.
SLOW_ROW_S = 1.1


def start(s: Session, **options: Any) -> Json:
    defaults = {"operation": s.operation, "rows": ROWS, "lease_ms": LEASE_MS, "pause_at": []}
    return s.send(command("import", **(defaults | options)))


async def set_policy(s: Session, operation: str, policy: Json) -> None:
    answer = await asyncio.to_thread(s.node.api, "policy/set", {"operation": operation, "policy": policy})
    expect("the policy's error", answer.get("detail"), None)


def commands(s: Session, verb: str) -> list[list[str]]:
    """The keys of one kind of command, in each batch call that has any."""
    batches = [request.calls[0]["items"] for request in s.gateway.requests if request.verb == "batch"]
    return [keys for items in batches if (keys := [item[verb]["record"]["key"] for item in items if verb in item])]


async def kill_at(s: Session, row: int, **options: Any) -> None:
    """Kills an import inside a row, and waits until that row's lease has expired."""

    async def lapsed() -> None:
        expect("the running row", await s.states(str(row)), ["indeterminate"])

    await s.entered(start(s, pause_at=[row], lease_ms=2000 * s.slowdown, **options))
    await s.driver.kill()
    await s.driver.start()
    await s.connect()
    await eventually(lapsed)


async def count_calls(s: Session, rows: int, **options: Any) -> None:
    s.gateway.take()
    await s.done(start(s, rows=rows, **options), "imported", value=list(range(rows)))
    # A batch needs four calls. The rest allows for a machine that stalls.
    calls, limit = len(s.gateway.take()), 4 + rows // 10
    expect(f"whether {calls} calls for {rows} rows are at most {limit}", calls <= limit, True)
    await s.done(start(s, rows=rows, **options), "imported", value=[])


@scenarios.add(timing=True)
async def rows_that_may_run_again_share_their_calls(s: Session) -> None:
    await s.connect()
    for number, (call, policy) in enumerate([(RESEND, {}), (RETRY, {}), ({}, RESEND)]):
        await set_policy(s, operation := f"{s.operation}.{number}", policy)
        await count_calls(s, 30, operation=operation, **call)


@scenarios.add(timing=True, slow=True)
async def a_thousand_rows_share_their_calls(s: Session) -> None:
    await s.connect()
    await count_calls(s, 1000, **RESEND)


@scenarios.add("imports_by_row")
async def rows_that_must_not_run_again_begin_one_by_one(s: Session) -> None:
    await s.connect()
    for number, call in enumerate([{}, {"on_failure": "hold"}]):
        await s.done(start(s, operation=f"{s.operation}.{number}", **call), "imported")
    expect("the rows that began together", commands(s, "begin"), [[key] for key in KEYS] * 2)


@scenarios.add("imports_by_row")
async def an_error_frees_the_rows_that_were_begun_ahead(s: Session) -> None:
    await s.connect()
    await s.end(await s.entered(start(s, pause_at=[3], **RESEND)), "throw")
    expect("the rows", await s.states(*KEYS), ["completed"] * 3 + ["indeterminate"] + ["absent"] * 4)
    await s.done(start(s, **RESEND), "imported", value=[3, 4, 5, 6, 7])


@scenarios.add("imports_by_row")
async def a_cancelled_row_is_left_out_of_those_that_begin_together(s: Session) -> None:
    await s.connect()
    run = await s.entered(start(s, pause_at=[0], **RESEND))
    await s.done(s.send(command("cancel_key", operation=s.operation, key="2")), "cancelled")
    await s.done(s.send(about(run, "return", value=None)), "imported", value=[0, 1, 3, 4, 5, 6, 7])


@scenarios.add("imports_by_row", slow=True)
async def a_slow_row_is_reported_at_once_and_the_next_begins_alone(s: Session) -> None:
    await s.connect()
    run = await s.entered(start(s, pause_at=[1], **RESEND))
    await asyncio.sleep(SLOW_ROW_S)
    await s.end(run, result="imported")
    expect("the third call", (commands(s, "complete")[1], commands(s, "begin")[2]), (["1"], ["2"]))


@scenarios.add("imports_by_row", timing=True, slow=True)
async def a_kill_under_hold_blocks_only_the_running_row(s: Session) -> None:
    await s.connect()
    await kill_at(s, 3)
    await s.done(start(s), "imported", value=[4, 5, 6, 7])


@scenarios.add(timing=True, slow=True)
async def a_kill_under_retry_blocks_no_row(s: Session) -> None:
    await s.connect()
    await set_policy(s, s.operation, {"effect_ms_max": 0})
    await kill_at(s, 3, **RETRY)
    await s.done(start(s, **RETRY), "imported")
    expect("the rows", await s.states(*KEYS), ["completed"] * ROWS)


@scenarios.add("imports_by_row", timing=True, slow=True)
async def a_row_that_always_kills_does_not_use_up_the_attempts_of_later_rows(s: Session) -> None:
    await s.connect()
    await set_policy(s, s.operation, {"attempts_max": 2})
    for _ in range(2):
        await kill_at(s, 3, **RESEND)
    await s.done(start(s, **RESEND), "imported", value=[4, 5, 6, 7])
