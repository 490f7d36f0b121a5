"""The calls `status` and `cancel`."""

from __future__ import annotations

import asyncio
from typing import Any

from .cluster import Json
from .gateway import Request, always, in_turn
from .outages import NO_LEADER
from .session import Scenarios, Session, command
from .steps import expect

scenarios = Scenarios("key status", needs=())


async def ask(s: Session, op: str, key: str, result: str, value: Any = None, **members: Any) -> Json:
    return await s.done(s.send(command(op, **({"operation": s.operation, "key": key} | members))), result, value=value)


async def call_node(s: Session, verb: str, key: str, principal: str = "", **members: Any) -> Json:
    record = {"operation": s.operation, "key": key, "principal": principal}
    return dict(await asyncio.to_thread(s.node.api, verb, {"record": record, **members}))


@scenarios.add()
async def an_unknown_key_still_runs_and_a_cancel_then_tells_what_happened(s: Session) -> None:
    await s.connect()
    await ask(s, "status", "k", "not_started")
    run = await s.entered(s.send(s.run("k")))
    for op in ("status", "cancel_key"):
        await ask(s, op, "k", "in_progress")
    await s.end(run, result="ran", value={"charge": "é"})
    await s.perform_run("failed", "throw")
    for op in ("status", "cancel_key"):
        await ask(s, op, "k", "completed", {"charge": "é"})
        await ask(s, op, "failed", "indeterminate")
    await s.done(s.send(s.run("k")), "replayed")


@scenarios.add()
async def a_late_request_with_a_cancelled_key_never_runs(s: Session) -> None:
    await s.connect()
    former = f"{s.operation}.v1"
    await ask(s, "cancel_key", "k", "cancelled", reason="paid by invoice", formerly=[former])
    for op in ("status", "cancel_key"):
        await ask(s, op, "k", "cancelled")
    for late in (s.run("k"), s.run("k", request=2), s.run("k", operation=former)):
        await s.done(s.send(late), "expired")
    [event] = (await call_node(s, "history", "k"))["events"]
    expect("the reason in the history", event["detail"].endswith("cancelled: paid by invoice"), True)
    await ask(s, "cancel_key", "without a reason", "cancelled")


@scenarios.add()
async def an_empty_principal_names_a_guest_and_a_missing_one_is_refused(s: Session) -> None:
    await s.connect()
    await call_node(s, "claim", "k", "ann", request=1, lease_ms=600_000)
    for op, for_a_guest in [("status", "not_started"), ("cancel_key", "cancelled")]:
        expect("the advice", "belong to users" in (await ask(s, op, "k", "error"))["detail"], True)
        await ask(s, op, "k", "in_progress", principal="ann")
        await ask(s, op, "k", for_a_guest, principal="")
    await s.done(s.send(s.run("k")), "expired")
    await ask(s, "status", "k", "not_started", principal="bob")


@scenarios.add("connect")
async def a_cancel_whose_answer_is_lost_is_repeated(s: Session) -> None:
    async def lose_answer(request: Request) -> None:
        await s.gateway.forward(request)

    await s.connect(None, share_requests=False)
    s.gateway.routes["cancel"] = in_turn(always(NO_LEADER), lose_answer, s.gateway.forward)
    await ask(s, "cancel_key", "k", "cancelled")
