"""Fixed scenarios for the records and claims of steps. See conformance/steps.md. No worker may be running."""

from __future__ import annotations

import json
import uuid

from kit import ROOT
from runner.cluster import Json
from runner.gateway import Request, Response, in_turn
from runner.older_nodes import ADVICE, older_node
from runner.outages import LOST
from runner.steps import expect
from runner.waiting import eventually

from .fixture import PRINCIPAL, Fixture
from .scenarios import ends, enter, start, step, without_running

KEYS = json.loads((ROOT / "tests/vectors/step-keys.json").read_bytes())["cases"]


async def steps_have_the_published_keys(f: Fixture) -> None:
    # A driver passes one id at most, and never an empty one.
    cases = [case for case in KEYS if len(case["ids"]) < 2 and all(case["ids"])]
    call, lane = await enter(f, key := f.new_key())
    for case in cases:
        await start(lane, "once", "".join(case["ids"]))
        await lane.order("return", value="sent")
    lane.end("return", "done")
    await ends(call, "ok")
    record = await f.record(key)
    found = [(one["record"]["key"], one["record"]["principal"] or "") for one in record["steps"]]
    expect("the keys and principals", found, [(record["downstream_key"] + case["suffix"], "") for case in cases])


async def a_call_under_a_former_name_keeps_its_steps(f: Fixture) -> None:
    """The name with the readable principal is a former one too."""

    async def claim(record: Json, **members: object) -> Json:
        answer = await f.api("claim", record=record, fingerprints=fingerprints, attempt_id=str(uuid.uuid4()), **members)
        expect(f"in {answer}", answer.get("answer"), "new")
        return {"record": record, "fence": answer["fence"]}

    # Another call with the same argument gives the fingerprint, and the arguments as this SDK stores them.
    key, other = f.new_key(), f.new_key()
    call, lane = await enter(f, key, key=other)
    stored = await f.api("get", record=(await f.record(other))["record"], with_outcome=True)
    lane.end("return", "done")
    await ends(call, "ok")
    fingerprints = stored["fingerprints"]
    name = {"operation": "durable", "key": key, "principal": PRINCIPAL}
    request = await claim(name, steps=True, durable=True, kept_request=stored["kept_request"])
    step_key = (await f.api("get", record=name))["downstream_key"]
    sent = await claim({"operation": "once", "key": step_key}, on_failure="hold", step_of=request)
    await f.api("complete", **sent, outcome={"status": 200, "content_type": "application/json", "body_text": '"sent"'})
    await f.api("suspend", **request, reason="the handler has failed", ended=True)

    call, lane = await eventually(lambda: enter(f, key))
    expect("the stored result", await without_running(lane, "once", "ok"), "sent")
    await step(lane, "resend")
    lane.end("return", "done")
    await ends(call, "ok")
    steps = (await f.api("get", record=name))["steps"]
    expect("the steps under the former name", [one["record"]["operation"] for one in steps], ["once", "resend"])


async def a_status_by_the_functions_name_finds_a_call_under_its_former_name(f: Fixture) -> None:
    name = {"operation": "earlier", "key": (key := f.new_key()), "principal": PRINCIPAL}
    grant = await f.api("claim", record=name, request=1, steps=True, durable=True, kept_request="{}", lease_ms=300_000)
    expect("the activity", await ends(f.call(key, "status"), "ok"), "running")
    await f.api("complete", record=name, fence=grant["fence"], outcome={"status": 200})


async def a_step_that_is_resolved_without_a_body_gives_no_value(f: Fixture) -> None:
    call, lane = await enter(f, key := f.new_key())
    await step(lane, "once", "throw")
    lane.end("rethrow")
    await ends(call, "pending")
    [held] = (await f.record(key))["steps"]
    version = (await f.api("get", record=held["record"]))["version"]
    verdict = {"verdict": "completed", "outcome": {"status": 200}, "evidence": "checked"}
    expect(
        "the verdict",
        (await f.api("resolve", record=held["record"], version=version, **verdict)).get("state"),
        "completed",
    )

    call, lane = await eventually(lambda: enter(f, key))
    expect("the step's result", await without_running(lane, "once", "ok"), "")
    lane.end("return", "done")
    await ends(call, "ok")


async def an_unanswered_claim_of_a_step_is_withdrawn(f: Fixture) -> None:
    async def grant_and_fail(request: Request) -> Response:
        expect("the grant's status", (await gateway.forward(request)).status, 200)
        return LOST

    async with f.gateway() as gateway:
        gateway.routes["claim"] = in_turn(gateway.forward, grant_and_fail, gateway.forward)
        call, lane = await enter(f, key := f.new_key())
        await without_running(lane, "once", "error")
        lane.end("rethrow")
        await call

        # Without the withdrawal, the step would be held although it never ran.
        call, lane = await eventually(lambda: enter(f, key))
        await step(lane, "once")
        lane.end("return", "done")
        await ends(call, "ok")


async def an_older_node_grants_no_call_and_no_step(f: Fixture) -> None:
    async with f.gateway() as gateway:
        gateway.default = older_node(gateway)
        done = await f.call(key := f.new_key())
        expect(f"whether {done} has the advice", ADVICE in done["value"], True)
        expect("the state", (await f.record(key))["state"], "absent")

        gateway.default = gateway.forward
        call, lane = await enter(f, key)
        await step(lane, "once")
        gateway.default = older_node(gateway)
        await without_running(lane, "resend", "error")
        lane.end("rethrow")
        await ends(call, "pending")

        gateway.default = gateway.forward
        call, lane = await eventually(lambda: enter(f, key))
        await without_running(lane, "once", "ok")
        await step(lane, "resend")
        lane.end("return", "done")
        await ends(call, "ok")


#: The gateway doesn't speak gRPC.
OVER_HTTP = (an_unanswered_claim_of_a_step_is_withdrawn, an_older_node_grants_no_call_and_no_step)
SCENARIOS = (
    steps_have_the_published_keys,
    a_call_under_a_former_name_keeps_its_steps,
    a_status_by_the_functions_name_finds_a_call_under_its_former_name,
    a_step_that_is_resolved_without_a_body_gives_no_value,
    *OVER_HTTP,
)
