"""Scenarios for "Late reports", "A store that is down", "Unanswered claims" and "Restores" in the README."""

from __future__ import annotations

import asyncio
import functools
import hashlib
import math
import socket
import time
from collections.abc import Awaitable, Callable
from typing import Any

import kit

from .driver import DEADLINE_MS
from .gateway import Gateway, Handler, Request, Response, always, echo, in_turn, refusal, stay_silent
from .session import Scenarios, Session, about, until
from .steps import expect

#: The delay is beyond every deadline, so a call gives up at once.
BUSY = refusal(429, "rate_limited", retryable=True, retry_after_ms=600_000)
LOST = refusal(500, "internal", "unknown")
NO_LEADER = refusal(503, "unavailable", retryable=True)
#: The longest time limit with which a client counts the store as down after 4 s.
USUAL_DEADLINE_MS = 15_000
#: How a handler ends, and the state that its report leads to.
ENDINGS = {"return": "completed", "no_effect": "absent", "throw": "indeterminate"}
#: How long a staged claim stays in the report queue.
IN_FLIGHT_S = 5
#: How far a late claim is behind the store's first answer. A second look comes later than this.
LATE_S = 0.5
LOG_BYTES_READ = 16 << 10

scenarios = Scenarios("outages")


async def connect(s: Session, **options: Any) -> None:
    """Each call takes its own route, where a fault can find it."""
    s.gateway.routes.clear()
    await s.connect(None, share_requests=False, **options)
    s.gateway.take()


def refuse_reports(s: Session, response: Response = BUSY) -> None:
    s.gateway.routes |= dict.fromkeys(["complete", "release", "suspend"], always(response))


@scenarios.add()
async def every_kind_of_report_outlasts_a_refusal_that_is_not_final(s: Session) -> None:
    down = refusal(503, "unavailable", retryable=True, retry_after_ms=600_000)
    for response in (down, BUSY, refusal(401, "unauthenticated"), Response(404, b"<html>")):
        await connect(s, report_ms=100, drain_ms=DEADLINE_MS)
        refuse_reports(s, response)
        keys = {f"{op}-{response.status}": op for op in ENDINGS}
        for key, op in keys.items():
            await s.perform_run(key, op, "unrecorded" if op == "return" else None)
        expect(f"the events after {response}", await s.reports(3), ["queued"] * 3)
        s.gateway.routes.clear()
        expect("the events at close", await s.close(), ["recorded"] * 3)
        expect("the records", await s.states(*keys), list(ENDINGS.values()))


@scenarios.add()
async def a_retry_sends_the_queued_report_first(s: Session) -> None:
    await connect(s, reports_max=1)  # Even if that report fills the queue.
    for op, result in {"return": "replayed", "throw": "indeterminate", "no_effect": None}.items():
        refuse_reports(s)
        await s.perform_run(op, op)
        s.gateway.take()
        await s.done(s.send(s.run(op)), "unavailable|error", effect="none")
        expect("claims before the report", [one.keys for one in s.gateway.take() if one.verb == "claim"], [])
        s.gateway.routes.clear()
        if result:
            await s.done(s.send(s.run(op)), result)
        else:
            await s.perform_run(op, result="ran")


async def fill_the_queue(s: Session, **limit: int) -> None:
    await connect(s, **limit)
    refuse_reports(s)
    for owner in [await s.entered(s.send(s.run(key))) for key in "abc"]:
        await s.end(owner, result="unrecorded")
    s.gateway.take()
    await s.done(s.send(s.run("new")), "unavailable", effect="none")
    expect("claims while the queue is full", [one.keys for one in s.gateway.take() if one.verb == "claim"], [])
    s.gateway.routes.clear()
    expect("the events", await s.reports(6), ["queued"] * 3 + ["recorded"] * 3)
    await s.perform_run("new", result="ran")
    for key in "abc":
        await s.done(s.send(s.run(key)), "replayed", value=7)


@scenarios.add()
async def a_full_queue_refuses_claims_but_takes_running_owners(s: Session) -> None:
    await fill_the_queue(s, reports_max=1)


@scenarios.add("report_bytes_max")
async def the_queue_is_limited_in_bytes_too(s: Session) -> None:
    await fill_the_queue(s, report_bytes_max=1)


@scenarios.add()
async def a_report_that_is_refused_or_left_is_logged_without_its_key_or_body(s: Session) -> None:
    async def by_key(request: Request) -> Response | None:
        return BUSY if request.keys == ["stuck-key"] else refusal(409, "stale_fence")

    await connect(s)
    refuse_reports(s)
    for key in ("stuck-key", "stale-key"):
        await s.end(await s.entered(s.send(s.run(key))), result="unrecorded", value="secret")
    s.gateway.routes["complete"] = by_key
    expect("the events", await s.reports(3), ["queued", "queued", "refused"])
    expect("the events at close", await s.close(), ["dropped"])
    lines = [line for line in s.driver.stderr(LOG_BYTES_READ).splitlines() if s.operation in line]
    for key in ("stuck-key", "stale-key"):
        parts = (hashlib.sha256(key.encode()).hexdigest()[:16], (await s.record(key))["fence"], "200")
        expect(f"whether a line of {lines} has {parts}", any(all(map(line.count, parts)) for line in lines), True)
    log = s.driver.stderr(LOG_BYTES_READ)
    expect("in the log", [text for text in ("stuck-key", "stale-key", "secret", "InNlY3JldC") if text in log], [])


@scenarios.add()
async def a_late_outcome_that_is_too_large_completes_its_key_without_a_body(s: Session) -> None:
    await connect(s, drain_ms=DEADLINE_MS)
    refuse_reports(s)
    await s.perform_run("k", result="unrecorded")

    async def refuse_a_body(request: Request) -> Response | None:
        is_large = request.calls[0]["outcome"].get("body")
        return refusal(413, "outcome_too_large") if is_large else await s.gateway.forward(request)

    s.gateway.routes["complete"] = refuse_a_body
    expect("the events and the record", (await s.close(), await s.states("k")), (["queued", "recorded"], ["completed"]))
    outcome = s.gateway.take()[-1].calls[0]["outcome"]
    expect("the marker", outcome["headers"].get("semel-not-stored"), "true")


@scenarios.add()
async def an_outcome_that_is_too_large_for_a_gateway_completes_its_key_without_a_body(s: Session) -> None:
    await connect(s)

    async def refuse_a_body(request: Request) -> Response | None:
        return Response(413) if request.calls[0]["outcome"].get("body") else await s.gateway.forward(request)

    s.gateway.routes["complete"] = refuse_a_body
    await s.perform_run("k", result="ran")
    expect("the events and the record", (await s.close(), await s.states("k")), ([], ["completed"]))


@scenarios.add(slow=True, timing=True)
async def an_unanswered_renewal_is_repeated_before_the_lease_ends(s: Session) -> None:
    await connect(s)
    s.gateway.routes["renew"] = in_turn(stay_silent, s.gateway.forward)
    owner = await s.entered(s.send(s.run("k", lease_ms=7000)))
    await until("a second renewal", lambda: sum(one.verb == "renew" for one in s.gateway.requests) > 1)
    expect("the record", await s.states("k"), ["in_progress"])
    await s.end(owner, "return", "ran")


@scenarios.add()
async def closing_waits_for_a_running_handler(s: Session) -> None:
    await connect(s, drain_ms=DEADLINE_MS)
    owner = await s.entered(s.send(s.run("k")))
    closing = asyncio.create_task(s.close())
    await asyncio.sleep(0.3)
    expect("closed while the handler runs", closing.done(), False)
    s.send(about(owner, "return", value=7))
    await closing
    expect("the record", await s.states("k"), ["completed"])


@scenarios.add()
async def an_unanswered_claim_is_released_after_an_outage_that_outlasts_its_lease(s: Session) -> None:
    async def lose_the_grant(request: Request) -> Response:
        await s.gateway.forward(request)
        return LOST

    await connect(s, drain_ms=DEADLINE_MS)
    s.gateway.routes = {"claim": lose_the_grant, "get": always(BUSY)}
    await s.done(s.send(s.run("k", lease_ms=100, staged=False)), effect="unknown")
    await asyncio.sleep(IN_FLIGHT_S + 0.1)
    expect("during the outage", await s.states("k"), ["indeterminate"])
    s.gateway.routes.clear()
    expect("the events and the record", (await s.close(), await s.states("k")), (["queued", "recorded"], ["absent"]))
    expect("the claims", [request.verb for request in s.gateway.take()].count("claim"), 1)


async def overtake_a_claim(s: Session, *keys: str) -> Callable[[], Awaitable[Response]]:
    """Leaves the keys' claims unanswered until they are no longer recent, as a paused node does.

    The claim of the first key that is then read arrives `LATE_S` later, or just before another claim. The others never
    arrive. Returns a function that waits for the late claim, and sends it if no request has caused that yet.
    """
    await connect(s, drain_ms=DEADLINE_MS)
    s.gateway.routes = {"claim": always(LOST), "get": always(BUSY)}
    for key in keys:
        await s.done(s.send(s.run(key, staged=False)), effect="unknown")
    await asyncio.sleep(IN_FLIGHT_S + 1)
    held = {request.keys[0]: request for request in s.gateway.take() if request.verb == "claim"}
    arrives_at = math.inf

    @functools.cache
    def arrive() -> Awaitable[Response]:
        return asyncio.create_task(s.gateway.forward(held[s.gateway.requests[0].keys[0]]))

    async def resumed(request: Request) -> Response:
        nonlocal arrives_at
        if request.verb == "claim" or time.monotonic() > arrives_at:
            await arrive()
        response = await s.gateway.forward(request)
        arrives_at = min(arrives_at, time.monotonic() + LATE_S)
        return response

    s.gateway.routes = dict.fromkeys(["claim", "get"], resumed)
    return arrive


@scenarios.add()
async def an_unanswered_claim_that_arrives_after_its_withdrawal_is_released(s: Session) -> None:
    arrive = await overtake_a_claim(s, *"abc")
    expect("the events", await s.close(), ["queued"] * 3 + ["recorded"] * 3)
    expect("the late claim's status", (await arrive()).status, 200)
    expect("the records", await s.states(*"abc"), ["absent"] * 3)
    # The first withdrawal has waited for all, so the others look once.
    expect("the requests", [request.verb for request in s.gateway.take()], ["get", "get", "release", "get", "get"])


@scenarios.add(slow=True)
async def a_retry_waits_for_its_unanswered_claim_to_arrive(s: Session) -> None:
    await overtake_a_claim(s, "k")
    await s.perform_run("k", result="ran")


@scenarios.add("cancel", slow=True)
async def a_cancelled_retry_leaves_its_unanswered_claim_to_the_queue(s: Session) -> None:
    arrive = await overtake_a_claim(s, "k")
    resumed, is_cancelled = s.gateway.routes["get"], asyncio.Event()

    async def after_the_cancellation(request: Request) -> Response | None:
        await is_cancelled.wait()
        return await resumed(request)

    s.gateway.routes["get"] = in_turn(resumed, after_the_cancellation)
    retry = s.send(s.run("k"))
    await until("the first look", lambda: s.gateway.requests)
    await s.done(s.send(about(retry, "cancel")), "cancelled")
    is_cancelled.set()
    expect("the events", await s.close(), ["queued", "recorded"])
    await arrive()
    expect("the record", await s.states("k"), ["absent"])


@scenarios.add()
async def only_a_claim_that_may_have_arrived_is_queued_and_another_attempt_is_left_alone(s: Session) -> None:
    await connect(s)
    await s.perform_run("k", "throw", on_failure="retry")
    before = await s.record("k")
    for response, effect, events in [(BUSY, "none", []), (LOST, "unknown", ["queued", "recorded"])]:
        await connect(s, drain_ms=DEADLINE_MS)
        s.gateway.routes["claim"] = in_turn(always(response), s.gateway.forward)
        await s.done(s.send(s.run("k", on_failure="retry")), effect=effect)
        expect("the events", await s.close(), events)
        expect("the record's version", (await s.record("k"))["version"], before["version"])


@scenarios.add()
async def a_rejection_after_a_lost_answer_leaves_the_effect_unknown(s: Session) -> None:
    for first in (None, Response(502)):
        await connect(s)
        s.gateway.default = always(refusal(403, "forbidden"))
        s.gateway.routes["claim"] = in_turn(always(first), s.gateway.default)
        await s.done(s.send(s.run("a")), code="forbidden", effect="unknown")
        await s.done(s.send(s.run("b")), code="forbidden", effect="none")


@scenarios.add()
async def a_client_fails_closed_without_a_node_and_over_to_one_that_works(s: Session) -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))  # It does not listen, so connections are refused.
        closed = f"127.0.0.1:{unused.getsockname()[1]}"
        await s.connect({"SEMEL_ENDPOINT": closed}, deadline_ms=300)
        await s.done(s.send(s.run("k")), "unavailable")
        for response in (None, Response(502), refusal(503, "unavailable", retryable=True)):
            async with Gateway(0) as broken:
                broken.default = always(response)
                await s.connect({"SEMEL_ENDPOINT": f" {closed}, {broken.url}/, {s.gateway.url},"})
                await s.perform_run(f"status-{response and response.status}", result="ran")
                expect(f"the tries that got {response}", len(broken.requests), 1)


def claims(gateway: Gateway) -> list[str]:
    return [key for request in gateway.take() if request.verb == "claim" for key in request.keys]


async def find_the_store_down(s: Session) -> None:
    started = time.monotonic()
    for run in [s.send(s.run(f"waiting-{number}")) for number in range(3)]:
        await s.done(run, "unavailable")
    # They end after 4 to 6 s. Without the rule they take at least 13.
    expect("whether waiting claims ended well before their deadline", time.monotonic() - started < 12, True)


@scenarios.add("fails_fast", timing=True)
async def while_the_store_is_down_one_claim_probes_and_the_others_fail_unsent(s: Session) -> None:
    await connect(s, deadline_ms=USUAL_DEADLINE_MS, report_ms=DEADLINE_MS)
    owner = await s.entered(s.send(s.run("owner")))
    s.gateway.default = always(NO_LEADER)
    s.send(about(owner, "return", value=7))
    await find_the_store_down(s)
    s.gateway.take()
    await s.done(s.send(s.run("lone")), "unavailable", effect="none")
    expect("the tries of a probe", claims(s.gateway), ["lone"])

    is_back = asyncio.Event()

    async def answer_later(request: Request) -> Response:
        await is_back.wait()
        return await s.gateway.forward(request)

    s.gateway.routes["claim"] = answer_later
    probe = s.send(s.run("probe"))
    await until("the probe", lambda: claims(s.gateway))
    for run in [s.send(s.run(f"refused-{number}")) for number in range(20)]:
        await s.done(run, "unavailable", effect="none")
    expect("the claims beside the probe", claims(s.gateway), [])
    s.gateway.default = s.gateway.forward
    is_back.set()
    await s.end(await s.entered(probe), result="ran")
    await s.done(owner, "ran")

    # The outage is forgotten, so an election is ridden out.
    s.gateway.default = s.gateway.routes["claim"] = always(NO_LEADER)
    runs = [s.send(s.run(f"election-{number}")) for number in range(5)]
    await asyncio.sleep(1)
    s.gateway.default = s.gateway.routes["claim"] = s.gateway.forward
    for run in runs:
        await s.end(await s.entered(run), result="ran")


@scenarios.add("fails_fast", timing=True, slow=True)
async def a_probe_finds_the_one_node_that_is_back_and_an_old_outage_is_forgotten(s: Session) -> None:
    async with Gateway(0) as second, Gateway(0) as third:
        await s.connect(
            {"SEMEL_ENDPOINT": f"{s.gateway.url},{second.url},{third.url}"},
            deadline_ms=USUAL_DEADLINE_MS,
            share_requests=False,
        )
        s.gateway.default = second.default = third.default = always(NO_LEADER)
        await find_the_store_down(s)
        for gateway in (s.gateway, second, third):
            gateway.take()
        await s.done(s.send(s.run("lone")), "unavailable", effect="none")
        expect("the tries of a probe", [claims(one) for one in (s.gateway, second, third)], [["lone"]] * 3)
        s.gateway.default = s.gateway.forward
        await s.perform_run("first", result="ran")

        s.gateway.default = always(NO_LEADER)
        await find_the_store_down(s)
        await asyncio.sleep(10.5)
        s.gateway.routes["claim"] = in_turn(always(NO_LEADER), s.gateway.forward)
        s.gateway.default = s.gateway.forward
        await s.perform_run("later", result="ran")


def cluster(name: str, lineage: str, is_up: bool = True) -> Handler:
    """A node of that cluster. If it is up, it answers every claim with a conflict."""
    response = (
        Response(200, b'{"index":"1","answer":"conflict"}') if is_up else refusal(503, "unavailable", retryable=True)
    )
    response.headers = {"semel-cluster-id": name, "semel-lineage": lineage}
    return always(response)


async def ask(s: Session, is_believed: bool, *nodes: Handler) -> None:
    """Makes a claim that the nodes answer in turn. The client must try them all, and believe or reject the last."""
    s.gateway.routes["claim"] = in_turn(*nodes)
    result = await s.done(s.send(s.run("k")))
    found = (result["result"] if is_believed else result.get("code"), len(s.gateway.take()))
    expect("the result and the tries", found, ("conflict" if is_believed else "cluster_changed", len(nodes)))


@scenarios.add()
async def a_client_pins_a_cluster_only_from_a_success(s: Session) -> None:
    await connect(s)
    await ask(s, True, cluster("stray", "shop/1", is_up=False), cluster("old", "shop/9"))
    await ask(s, False, cluster("new", "shop/10"))
    await ask(s, True, cluster("old", "shop/9"))


@scenarios.add()
async def a_client_follows_a_restore_and_never_goes_back(s: Session) -> None:
    epoch = 2**63  # Too large for a float or a signed integer.
    old, new = cluster("old", f"shop/{epoch}"), cluster("new", f"shop/{epoch + 1}")
    await s.connect({"SEMEL_FOLLOW_RESTORES": " True"})
    await ask(s, True, old)
    await ask(s, True, cluster("new", f"shop/{epoch + 1}", is_up=False), old)
    await ask(s, True, new)
    await ask(s, True, cluster("older", "shop/1"), old, cluster("old", f"shop/{epoch + 2}"), new)
    for name, lineage in {
        "other": f"bank/{epoch + 2}",
        "twin": f"shop/{epoch + 1}",
        "odd": "shop/x",
        "bare": "",
    }.items():
        await ask(s, False, cluster(name, lineage))
    await ask(s, True, new)


@scenarios.add()
async def every_request_names_the_clusters_that_may_answer(s: Session) -> None:
    await s.connect({"SEMEL_FOLLOW_RESTORES": "true"}, hold=True)
    s.gateway.default = echo
    for name, epoch, header in [("old", 1, "old; follow=shop/1"), ("new", 2, "new; follow=shop/2; except=old")]:
        s.gateway.headers = {"semel-cluster-id": name, "semel-lineage": f"shop/{epoch}"}
        await s.done(s.send(s.attempt("pin", "claim", request=1)), "answered")
        s.gateway.take()
        await s.done(s.send(s.attempt("alone")), "answered")
        await s.together(*map(s.attempt, "ab"))
        sent = {request.verb: request.headers.get("semel-expect-cluster") for request in s.gateway.take()}
        expect("the headers", sent, {"get": header, "calls": header})


@scenarios.add()
async def a_claim_for_another_cluster_leaves_no_record(s: Session) -> None:
    other = await asyncio.to_thread(kit.start_dev, s.box, name=s.operation)
    for follows in ("false", "true"):
        await s.connect({"SEMEL_FOLLOW_RESTORES": follows})
        s.gateway.default = Gateway(other.ports["client"]).forward
        await s.perform_run(f"pin-{follows}", result="ran")
        s.gateway.default = s.gateway.forward
        await s.done(s.send(s.run("k")), code="cluster_changed")
        expect("the record", await s.states("k"), ["absent"])
    other.kill()


@scenarios.add()
async def an_outcome_is_recorded_after_a_restore_that_lost_its_claim(s: Session) -> None:
    node = await asyncio.to_thread(kit.start_dev, s.box, name=s.operation)
    async with Gateway(node.ports["client"]) as gateway:
        await s.connect({"SEMEL_ENDPOINT": gateway.url, "SEMEL_FOLLOW_RESTORES": "true"})
        kept = await s.entered(s.send(s.run("kept")))
        await asyncio.to_thread(s.box.run, "backup", f"--out={node.name}.backup", *node.admin_flags())
        lost = await s.entered(s.send(s.run("lost", formerly=["older"])))
        node.kill()
        await asyncio.to_thread(s.box.run, "restore", f"{node.name}.backup", f"--data-dir={node.name}-restored")
        node.name += "-restored"
        await asyncio.to_thread(node.launch().wait_ready)
        for run in (kept, lost):
            await s.end(run, result="ran")
        await asyncio.to_thread(s.box.run, "cluster", "end-quarantine", *node.admin_flags())
        for key in ("kept", "lost"):
            await s.done(s.send(s.run(key)), "replayed", value=7)
        await s.close()
    node.kill()
