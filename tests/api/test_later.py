"""Checks, waits, wakes, `start` and `result`, through the HTTP API."""

import hashlib
import json
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
import pytest
from durable import ARGUMENTS, PRINTS, Api, Call, outcome
from kit import WAIT_S, Node, Sandbox, form, leader_of, request, start_dev, token, until, write_tokens

HOUR_MS, LIMIT_MS = 3_600_000, 28 * 86_400_000
DATA = '{"redirect":"secret-url"}'
LATER = ["calls", "later"]
WAKE_TERMS_MAX = 512


@pytest.fixture
def api(box: Sandbox) -> Api:
    return Api(start_dev(box))


def wait(call: Call, step: str = "paid") -> Any:
    owner = {"record": call.name_of(step), "fence": call.start(step, method="retry")["fence"]}
    assert "state" in call.api("release", **owner, evidence="not yet", later_ms=HOUR_MS)
    return call.api("suspend", **call.owner, ending="wait", data=DATA)


def waiting(api: Api, operation: str = "checkout", **fields: Any) -> Call:
    call = Call(api, operation, supports=LATER, **fields)
    assert wait(call)["waiting"]["data"] == DATA
    return call


def due(api: Api, operation: str = "checkout") -> list[str]:
    return [one["record"]["key"] for one in api.due(operation, supports=LATER, limit=32)]


def test_a_waiting_call_says_what_it_waits_for_and_cannot_be_cancelled(api: Api) -> None:
    call = waiting(api)
    status = api("key-status", record=call.record)
    shown = status["record"]["waiting"]
    assert (status["activity"], shown["data"], [step["operation"] for step in shown["steps"]]) == (
        "waiting",
        DATA,
        ["paid"],
    )
    assert api("get", record=call.record)["waiting"] == shown | {"data": None}
    assert api("result", record=call.record)["waiting"] == shown
    assert api("cancel", record=call.record)["state"] == "indeterminate"
    assert due(api) == []


def test_a_wake_finds_exactly_the_calls_that_it_names_and_writes_once(api: Api) -> None:
    by_label, by_key = waiting(api, labels={"payment": "pi-1"}), waiting(api)
    waiting(api, labels={"payment": "PI_1"})
    waiting(api, labels={"refund": "pi-1"})
    before = api.entries()
    for _ in range(3):
        assert api("wake", labels={"payment": "pi-1"}) == {"woken": 1}
    assert api("wake", labels={"payment": "unknown"}) == {"woken": 0}
    assert api.entries() == before + 1
    assert api("wake", record=by_key.record) == {"woken": 1}
    assert sorted(due(api)) == sorted([by_label.key, by_key.key])
    assert api.due() == [], "a worker without support for waits gets none"


def test_a_wake_finds_calls_without_a_wake_term_among_thousands_of_requests_with_that_value(api: Api) -> None:
    """A label from before feature level 9 has no such term, and neither has one beyond a call's limit."""
    calls = [Call(api, supports=LATER) for _ in range(12)]
    for call in calls:
        replaced = [{"name": "page", "value": f"p{number}"} for number in range(WAKE_TERMS_MAX)]
        assert "state" in api("suspend", **call.owner, ending="hand_over", replaced_labels=replaced)
        call.attempt(labels={"payment": "1"})
        wait(call)
    for _ in range(42):
        claims = [{"record": {"operation": "pay", "key": str(uuid.uuid4())}, "request": {}} for _ in range(100)]
        api("batch", items=[{"claim": claim | {"labels": {"quantity": "1"}}} for claim in claims])
    assert api("wake", labels={"payment": "1"}) == {"woken": len(calls)}


def test_a_wake_during_the_attempt_counts_and_none_releases_a_stopped_call(api: Api) -> None:
    call = Call(api, supports=LATER)
    assert api("wake", record=call.record) == {"woken": 1}
    wait(call)
    assert due(api) == [call.key]
    api("stop", record=call.record, reason="fraud")
    assert api("wake", record=call.record) == {"woken": 0}
    assert (due(api), api("key-status", record=call.record)["activity"]) == ([], "held")
    assert api("result", record=call.record)["held"] == "stopped"


def test_a_wake_of_the_outer_call_reaches_the_one_inside(api: Api) -> None:
    outer, inner = Call(api, supports=LATER), waiting(api, "payment")
    link = outer.start("semel.call", method="retry", link={"call": inner.record})
    api("suspend", record=link["record"], fence=link["fence"], in_flight=True, ended=True, later_ms=1)
    shown = api("suspend", **outer.owner, ending="wait")["waiting"]
    assert shown["until"] == inner.read()["waiting"]["until"]
    assert api("wake", record=outer.record) == {"woken": 1}
    assert (due(api), due(api, "payment")) == ([], [inner.key])
    for verb in ["stop", "continue"]:
        api(verb, record=outer.record, reason="a look")
    assert due(api) == [outer.key], "only another attempt lets it wait again"


def test_a_person_can_decline_the_step_that_waits(api: Api) -> None:
    call = waiting(api)
    api("stop", record=call.record, reason="given up")
    step = call.read("paid")
    assert "declined" in step["actions"]
    refusal = {"status": 422, "headers": {"semel-declined": "1"}}
    verdict = {"verdict": "completed", "outcome": refusal, "evidence": "cancelled"}
    assert api("resolve", record=step["record"], version=step["version"], **verdict)["state"] == "completed"
    api("continue", record=call.record, reason="clean up")
    assert due(api) == [call.key]


def test_the_ids_of_steps_are_shown_but_hide_no_label(api: Api) -> None:
    call = Call(api, supports=LATER)
    api("claim", **call.step_claim("ship"), labels={"id": "7"})
    assert [step["labels"] for step in call.read()["steps"]] == [{"id": "7"}]
    order = waiting(api, labels={"order": "7"})
    found = api("find", text="7")["records"]
    assert found[0]["record"]["key"] == order.key and "ship" not in json.dumps(found)


def test_a_check_may_deny_an_effect_only_after_settles_after(api: Api) -> None:
    def reach(call: Call, settles_after_ms: int) -> Any:
        return api("claim", **call.step_claim("ship"), settles_after_ms=settles_after_ms)

    for settles_after_ms, code in [(HOUR_MS, "wrong_state"), (1, None)]:
        call = Call(api, supports=LATER)
        first, step = reach(call, settles_after_ms), call.name_of("ship")
        assert "check" not in first
        api("suspend", record=step, fence=first["fence"], in_flight=True, ended=True)
        call.fail(ending="hand_over")
        time.sleep(0.01)
        call.attempt()
        grant = reach(call, settles_after_ms)
        assert (int(grant["check"]["settles_in_ms"]) > 0, grant["check"]["may_send"]) == (bool(code), False)
        assert api("release", record=step, fence=grant["fence"], evidence="none", checked=True).get("code") == code
        if code:
            found = api("complete", record=step, fence=grant["fence"], outcome=outcome("parcel"), checked=True)
            assert found["state"] == "completed"
        else:
            assert reach(call, 1).keys() & {"fence", "check"} == {"fence"}
        assert "resolved" in json.dumps(api("history", record=step))


@pytest.mark.parametrize("route", ["__call__", "shared", "batched"])
def test_start_leaves_a_call_to_a_worker_and_result_waits_for_it(api: Api, route: str) -> None:
    record = {"operation": "checkout", "principal": "ann", "key": str(uuid.uuid4())}
    claim = {"record": record, "fingerprints": PRINTS, "steps": True, "durable": True, "supports": LATER}
    assert api("result", record=record)["code"] == "not_found"
    for _ in range(2):
        started = getattr(api, route)("claim", **claim, kept_request=ARGUMENTS, start=True)
        assert (started["answer"], started["feature_level"]) == ("in_progress", 8)
    assert due(api) == [record["key"]]
    assert api("result", record=record)["answer"] == "in_progress"
    with ThreadPoolExecutor() as pool:
        result = pool.submit(api, "result", record=record, wait_ms=20_000)
        grant = api("claim", **claim, resumes=True)
        api("complete", record=record, fence=grant["fence"], outcome=outcome("order"))
        assert result.result()["outcome"] == api("claim", **claim, kept_request=ARGUMENTS)["outcome"]
    renamed = record | {"operation": "buy"}
    assert api("result", record=renamed, formerly=["checkout"])["answer"] == "completed"
    for stranger in [None, "bob"]:
        assert api("result", record=record | {"principal": stranger})["code"] == "not_found"


def test_wake_and_result_answer_over_grpc(api: Api) -> None:
    def field(number: int, value: bytes) -> bytes:
        return bytes([number << 3 | 2, len(value)]) + value

    call = waiting(api)
    named = field(1, field(3, b"checkout") + field(4, call.key.encode()))
    with grpc.insecure_channel(api.node.url.removeprefix("http://"), [("grpc.enable_http_proxy", 0)]) as channel:
        assert DATA.encode() in channel.unary_unary("/semel.v1.Records/Result")(named, timeout=WAIT_S)
        assert channel.unary_unary("/semel.v1.Records/Wake")(named, timeout=WAIT_S) == b"\x08\x01"
    assert due(api) == [call.key]


def test_result_does_not_show_the_outcome_of_a_plain_key(api: Api) -> None:
    record = {"operation": "charge", "key": str(uuid.uuid4())}
    api("complete", record=record, fence=api("claim", record=record, request=1)["fence"], outcome=outcome("card"))
    assert api("result", record=record)["code"] == "not_found"


@pytest.mark.parametrize(("data", "detail"), [(json.dumps("x" * 16_384), "at most 16384"), ("{", "JSON")], ids=[1, 2])
def test_data_that_cannot_be_stored_holds_its_call(api: Api, data: str, detail: str) -> None:
    call = Call(api, supports=LATER)
    answer = api("suspend", **call.owner, ending="wait", data=data)
    assert (answer["held"], answer["activity"], answer["accepted"]) == ("code", "held", True)
    assert detail in call.read()["reason"]


def test_a_caller_is_told_what_an_open_call_is_doing(api: Api) -> None:
    def told() -> set[tuple[str, bool]]:
        answers = [api("result", record=call.record), api("claim", **call.claim | {"start": True})]
        assert api("key-status", record=call.record)["activity"] == answers[0]["activity"]
        return {(answer["activity"], answer.get("accepted", False)) for answer in answers}

    call = Call(api, supports=LATER)
    assert told() == {("running", False), ("running", True)}, "a start is a promise"
    answer = wait(call)
    assert answer["activity"] == "waiting" and HOUR_MS - WAIT_S * 1000 < answer["retry_after_ms"] <= HOUR_MS
    assert api("result", record=call.record)["activity"] == "waiting"
    call.attempt()
    answer = api("suspend", **call.owner, ending="hand_over")
    assert (answer["activity"], answer["accepted"], answer["retry_after_ms"]) == ("queued", True, 1000)
    assert told() == {("queued", True)}
    api("stop", record=call.record, reason="fraud")
    assert told() == {("held", True)}


def test_a_grant_lists_every_step_that_was_begun(api: Api) -> None:
    call = Call(api, supports=LATER)
    assert "begun_steps" not in call.grant
    call.run("read", method="retry")
    call.run("charge")
    call.fail_step("mail", False, optional=True)
    call.fail_step("ship", False)
    call.fail()
    call.attempt()
    assert sorted(step["operation"] for step in call.grant["begun_steps"]) == ["charge", "mail", "read", "ship"]
    assert "may_lack_steps" not in call.grant


def test_a_step_that_needs_a_person_shows_why_and_can_be_tried_again(box: Sandbox, api: Api) -> None:
    call = Call(api, supports=LATER)
    step = {"record": call.name_of("paid"), "fence": call.start("paid", method="retry")["fence"]}
    api("suspend", **step, needs_person=True, reason="paid 5 of 9")
    call.fail()
    assert (call.read()["held"], due(api)) == ("step", []) and "continue" in call.read()["actions"]
    assert call.read("paid")["actions"] == ["completed", "no_effect", "declined"]
    shown = box.run("get", "checkout", call.key, "--endpoint", api.node.url)
    assert "needed for the step `paid`: paid 5 of 9" in shown.stdout and "--no-effect" not in shown.stderr
    api("continue", record=call.record, reason="the rest has arrived")
    until(lambda: due(api) == [call.key], "the call to be due")


def test_bad_input_is_named_and_changes_nothing(api: Api) -> None:
    call = Call(api, supports=LATER)
    step = {"record": call.name_of("paid"), "fence": call.start("paid", method="retry")["fence"]}
    before = api.entries()
    for verb, body, detail in [
        ("suspend", step | {"later_ms": LIMIT_MS + 1}, "28 days"),
        ("suspend", step | {"later_ms": 1, "retry_after_ms": 1}, "not both"),
        ("release", step | {"later_ms": 1, "checked": True}, "combined with checked"),
        ("suspend", step | {"needs_person": True}, "needs a reason"),
        ("suspend", step | {"needs_person": True, "reason": "why", "later_ms": 1}, "combined with needs_person"),
        ("suspend", call.owner | {"replaced_labels": [{"name": "a", "value": "1"}] * 513}, "at most 512"),
        ("suspend", call.owner | {"replaced_labels": [{"name": "a", "value": "1" * 257}]}, "label's value"),
        ("suspend", call.owner | {"data": "1"}, "needs the ending wait"),
        ("claim", call.step_claim("ship") | {"settles_after_ms": 0}, "more than 0"),
        ("claim", call.step_claim("look", method="retry") | {"settles_after_ms": 1}, "hold or resend"),
        ("claim", call.claim | {"start": True, "resumes": True}, "start needs"),
        ("wake", {}, "exactly one label"),
        ("wake", {"labels": {"a": "1", "b": "2"}}, "exactly one label"),
        ("wake", {"labels": {"path": "/pay"}}, "not indexed"),
    ]:
        assert detail in api(verb, **body)["detail"], body
    assert api.entries() == before


def test_waits_with_a_narrow_token_on_an_encrypted_follower(box: Sandbox) -> None:
    box.run("keys", "generate", "--out=seal.keys")
    write_tokens(box, "acme")
    nodes = form([Node(box, number, 'seal.key_file = "seal.keys"').start() for number in [1, 2, 3]])
    leader = leader_of(nodes)
    node = next(node for node in nodes if node is not leader)

    def issue(operation: str) -> Api:
        grant = {"tenant": "acme", "permissions": ["claim"], "operations": [operation]}
        return Api(node, node.api("token/create", grant, "admin")["token"])

    def keys(verb: str, **body: Any) -> Any:
        return request(f"{leader.admin}/v1/admin/keys/{verb}", body, token("admin")).json()

    call = waiting(Api(node, token("acme")), labels={"payment": "pi-1"})
    assert keys("rotate", data=True, tenant="acme")["data_keys"] == 1
    until(lambda: not keys("status")["reseal"], "the old data key to be dropped")
    own, other = issue("checkout"), issue("refund")
    assert own("result", record=call.record)["waiting"]["data"] == DATA
    assert own("key-status", record=call.record)["record"]["waiting"]["data"] is None
    assert [other(verb, record=call.record)["code"] for verb in ["result", "wake"]] == ["forbidden"] * 2
    assert [api("wake", labels={"payment": "pi-1"})["woken"] for api in [other, own]] == [0, 1]
    assert not any(b"secret-url" in file.read_bytes() for file in box.dir.rglob("*") if file.is_file())


def test_result_shows_a_claim_token_only_what_its_claims_can_get(box: Sandbox) -> None:
    write_tokens(box, "acme")
    [node] = form([Node(box).start()])
    full = Api(node, token("acme"))
    grant = {"tenant": "acme", "permissions": ["claim"], "operations": ["*"]}
    own = Api(node, node.api("token/create", grant, "admin")["token"])
    finished = Call(full)
    finished.finish()
    # The token needs no arguments for a replay, because the key's status has their fingerprints.
    prints = own("key-status", record=finished.record)["record"]["fingerprints"]
    replay = own("claim", record=finished.record, fingerprints=prints)
    assert own("result", record=finished.record)["outcome"] == replay["outcome"]
    assert "secret-cart" not in json.dumps(own("result", record=waiting(full).record))
    for permission in ["reconcile", "administer"]:
        other = node.api("token/create", grant | {"permissions": [permission]}, "admin")["token"]
        assert Api(node, other)("result", record=finished.record)["code"] == "forbidden"


def test_a_result_without_a_user_needs_a_key_that_cannot_be_guessed(api: Api) -> None:
    def code(principal: str, key: str) -> str:
        return str(api("result", record={"operation": "checkout", "principal": principal, "key": key})["code"])

    for guest in ["", "anonymous", hashlib.sha256(b"anonymous").hexdigest()]:
        assert [code(guest, "order-1"), code(guest, str(uuid.uuid4()))] == ["invalid_argument", "not_found"]
    assert code("ann", "order-1") == "not_found"

    record = {"operation": "checkout", "key": "order-2"}
    fence = api("claim", record=record, fingerprints=PRINTS, steps=True, durable=True, kept_request="[]")["fence"]
    assert api("complete", record=record, fence=fence, outcome=outcome("address"))["state"] == "completed"
    answer = api("result", record=record)
    assert (answer.get("code"), answer.get("outcome")) == ("invalid_argument", None)
