"""Scenarios for "Shared requests" in the README."""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from itertools import count
from pathlib import Path
from typing import Any

from .cluster import Json
from .gateway import Handler, Request, Response, always, echo, in_turn, refusal, stay_silent
from .session import Scenarios, Session, about, command, until
from .steps import expect
from .waiting import WAIT_S, Failure, bounded, eventually

VECTORS = json.loads((Path(__file__).parents[1] / "calls.json").read_bytes())
TRACE = f"00-{'a' * 32}-{'b' * 16}-01"
PAUSE_S = 60

scenarios = Scenarios("sharing")


async def connect(s: Session, store: Handler = echo, env: Json | None = None, **options: Any) -> None:
    """Creates a client that holds calls only in `together`, and knows that the gateway takes shared requests."""
    s.gateway.default, s.gateway.routes = store, {}
    await s.connect(env, hold=True, **options)
    await succeed(s)


async def succeed(s: Session) -> None:
    await s.done(s.send(s.attempt("known", "claim", request=1)), "answered")
    s.gateway.take()


def sizes(s: Session) -> list[int]:
    """The number of calls in each request since the last look."""
    requests = s.gateway.take()
    expect(
        "shared requests of one call", [one.body for one in requests if one.verb == "calls" and not one.keys[1:]], []
    )
    return sorted((len(request.keys) for request in requests), reverse=True)


async def gets(s: Session, number: int = 2) -> list[int]:
    """Makes concurrent calls, each of which must get its own answer. Returns the sizes of their requests."""
    keys = [str(key) for key in range(number)]
    results = await s.together(*map(s.attempt, keys))
    expect("the answers", [result.get("answer", result).get("key") for result in results], keys)
    return sizes(s)


def brief(result: Json) -> object:
    return result.get("answer") or (result["result"], result.get("code"), result.get("effect"))


def effects(results: list[Json]) -> list[object]:
    return [result.get("effect", result["result"]) for result in results]


async def connect_with_a_spare(s: Session) -> None:
    """The second endpoint is the same gateway under another name."""
    await connect(s, env={"SEMEL_ENDPOINT": f"{s.gateway.url},{s.gateway.url.replace('127.0.0.1', 'localhost')}"})


async def expect_no_failover(s: Session) -> None:
    await s.done(s.send(s.attempt("later")), "answered")
    expect("the endpoint", f"http://{s.gateway.take()[-1].headers['host']}", s.gateway.url)


def delay_shared(s: Session) -> asyncio.Event:
    """The next shared request is answered when the event is set."""
    go_on = asyncio.Event()

    async def delayed(request: Request) -> Response | None:
        await go_on.wait()
        return await s.gateway.default(request)

    s.gateway.routes["calls"] = in_turn(delayed, s.gateway.default)
    return go_on


@scenarios.add()
async def each_call_has_its_own_trace_answer_and_error(s: Session) -> None:
    await connect(s, s.gateway.forward)
    new, known, missing, bad = await s.together(
        s.attempt("new", "claim", trace=TRACE, request="é\r\n\u2028"),
        s.attempt("known", trace=f"{TRACE}\n"),
        s.attempt("missing"),
        s.attempt("two\r\nlines"),
    )
    expect("the answers", (new["answer"]["answer"], known["answer"]["state"]), ("new", "in_progress"))
    expect("the errors", (missing["code"], bad["code"]), ("not_found", "invalid_argument"))
    expect("the requests", [request.verb for request in s.gateway.requests], ["calls"])
    [request] = s.gateway.take()
    starts = [line.decode().split()[:2] for line in request.body.splitlines()]
    expect("the lines", starts, [["claim", TRACE], *[["get", "-"]] * 3])
    names = ("content-type", "authorization", "traceparent", "tracestate")
    expected = ["application/vnd.semel.calls", "Bearer first", None, None]
    expect("the headers", [request.headers.get(name) for name in names], expected)

    await s.together(s.attempt("known", trace=TRACE))
    [alone] = s.gateway.take()
    expect("a group of one", (alone.verb, alone.headers.get("traceparent")), ("get", TRACE))
    expect("Semel-No-Forward", request.headers.get("semel-no-forward"), alone.headers.get("semel-no-forward"))


@scenarios.add()
async def a_lone_call_is_not_held(s: Session) -> None:
    await connect(s, s.gateway.forward)
    await s.perform_run("k", result="ran")
    expect("the requests", [request.verb for request in s.gateway.take()], ["claim", "begin", "complete"])


@scenarios.add()
async def the_latest_success_sets_the_limit_up_to_64(s: Session) -> None:
    await connect(s)
    limits = {"3": [3, 3, 1], "1000": [64, 2]} | dict.fromkeys(["", "1", "-2", "many", "²"], [1, 1])
    for s.gateway.headers["semel-calls"], expected in limits.items():
        await succeed(s)
        expect(f"after {s.gateway.headers}", await gets(s, sum(expected)), expected)


@scenarios.add()
async def requests_are_limited_in_bytes_and_some_calls_go_alone(s: Session) -> None:
    await connect(s)
    await s.together(*(s.attempt(key, padding="é" * 7800) for key in "abcdef"))
    expect("bodies of 15 KiB", sizes(s), [4, 2])
    await s.together(s.attempt("a"), s.attempt("b"), s.attempt("c", padding="é" * 8200), s.attempt("d", "resolve"))
    expect("a body above 16 KiB, and another method", sizes(s), [2, 1, 1])


@scenarios.add()
async def calls_with_different_tokens_stay_apart(s: Session) -> None:
    await connect(s)
    renew = command("token", path=str(s.token_file), text="second")
    await s.together(*map(s.attempt, "ab"), renew, *map(s.attempt, "cd"))
    sent = sorted((request.keys, request.headers["authorization"]) for request in s.gateway.take())
    expect("the requests", sent, [(["a", "b"], "Bearer first"), (["c", "d"], "Bearer second")])


@scenarios.add()
async def calls_are_sent_again_only_if_their_refused_token_was_replaced(s: Session) -> None:
    async def refuse_the_first(request: Request) -> Response | None:
        if request.headers["authorization"] != "Bearer first":
            return await s.gateway.forward(request)
        s.token_file.write_text("second")
        return refusal(401, "unauthenticated")

    await connect(s, s.gateway.forward)
    s.gateway.default = refuse_the_first
    known = await s.together(s.run("known"), s.run("known"))
    expect("with a new token", [result["result"] for result in known], ["in_progress"] * 2)
    expect("the first request", sizes(s)[0], 2)
    s.gateway.default = always(refusal(401, "unauthenticated"))
    refused = await s.together(s.run("a"), s.run("b"))
    expect("with the same token", ([result["code"] for result in refused], sizes(s)), (["unauthenticated"] * 2, [2]))


@scenarios.add()
async def responses_are_read_as_the_vectors_say(s: Session) -> None:
    for vector in VECTORS:
        await connect(s)
        kind, keys = vector["result"], [str(key) for key in range(vector["calls"])]
        s.gateway.routes["calls"] = always(Response(vector["status"], vector["body"].encode(), {"semel-calls": "64"}))
        results = await s.together(*map(s.attempt, keys))
        lines = vector.get("lines") or [[vector["status"], vector["body"]] if kind == "all" else kind] * len(keys)
        for key, result, line in zip(keys, results, lines, strict=True):
            if line == "unknown":
                expect(vector["name"], effects([result]), ["unknown"])
            elif line == "alone":
                expect(vector["name"], brief(result), {"index": "1", "key": key})
            else:  # The call must end as it does with this response on its own route.
                s.gateway.routes["get"] = always(Response(line[0], line[1].encode()))
                expect(vector["name"], brief(result), brief(await s.done(s.send(s.attempt(key)))))
                if line[0] == 200:
                    expect(vector["name"], brief(result), json.loads(line[1]))
                s.gateway.routes.pop("get")
        s.gateway.routes.clear()
        await succeed(s)  # A success does not end a pause.
        expect(f"after {vector['name']}", await gets(s), [1, 1] if kind in ("unknown", "alone") else [2])


@scenarios.add(slow=True, timing=True)
async def a_pause_ends_after_a_minute(s: Session) -> None:
    async def shares() -> None:
        await asyncio.sleep(1)
        expect("after the pause", await gets(s), [2])

    await connect(s)
    s.gateway.routes["calls"] = in_turn(always(Response(404)), echo)
    expect("without the route", await gets(s), [2, 1, 1])
    await asyncio.sleep(PAUSE_S - 10)
    expect("during the pause", await gets(s), [1, 1])
    await eventually(shares)


@scenarios.add()
async def a_failed_request_fails_each_call_with_its_own_error(s: Session) -> None:
    both = b'200 {"index":"1"}\n' * 2
    foreign = Response(200, both, {"semel-cluster-id": "another", "semel-calls": "64"})
    for response in (None, Response(200, both, cut=True), Response(502), foreign):
        await connect(s)
        s.gateway.routes["calls"] = in_turn(always(response), echo)
        for call in s.start_together(*map(s.attempt, "ab")):
            result = await s.done(call, "failed", effect="unknown")
            expect(f"whether {result} blames the cluster", result["code"] == "cluster_changed", response is foreign)
        expect(f"the requests around {response}", await gets(s), [2, 2])


@scenarios.add()
async def it_pauses_when_only_shared_requests_keep_failing(s: Session) -> None:
    drop, reject, refuse = always(None), always(Response(503)), always(refusal(503, "unavailable"))
    await connect(s)
    # Failures with no success between them are an outage, and count once. A node's answer starts the count again.
    rounds: list[list[Handler]] = [[drop] * 4, [drop, echo], [drop], [drop, refuse], [drop], [reject], [drop]]
    for number, handlers in enumerate(rounds):
        await succeed(s)
        for s.gateway.routes["calls"] in handlers:
            await s.together(*map(s.attempt, "ab"))
            expect(f"round {number}", sizes(s), [2])
    expect("after three failures", await gets(s), [1, 1])


@scenarios.add()
async def a_call_that_times_out_while_held_is_never_sent(s: Session) -> None:
    await connect_with_a_spare(s)
    late = s.attempt("late", timeout_ms=20)
    results = await s.together(late, about(late, "expire", timeout_ms=20), *map(s.attempt, "ab"))
    expect("the results", effects(results), ["none", "answered", "answered"])
    expect("the requests", [request.keys for request in s.gateway.take()], [["a", "b"]])
    await expect_no_failover(s)


@scenarios.add("cancel")
async def a_call_that_is_cancelled_while_held_is_never_sent(s: Session) -> None:
    await connect(s)
    gone = s.attempt("gone")
    results = await s.together(gone, about(gone, "cancel"), *map(s.attempt, "ab"))
    expect("the results", [result["result"] for result in results], ["cancelled", "answered", "answered"])
    expect("the effect, where a cancellation has one", results[0].get("effect", "none"), "none")
    expect("the requests", [request.keys for request in s.gateway.take()], [["a", "b"]])


@scenarios.add("cancel", "knows_unsent")
async def a_claim_that_is_cancelled_while_held_is_not_withdrawn(s: Session) -> None:
    await connect(s, s.gateway.forward, drain_ms=30_000)
    gone = s.run("gone")
    [result] = await s.together(gone, about(gone, "cancel"))
    expect("the result", (result["result"], result.get("effect", "none")), ("cancelled", "none"))
    expect("reports and requests", (await s.close(), sizes(s)), ([], []))


@scenarios.add("cancel")
async def a_claim_that_is_cancelled_after_it_was_sent_is_withdrawn(s: Session) -> None:
    await connect(s, s.gateway.forward)
    go_on = delay_shared(s)
    gone, other = s.start_together(s.run("gone"), s.attempt("known"))
    await until("the shared request", lambda: s.gateway.requests)
    await s.done(s.send(about(gone, "cancel")), "cancelled")
    expect("the withdrawal", await s.reports(2), ["queued", "recorded"])
    go_on.set()
    await s.done(other, "answered")


@scenarios.add(timing=True)
async def a_slow_request_holds_up_neither_later_calls_nor_a_deadline(s: Session) -> None:
    await connect(s)
    go_on = delay_shared(s)
    hasty, patient = s.start_together(s.attempt("hasty", timeout_ms=500 * s.slowdown), s.attempt("patient"))
    await s.done(hasty, "failed", effect="unknown")
    expect("the requests", await gets(s), [2, 2])
    go_on.set()
    await s.done(patient, "answered")


@scenarios.add("cancel")
async def a_request_is_aborted_when_nobody_waits_for_it(s: Session) -> None:
    aborted = asyncio.Event()

    async def silent(request: Request) -> None:
        await stay_silent(request)
        aborted.set()

    await connect_with_a_spare(s)
    s.gateway.routes["calls"] = silent
    calls = s.start_together(*map(s.attempt, "ab"))
    await until("the shared request", lambda: s.gateway.requests)
    for call in calls:
        expect("aborted while a call waits", aborted.is_set(), False)
        result = await s.done(s.send(about(call, "cancel")), "cancelled")
        expect("the effect, where a cancellation has one", result.get("effect", "unknown"), "unknown")
        await expect_no_failover(s)
    await bounded("the abort", aborted.wait())
    await expect_no_failover(s)


@scenarios.add()
async def a_waiting_claim_and_a_large_outcome_go_alone(s: Session) -> None:
    large, wait_ms, delay_ms = "é" * 10_000, 9000, 50
    await connect(s, s.gateway.forward)
    await s.end(await s.entered(s.send(s.run("large"))), result="ran", value=large)
    owner = await s.entered(s.send(s.run("running")))
    s.gateway.take()
    go_on = delay_shared(s)
    twin, replay, other = s.start_together(s.run("running", wait_ms=wait_ms), s.run("large"), s.attempt("known"))
    await until("the shared request", lambda: s.gateway.requests)
    await asyncio.sleep(delay_ms / 1000)
    go_on.set()
    await s.done(other, "answered")
    await s.done(replay, "replayed", value=large)
    await until("the waiting claim", lambda: len(s.gateway.requests) > 2)
    shared, *alone = s.gateway.take()
    waits = {request.keys[0]: request.calls[0].get("wait_ms", 0) for request in alone}
    expect("the requests", (shared.keys, sorted(waits)), (["running", "large", "known"], ["large", "running"]))
    # A client may also start to wait only after an `in_progress`.
    left_ms = wait_ms - delay_ms if shared.calls[0].get("wait_ms") else wait_ms
    expect(f"whether {waits} has the wait that is left", 0 < waits["running"] <= left_ms, True)
    await s.end(owner, result="ran")
    await s.done(twin, "replayed", value=7)


@scenarios.add()
async def the_option_overrides_the_environment(s: Session) -> None:
    for variable, option, expected in [(" Off ", None, [1, 1]), ("yes", False, [1, 1]), ("0", True, [2])]:
        await connect(s, env={"SEMEL_SHARE_REQUESTS": variable}, share_requests=option)
        expect(f"with {variable!r} and {option}", await gets(s), expected)
    for name in ("SEMEL_SHARE_REQUESTS", "SEMEL_FOLLOW_RESTORES"):
        error = await s.connect({name: "maybe"}, "error")
        expect(f"whether {error} names the variable", name in error["detail"], True)


@scenarios.add()
async def many_callers_run_each_key_once_despite_lost_answers(s: Session) -> None:
    """With the client's own timing, so it takes as many rounds as the client needs to share two requests."""
    shared = 0

    async def lose_some(request: Request) -> Response | None:
        nonlocal shared
        number = shared = shared + 1
        response = await s.gateway.forward(request)
        return None if number % 4 == 1 else response

    async def call(key: str) -> str:
        run = s.send(s.run(key, wait_ms=30_000))
        event = await s.driver.event(run["id"])
        if event["event"] == "handler":
            await s.end(run, result="ran", value=key)
        else:
            expect("the twin's result", (event["result"], event.get("value")), ("replayed", key))
        return f"{key} {event['event']}"

    await s.connect()
    s.gateway.routes["calls"] = lose_some
    give_up = asyncio.get_running_loop().time() + WAIT_S
    for round in count():
        keys = [f"{round}-{key}" for key in range(16)]
        events = Counter(await asyncio.gather(*map(call, keys * 2)))
        expect("handlers and replays", events, {f"{key} {event}": 1 for key in keys for event in ("handler", "done")})
        if shared >= 2:
            return
        if asyncio.get_running_loop().time() > give_up:
            raise Failure("the client does not share requests")
