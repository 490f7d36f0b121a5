"""Correcting the value that a verdict gave a step, through the API and the command line."""

import base64
import json
import uuid
from typing import Any

import pytest
from durable import Api, Call, outcome
from kit import Sandbox, start_dev
from test_triage import Person

RIGHT = {"tracking": "1Z"}


@pytest.fixture
def api(box: Sandbox) -> Api:
    node = start_dev(box)
    box.env |= {"SEMEL_ENDPOINT": node.url, "SEMEL_ADMIN_ENDPOINT": f"http://{node.admin}"}
    return Api(node)


def give(call: Call, step: str, value: Any, **fields: Any) -> Any:
    verdict = {"verdict": "completed", "outcome": outcome(value), "evidence": "the carrier lists it"}
    named = {"record": call.name_of(step), "version": call.read(step)["version"]}
    return call.api("resolve", **named | verdict | fields)


def mistyped(api: Api) -> Call:
    """A call that has charged, and whose step `ship` has got a wrong value from a person."""
    call = Call(api, labels={"order": "7"})
    call.run("charge")
    call.fail_step("ship", may_have_acted=True)
    call.fail()
    assert give(call, "ship", {"trakcing": "1Z"})["state"] == "completed"
    return call


def replay(call: Call) -> Any:
    """Starts an attempt, and returns the value that it gets from `ship`."""
    call.resume()
    assert call.reach("charge")["answer"] == "completed"
    return json.loads(base64.b64decode(call.reach("ship")["outcome"]["body"]))


def test_a_call_that_fails_on_a_value_needs_a_person_and_goes_on_once_it_is_corrected(api: Api, box: Sandbox) -> None:
    call = mistyped(api)
    for _ in range(2):
        assert call.read()["waits_for"] == "worker"
        assert replay(call) != RIGHT
        assert "is running" in give(call, "ship", RIGHT, correct=True)["detail"]
        call.fail()
    record = call.read()
    assert (record["waits_for"], record["fails_after_verdict"]) == ("person", True)
    assert [step["actions"] for step in record["steps"]] == [[], ["correct"]]
    assert api.node.metric("semel_held_requests") == 1

    correct = ["resolve", "order=7", "--step=ship", "--correct", "--evidence=a typo"]
    assert "took effect, which is final" in box.run(*correct, "--declined", status=1).stderr
    box.run(*correct, f"--completed={box.file('ship.json', json.dumps(RIGHT))}")
    assert [one["record"]["key"] for one in api.due()] == [call.key]
    assert call.read()["waits_for"] == "worker" and api.node.metric("semel_held_requests") == 0
    assert api("history", record=call.name_of("ship"))["events"][-1]["detail"] == "corrected: a typo"
    rows = [json.loads(line) for line in box.run("audit", "export", "--tenant=default").stdout.splitlines()]
    assert [row["detail"]["text"] for row in rows if row.get("kind") == "corrected"] == ["a typo"]

    assert replay(call) == RIGHT
    call.run("mail")
    call.fail()
    assert "another step has begun" in give(call, "ship", 1, correct=True)["detail"]
    assert all(not step["actions"] for step in call.read()["steps"])


def test_only_a_correction_changes_a_value_and_only_that_of_a_verdict(api: Api) -> None:
    call = mistyped(api)
    assert give(call, "ship", RIGHT)["code"] == "wrong_state"
    assert give(call, "charge", RIGHT, correct=True)["code"] == "wrong_state"
    bad_json = {"status": 200, "body_text": "1Z"}
    for fields in [{"verdict": "no_effect", "outcome": None}, {"services": ["*"]}, {"outcome": bad_json}]:
        assert give(call, "ship", RIGHT, correct=True, **fields)["code"] == "invalid_argument", fields
    once = {"correct": True, "request_id": str(uuid.uuid4()), "version": call.read("ship")["version"]}
    first = give(call, "ship", RIGHT, **once)
    assert give(call, "ship", RIGHT, **once)["version"] == first["version"]
    assert give(call, "ship", 2, correct=True, version=once["version"])["code"] == "version_changed"
    assert replay(call) == RIGHT


def test_a_form_that_was_changed_after_back_is_not_taken_for_a_repeat(api: Api) -> None:
    person, call = Person(api.node), mistyped(api)
    fields = person.choices(call.record)["correct", "ship"] | {"request_id": str(uuid.uuid4()), "result": '"first"'}
    for _ in range(2):
        person.send(fields)
    with pytest.raises(AssertionError, match="somebody has corrected its value"):
        person.send(fields | {"result": '"second"'})
    assert base64.b64decode(call.read("ship")["outcome"]["body"]) == b'"first"'


def test_the_console_corrects_a_result_and_a_refusal(api: Api) -> None:
    person, shipped, declined = Person(api.node), mistyped(api), Call(api)
    declined.fail_step("ship", may_have_acted=True)
    declined.fail()
    person.send(person.choices(declined.record)["declined", "ship"])
    for call, field, kind in [(shipped, "result", "success"), (declined, "refusal", "refusal")]:
        person.send(person.choices(call.record)["correct", "ship"] | {field: json.dumps(RIGHT)})
        step = call.read("ship")
        assert (json.loads(base64.b64decode(step["outcome"]["body"])), step["outcome_kind"]) == (RIGHT, kind)


def test_a_read_that_fails_on_a_value_leaves_it_correctable(api: Api) -> None:
    call = mistyped(api)
    for _ in range(2):
        assert replay(call) != RIGHT
        look = call.reach("look", method="retry")
        call.api("suspend", record=call.name_of("look"), fence=look["fence"], reason="no such parcel")
        call.fail()
    record = call.read()
    assert (record["waits_for"], record["fails_after_verdict"]) == ("person", True)
    assert give(call, "ship", RIGHT, correct=True)["state"] == "completed"
    late = call.api("complete", record=call.name_of("look"), fence=look["fence"], outcome=outcome("of the wrong one"))
    assert late["code"] == "stale_fence"
    assert replay(call) == RIGHT


def test_a_step_that_a_verdict_has_freed_stays_in_the_timeline(api: Api, box: Sandbox) -> None:
    call = Call(api, labels={"order": "7"})
    call.run("charge")
    call.fail_step("ship", may_have_acted=True)
    call.fail()
    box.run("policy", "set", "effect_ms_max=0")
    freed = box.run("resolve", "order=7", "--step=ship", "--no-effect", "--evidence=no such parcel").stdout
    assert "free" in freed and "absent" not in freed
    [view] = api("describe", records=[call.record], detailed=True)["views"]
    [verdict] = [event for event in view["events"] if event.get("detail") == "no such parcel"]
    assert (verdict["name"], verdict["actor"], verdict["actor_name"]) == ("ship", "cli", "cli")
