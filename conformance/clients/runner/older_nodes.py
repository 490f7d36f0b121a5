"""Scenarios for "An older node" in the README."""

from __future__ import annotations

import asyncio
import json

import kit
from kit.releases import release_binary

from . import imports, sharing
from .cluster import Json
from .gateway import Gateway, Handler, Request, Response, always, refusal
from .session import Scenarios, Session
from .steps import expect

scenarios = Scenarios("older nodes", needs=())

ADVICE = "this node is older than the SDK; upgrade the nodes before the SDKs"


def rejection(path: str = "") -> Response:
    """As a node of 0.6.0 words it."""
    return refusal(400, "invalid_argument", detail=f"{path}needs_level: unknown field; remove it")


def has_level(claim: Json) -> bool:
    return next(iter(claim.items())) == ("needs_level", 8)


def older_node(gateway: Gateway) -> Handler:
    """A request with a claim that lacks the member reaches the real node, which grants it."""

    async def handle(request: Request) -> Response:
        if request.verb == "claim" and has_level(request.calls[0]):
            return rejection()
        if request.verb == "calls" and all(map(has_level, request.calls)):
            return Response(200, b"400 %b\n" % rejection().body * len(request.calls))
        items = request.calls[0]["items"] if request.verb == "batch" else []
        if items and all("claim" in item and has_level(item["claim"]) for item in items):
            refused = [{"refused": json.loads(rejection(f"items[{at}].claim.").body)} for at in range(len(items))]
            return Response(200, json.dumps({"items": refused, "index": "1"}).encode())
        return await gateway.forward(request)

    return handle


def expect_refusal(s: Session, event: Json) -> None:
    expect(f"whether {event} has the advice", ADVICE in event["detail"], True)
    if s.has_gateway:
        expect("the code and the effect", (event.get("code"), event.get("effect")), ("unavailable", "none"))


@scenarios.add(slow=True)
async def a_node_of_release_0_6_0_grants_nothing(s: Session) -> None:
    binary = await asyncio.to_thread(release_binary, "0.6.0")
    node = await asyncio.to_thread(kit.start_dev, s.box, name=s.operation, binary=binary)
    await s.connect({"SEMEL_ENDPOINT": node.url})
    expect_refusal(s, await s.done(s.send(s.run("k")), "unavailable"))
    if "imports" in s.driver.capabilities:
        expect_refusal(s, await s.done(imports.start(s), "unavailable"))
    expect("the records", (await asyncio.to_thread(node.api, "list", {}))["records"], [])
    await s.close()
    node.kill()


@scenarios.add("connect")
async def a_call_fails_with_advice_and_runs_after_the_upgrade(s: Session) -> None:
    await s.connect()
    s.gateway.default = older_node(s.gateway)
    for options in ({}, {"staged": False}):
        expect_refusal(s, await s.done(s.send(s.run("k", **options)), "unavailable"))
    expect("the calls", [request.verb for request in s.gateway.take()], ["claim"] * 2)
    s.gateway.default = s.gateway.forward
    await s.perform_run("k", result="ran")


@scenarios.add("connect")
async def a_claim_moves_to_an_upgraded_node(s: Session) -> None:
    async with Gateway(s.node.ports["client"]) as spare:
        await s.connect({"SEMEL_ENDPOINT": f"{s.gateway.url},{spare.url}"})

        def upgrade_only(older: Gateway, upgraded: Gateway) -> None:
            older.routes["claim"], upgraded.routes["claim"] = older_node(s.gateway), upgraded.forward

        for key, nodes in enumerate([(s.gateway, spare), (spare, s.gateway)]):
            upgrade_only(*nodes)
            await s.perform_run(str(key), result="ran")
        await s.close()


@scenarios.add("connect")
async def shared_claims_are_refused_too(s: Session) -> None:
    await sharing.connect(s, s.gateway.forward)
    s.gateway.default = older_node(s.gateway)
    for event in await s.together(*(s.attempt(key, "claim", request=1) for key in "ab")):
        expect_refusal(s, event)
    expect("the requests", sharing.sizes(s), [2])


@scenarios.add("connect")
async def only_a_refusal_of_the_member_itself_counts(s: Session) -> None:
    await s.connect()
    too_low = "needs_level is 8, but this node supports feature level 7"
    for detail, code in [(too_low, "unavailable"), ("labels.needs_level: a string is required", "invalid_argument")]:
        s.gateway.default = always(refusal(400, "invalid_argument", detail=detail))
        await s.done(s.send(s.attempt("k", "claim", request=1)), "failed", code=code, effect="none")


@scenarios.add("connect", "imports")
async def an_import_stops_and_calls_no_row_invalid(s: Session) -> None:
    await s.connect()
    s.gateway.default = older_node(s.gateway)
    expect_refusal(s, await s.done(imports.start(s), "unavailable"))
    expect("the calls", [request.verb for request in s.gateway.take()], ["batch"])
    expect("the rows", await s.states(*imports.KEYS), ["absent"] * imports.ROWS)
