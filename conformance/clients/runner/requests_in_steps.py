"""Requests with steps. The driver's handler follows a plan, and each step that runs is an effect."""

from __future__ import annotations

import asyncio
import json
from dataclasses import replace
from pathlib import Path
from typing import Any

from .cluster import Json
from .gateway import Handler, Request, Response, always, in_turn, refusal
from .outages import LOST, NO_LEADER, USUAL_DEADLINE_MS
from .session import Scenarios, Session, command
from .steps import expect
from .waiting import Failure

#: A scenario that scripts the gateway also needs "connect".
scenarios = Scenarios("steps", needs=())

KEYS = json.loads((Path(__file__).resolve().parents[3] / "tests/vectors/step-keys.json").read_bytes())["cases"]
THROW: Json = {"kind": "throw"}
#: The client repeats the call after a pause, in which one that does not wait for the answer would go on.
NOT_YET = refusal(503, "unavailable", retryable=True, retry_after_ms=100)
REFUSED = refusal(409, "wrong_state")


def once(name: str, then: str = "return", **members: Any) -> Json:
    return {"kind": "once", "name": name, "then": then, "value": name.upper(), **members}


def resend(name: str, then: str = "return", **members: Any) -> Json:
    return once(name, then, **members) | {"kind": "resend"}


async def attempt(s: Session, plan: list[Json], result: str, effects: str, op: str = "steps", **options: Any) -> Json:
    """Runs a plan. Returns the `done` event, with the `keys` that its `resend` steps were given."""
    call = s.send(command(op, **({"operation": s.operation, "key": "k", "request": [7], "plan": plan} | options)))
    ran = []
    while (event := await s.driver.event(call["id"]))["event"] == "handler":
        ran.append(event)
    expect("the steps that ran", [one["step"] for one in ran], effects.split())
    if event["result"] not in result.split("|"):
        raise Failure(f"expected {result}, found {event}")
    return event | {"keys": [one["key"] for one in ran if one.get("key")]}


async def step_states(s: Session) -> list[tuple[str, str]]:
    return [(step["record"]["operation"], step["state"]) for step in (await s.record("k")).get("steps", [])]


async def complete_step(s: Session, name: str, value: Any) -> None:
    """Resolves a held step as an operator does."""
    [step] = [step["record"] for step in (await s.record("k"))["steps"] if step["record"]["operation"] == name]
    found = await asyncio.to_thread(s.node.api, "get", {"record": step})
    outcome = {"status": 200, "body_text": json.dumps(value) if value else ""}
    verdict = {"version": found["version"], "verdict": "completed", "outcome": outcome, "evidence": "checked"}
    expect(
        "the verdict",
        (await asyncio.to_thread(s.node.api, "resolve", {"record": step, **verdict}))["state"],
        "completed",
    )


def script_completions(s: Session, name: str, handler: Handler) -> list[str]:
    """Gives one step's completions to the handler, also in shared requests. The list gets each report that succeeds."""
    reports: list[str] = []

    async def single(request: Request) -> Response:
        operation = request.calls[0]["record"]["operation"]
        response = await (handler if (request.verb, operation) == ("complete", name) else s.gateway.forward)(request)
        assert response is not None
        if response.status == 200 and request.verb in ("complete", "release", "suspend"):
            reports.append("request" if operation == s.operation else operation)
        return response

    async def shared(request: Request) -> Response:
        whole, headers = Response(200), {"content-type": "application/json"}
        for verb, _, body in (line.split(b" ", 2) for line in request.body.splitlines()):
            response = await single(replace(request, verb=verb.decode(), headers=headers, body=body))
            whole.body += b"%d %b\n" % (response.status, response.body.strip())
            whole.headers |= response.headers
        return whole

    s.gateway.default, s.gateway.routes["calls"] = single, shared
    return reports


@scenarios.add("steps")
async def a_retry_goes_on_after_the_steps_that_have_finished(s: Session) -> None:
    await s.connect(None, share_requests=False)
    first = await attempt(s, [once("row"), resend("charge", "throw")], "threw", "row charge")
    second = await attempt(s, [once("row"), resend("charge"), THROW], "threw", "charge")
    expect("the provider's key", second["keys"], first["keys"])
    s.gateway.take()
    plan = [once("row"), resend("charge"), once("mail")]
    expect("the results", (await attempt(s, plan, "ran", "mail"))["value"], ["ROW", "CHARGE", "MAIL"])
    if s.has_gateway:
        calls = [one.verb for one in s.gateway.take() if one.verb != "renew"]
        expect("the calls", calls, ["claim"] * 4 + ["complete"] * 2)
    expect("the replay", (await attempt(s, plan, "replayed", ""))["value"], ["ROW", "CHARGE", "MAIL"])


@scenarios.add("steps")
async def only_a_request_without_an_effect_is_freed(s: Session) -> None:
    await s.connect()
    await attempt(s, [THROW], "threw", "")
    expect("after a failure before any step", await s.states("k"), ["absent"])
    await attempt(s, [once("row", "no_effect")], "no_effect", "row", request=1)
    expect("after a step without effect", await s.states("k"), ["absent"])
    await attempt(s, [once("row"), once("mail", "no_effect")], "no_effect", "row mail")
    await attempt(s, [once("row")], "conflict", "", request=2)
    await attempt(s, [once("row"), once("mail")], "ran", "mail")


@scenarios.add("steps")
async def a_held_step_is_named_until_it_is_resolved(s: Session) -> None:
    await s.connect()
    await attempt(s, [once("ship", "throw")], "threw", "ship")
    held = await attempt(s, [once("ship")], "indeterminate", "")
    expect("the step in the error", held["step"], "ship")
    await complete_step(s, "ship", "BY HAND")
    await attempt(s, [once("ship"), once("pack", "throw")], "threw", "pack")
    await complete_step(s, "pack", None)
    plan = [once("ship"), once("pack"), once("mail")]
    expect("the results", (await attempt(s, plan, "ran", "mail"))["value"], ["BY HAND", None, "MAIL"])


@scenarios.add("steps")
async def an_optional_step_waits_alone_but_is_never_lost(s: Session) -> None:
    await s.connect(None, share_requests=False)
    plan = [once("mail", "throw", optional=True), once("text", "no_effect", optional=True)]
    await attempt(s, [*plan, THROW], "threw", "mail text")
    refused = once("x" * 129, optional=True)
    await attempt(s, [refused], "error", "")
    expect("the results", (await attempt(s, plan, "ran", "text"))["value"], [None, None])
    expect("the steps", await step_states(s), [("mail", "indeterminate"), ("text", "indeterminate")])


@scenarios.add("steps")
async def a_retry_runs_an_optional_step_that_had_no_effect(s: Session) -> None:
    await s.connect(None, share_requests=False)
    await attempt(s, [once("mail", "no_effect", optional=True), THROW], "threw", "mail")
    expect("the results", (await attempt(s, [once("mail", optional=True)], "ran", "mail"))["value"], ["MAIL"])
    expect("the steps", await step_states(s), [("mail", "completed")])


@scenarios.add("steps")
async def no_outcome_is_recorded_while_a_step_is_open_or_skipped(s: Session) -> None:
    await s.connect()
    await attempt(s, [resend("charge", "throw", catch=True)], "indeterminate", "charge", key="open")
    await attempt(s, [once("row"), resend("charge"), THROW], "threw", "row charge")
    skipped = await attempt(s, [once("row")], "indeterminate", "")
    expect("the step in the error", "`charge`" in skipped["detail"], True)
    expect("the first skipped step", "`row`" in (await attempt(s, [], "indeterminate", ""))["detail"], True)
    await attempt(s, [once("row"), resend("charge")], "ran", "")


@scenarios.add("steps", "connect")
async def no_outcome_is_recorded_after_a_step_that_could_not_be_claimed(s: Session) -> None:
    await s.connect(None, share_requests=False)
    await attempt(s, [once("row"), THROW], "threw", "row")
    for plan, result, effects in [
        ([once("row", catch=True)], "indeterminate", ""),
        ([once("mail", catch=True, optional=True), once("row", catch=True)], "indeterminate", ""),
        ([once("mail", catch=True), once("mail"), once("row")], "ran", "mail"),
    ]:
        s.gateway.routes["claim"] = in_turn(s.gateway.forward, always(refusal(403, "forbidden")), s.gateway.forward)
        await attempt(s, plan, result, effects)


@scenarios.add("steps", "connect")
async def an_unanswered_claim_of_a_request_or_step_is_withdrawn(s: Session) -> None:
    for answered in (0, 1):
        await s.connect(None, share_requests=False, drain_ms=10_000)
        s.gateway.routes["claim"] = in_turn(*[s.gateway.forward] * answered, always(LOST), s.gateway.forward)
        await attempt(s, [once("row")], "error|internal", "")
        expect("the events", await s.close(), ["queued", "recorded"])
        expect("the record", await s.states("k"), ["absent"])


@scenarios.add("steps")
async def no_substitute_starts_for_a_step_that_may_have_acted(s: Session) -> None:
    await s.connect()
    await attempt(s, [resend("charge", "throw", catch=True), once("other", catch=True)], "indeterminate", "charge")


@scenarios.add("steps")
async def no_success_is_recorded_without_a_required_step(s: Session) -> None:
    await s.connect()
    await attempt(s, [once("mail"), once("row", "no_effect", catch=True)], "indeterminate", "mail row")
    await attempt(s, [once("mail"), once("row")], "ran", "row")


@scenarios.add("steps")
async def a_failed_step_does_not_run_after_its_fallback(s: Session) -> None:
    await s.connect()
    await attempt(s, [once("ship", "no_effect", catch=True), once("refund")], "indeterminate", "ship refund")
    await attempt(s, [once("ship", catch=True), once("refund")], "ran", "")


@scenarios.add("steps")
async def a_step_that_has_failed_may_be_called_again(s: Session) -> None:
    await s.connect()
    await attempt(s, [resend("charge", "throw", catch=True), resend("charge")], "ran", "charge charge")


@scenarios.add("steps")
async def a_misplaced_step_fails_before_its_effect(s: Session) -> None:
    await s.connect()
    await attempt(s, [once("mail"), once("mail")], "error", "mail")
    await attempt(s, [resend("outer", inside=once("inner"))], "error", "outer", key="nested")
    late = await attempt(s, [], "ran", "", key="late", afterwards=once("mail"))
    expect("a step after the end", late["afterwards"], "error")


@scenarios.add("steps")
async def steps_in_a_loop_have_the_published_keys(s: Session) -> None:
    await s.connect()
    await attempt(s, [once("item", ids=case["ids"]) for case in KEYS], "ran", "item " * len(KEYS))
    record = await s.record("k")
    found = [(step["record"]["key"], step["record"]["principal"] or "") for step in record["steps"]]
    expect("the keys", found, [(record["downstream_key"] + case["suffix"], "") for case in KEYS])


@scenarios.add("steps")
async def a_renamed_request_keeps_its_steps(s: Session) -> None:
    await s.connect()
    await attempt(s, [once("row"), THROW], "threw", "row")
    await attempt(s, [once("row"), once("mail")], "ran", "mail", operation=f"{s.operation}.v2", formerly=[s.operation])


@scenarios.add("steps", "connect")
async def a_step_whose_result_is_not_recorded_stops_its_request(s: Session) -> None:
    await s.connect(None, share_requests=False, report_ms=100)
    s.gateway.routes["complete"] = always(refusal(503, "unavailable", retryable=True))
    await attempt(s, [once("row"), once("mail")], "unrecorded", "row")


@scenarios.add("steps", "connect")
async def no_step_or_ending_overtakes_an_earlier_completion(s: Session) -> None:
    await s.connect()
    for key, rest, result, effects in [
        ("step", [once("mail")], "ran", "charge mail"),
        ("outcome", [], "ran", "charge"),
        ("failure", [THROW], "threw", "charge"),
    ]:
        reports = script_completions(s, "charge", in_turn(always(NOT_YET), s.gateway.forward))
        await attempt(s, [resend("charge"), *rest], result, effects, key=key)
        expect("the reports", reports, [*effects.split(), "request"])


@scenarios.add("steps", "connect")
async def a_failed_completion_leaves_no_later_step_behind(s: Session) -> None:
    await s.connect()
    script_completions(s, "charge", always(REFUSED))
    for key, later in [("once", once("mail")), ("resend", resend("mail")), ("optional", once("mail", optional=True))]:
        await attempt(s, [resend("charge"), later], "unrecorded", "charge", key=key)
        record = await s.record(key)
        steps = [step["record"]["operation"] for step in record["steps"]]
        expect(f"the request {key!r}", (record["state"], steps), ("indeterminate", ["charge"]))


@scenarios.add("steps", "connect")
async def no_outcome_is_recorded_after_a_failed_completion(s: Session) -> None:
    async def apply_and_refuse(request: Request) -> Response:
        """The store would then take the outcome, so the client has to hold it back."""
        await s.gateway.forward(request)
        return REFUSED

    await s.connect()
    script_completions(s, "charge", apply_and_refuse)
    await attempt(s, [resend("charge", catch=True)], "indeterminate", "charge", key="last")
    await attempt(s, [resend("charge"), once("mail", catch=True)], "unrecorded|indeterminate", "charge")
    expect("the requests", await s.states("last", "k"), ["indeterminate"] * 2)
    await attempt(s, [resend("charge"), once("mail")], "ran", "mail")


@scenarios.add("steps", "connect")
async def a_once_step_or_optional_step_is_recorded_before_it_returns(s: Session) -> None:
    await s.connect()
    await attempt(s, [resend("text", optional=True), once("row"), once("mail")], "ran", "text row mail")
    calls = [one.verb for one in s.gateway.take() if one.verb != "renew"]
    expect("the calls", calls, ["claim", *["claim", "complete"] * 3, "complete"])


@scenarios.add("steps", "threads")
async def a_step_does_not_wait_for_a_store_that_is_down(s: Session) -> None:
    await s.connect(None, share_requests=False, deadline_ms=USUAL_DEADLINE_MS, report_ms=3_600_000)
    s.gateway.routes["claim"], s.gateway.default = s.gateway.forward, always(NO_LEADER)
    await attempt(s, [once("row")], "unrecorded", "row")


@scenarios.add("steps")
async def an_abandoned_request_is_finished_from_what_was_kept(s: Session) -> None:
    await s.connect()
    plan = [once("row"), once("mail")]
    await attempt(s, [once("row"), THROW], "threw", "row", keep_request=True)
    await attempt(s, [once("row"), THROW], "threw", "row", key="not kept")
    await attempt(s, [once("row", "throw")], "threw", "row", key="held", keep_request=True)
    expect("a pass that fails", (await attempt(s, [once("row"), THROW], "finished", "", "finish"))["value"], 0)
    finished = await attempt(s, plan, "finished", "mail", "finish")
    expect("what was finished", (finished["value"], finished["kept"]), (1, [[7]]))
    expect("the replay", (await attempt(s, plan, "replayed", ""))["value"], ["ROW", "MAIL"])
