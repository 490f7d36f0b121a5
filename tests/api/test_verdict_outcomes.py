"""A verdict's outcome is final, so one that its reader could not use is refused."""

import base64
import json
import random
from collections import Counter
from typing import Any

import pytest
from durable import Api, Call
from kit import Sandbox, request, start_dev, start_mock, start_proxy, until

STATUSES = [200, 201, 202, 204, 303, 304, 402, 422, 500, 599] * 2 + [-1, 0, 20, 100, 101, 199, 600, 999, 2011, 65737]
TYPES = [None, "application/json", "Application/JSON; charset=utf-8", "application/problem+json", "text/plain"]
BODIES = ["", '{"order":7}', '"ü"\n', "null", "{'order': 7}", '{"order":', "ok", "{}\n{}", "\ufeff{}"]
HEADERS: list[dict[str, str]] = [{}] * 4 + [
    {"Location": "/orders/7"},
    {"location": "https://shop.test/ü"},
    {"content-length": "1"},
    {"transfer-encoding": "chunked"},
    {"semel-bytes-etag": "not base64"},
    {"semel-bytes-etag": "Cg=="},
    {"semel-bytes-": "QQ=="},
    {"semel-trailer-": "1"},
]


@pytest.fixture
def api(box: Sandbox) -> Api:
    node = start_dev(box)
    box.env["SEMEL_ENDPOINT"] = node.url
    return Api(node)


class Route:
    """A proxy before a service that hangs up, so that each request is held."""

    def __init__(self, api: Api, box: Sandbox) -> None:
        address, self.effects = start_mock(box, lambda _: None)
        self.api, self.url = api, start_proxy(box, api.node.url, f"http://{address}")

    def send(self, key: str) -> Any:
        return request(f"{self.url}/orders", {}, headers={"idempotency-key": key})

    def hold(self, key: str) -> Any:
        assert self.send(key).status >= 500
        [held] = until(lambda: self.api("list", state="indeterminate")["records"], "the held request")
        return {"record": held["record"], "version": held["version"]}


@pytest.mark.parametrize("by_resolver", [False, True])
def test_every_accepted_verdict_is_replayed(api: Api, box: Sandbox, by_resolver: bool) -> None:
    route, chance, seen = Route(api, box), random.Random(by_resolver), Counter[str]()
    for number in range(40):
        key = f"order-{number}"
        verdict = route.hold(key) | {"verdict": "completed", "evidence": "e", "services": ["*"] * by_resolver}
        while True:
            status, kind, body, headers = map(chance.choice, [STATUSES, TYPES, BODIES, HEADERS])
            outcome = {"status": status, "content_type": kind, "body_text": body, "headers": headers}
            answer = api("resolve", **verdict, outcome=outcome)
            seen[answer.get("code") or answer["state"]] += 1
            if "code" not in answer:
                break
            assert answer["code"] == "invalid_argument", answer
        replay = route.send(key)
        assert (replay.status, replay.headers["idempotent-replayed"]) == (status, "true"), outcome
        assert replay.headers["content-type"] == kind, outcome
        assert "Location" not in headers or replay.headers["location"] == "/orders/7"
        if not by_resolver:
            assert replay.text == body, outcome
            if body and "json" in (kind or "").lower():
                replay.json()
    assert len(route.effects) == seen["completed"] and seen["invalid_argument"] > 10


def test_the_command_line_says_what_to_correct(api: Api, box: Sandbox) -> None:
    route = Route(api, box)
    name = route.hold("order-7")["record"]
    resolve = ["resolve", name["operation"], name["key"], "--evidence=the database", "--content-type=application/json"]
    right, broken = box.file("right", '{"order":7}'), box.file("broken", '{"order":7')
    for status in (20, 2011):
        assert "HTTP status" in box.run(*resolve, f"--completed={right}", f"--status={status}", status=1).stderr
    assert "not JSON" in box.run(*resolve, f"--completed={broken}", status=1).stderr
    unfilled = ["resolve", name["operation"], name["key"], f"--completed={right}", "--status=201"]
    assert "content type" in box.run(*unfilled, "--content-type=TYPE", "--evidence=listed", status=1).stderr
    assert "replace TEXT" in box.run(*unfilled, "--evidence=TEXT", status=2).stderr
    box.run(*resolve, f"--completed={right}", "--status=201", "--header=Location=/orders/7")
    replay = route.send("order-7")
    assert (replay.status, replay.json(), replay.headers["location"]) == (201, {"order": 7}, "/orders/7")


@pytest.mark.parametrize("step", ["ship", ""])
def test_the_result_of_a_step_or_a_call_is_json_whatever_its_content_type(api: Api, step: str) -> None:
    call = Call(api)
    call.run("charge")
    if step:
        call.fail_step(step, may_have_acted=True)
    call.fail()
    record = call.read(step)

    def give(text: str) -> Any:
        outcome = {"status": 200, "content_type": "text/plain", "body_text": text}
        named = {"record": record["record"], "version": record["version"]}
        return api("resolve", **named, verdict="completed", outcome=outcome, evidence="e")

    assert "must be JSON" in give("parcel-9")["detail"]
    assert give('"parcel-9"')["state"] == "completed"
    assert json.loads(base64.b64decode(call.read(step)["outcome"]["body"])) == "parcel-9"


def test_another_protocol_keeps_its_own_statuses(api: Api) -> None:
    record = {"operation": "payout", "key": "order-7"}
    fence = api("claim", record=record, request={}, labels={"method": "card"})["fence"]
    version = api("suspend", record=record, fence=fence)["version"]
    verdict = {"verdict": "completed", "outcome": {"status": 0, "body_text": "{"}, "evidence": "e"}
    assert api("resolve", record=record, version=version, **verdict)["state"] == "completed"
