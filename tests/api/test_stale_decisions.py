"""A decision that names the version that a person saw never overrules a later one."""

import threading
import uuid
from typing import Any

import pytest
from durable import Api, Call, interrupted, outcome
from kit import Sandbox, start_dev, until

LINK = "semel.call"


@pytest.fixture
def api(box: Sandbox) -> Api:
    node = start_dev(box)
    box.env["SEMEL_ENDPOINT"] = node.url
    return Api(node)


def steer(call: Call, verb: str, version: str | None = None, **fields: Any) -> Any:
    return call.api(verb, record=call.record, reason="a test", version=version, **fields)


def stopped(call: Call) -> str:
    """Stops it, and returns the version that a person then sees."""
    assert "state" in steer(call, "stop")
    return str(call.read()["version"])


def is_stopped(call: Call) -> bool:
    return bool(call.read().get("held") == "stopped")


def nested(api: Api) -> list[Call]:
    """Three calls, each of which waits for the next."""
    calls = [interrupted(api, "label")]
    for operation in ("shipping", "checkout"):
        outer = Call(api, operation, supports=["calls"])
        outer.fail_step(LINK, may_have_acted=True, method="retry", link={"call": calls[0].record})
        outer.fail()
        calls.insert(0, outer)
    return calls


def test_continue_lifts_no_newer_stop(api: Api, box: Sandbox) -> None:
    call = interrupted(api)
    old = stopped(call)
    steer(call, "continue")
    new = stopped(call)
    command = ["continue", "checkout", call.key, "--reason=it is no fraud"]
    said = box.run(*command, f"--version={old}", status=1).stderr
    assert "version_changed" in said and "somebody has stopped it" in said and "look at it again" in said
    assert is_stopped(call)
    box.run(*command, f"--version={new}")
    assert not is_stopped(call)


def test_a_repeat_of_a_decision_is_not_stale(api: Api) -> None:
    call, request_id = interrupted(api), str(uuid.uuid4())
    seen = stopped(call)
    first = steer(call, "continue", seen, request_id=request_id)
    stopped(call)
    assert steer(call, "continue", seen, request_id=request_id)["version"] == first["version"]
    assert is_stopped(call)


@pytest.mark.parametrize("stopped_again", [None, 0, 1, 2])
@pytest.mark.parametrize("continued", [0, 1, 2])
def test_continue_lifts_no_newer_stop_of_a_call_around_or_inside(
    api: Api, stopped_again: int | None, continued: int
) -> None:
    calls = nested(api)
    stopped(calls[0])
    seen = calls[continued].read()["version"]
    if stopped_again is not None:
        stopped(calls[stopped_again])
    answer = steer(calls[continued], "continue", seen)
    is_stale = stopped_again is not None and stopped_again <= continued
    assert answer.get("code") == ("version_changed" if is_stale else None)
    lifted = range(continued, 3 if stopped_again is None else stopped_again)
    assert [is_stopped(call) for call in calls] == [depth not in lifted for depth in range(3)]


def test_a_busy_call_can_be_stopped(api: Api) -> None:
    call, ends = Call(api), threading.Event()
    seen = call.read()["version"]

    def work() -> None:
        for number in range(200):
            if ends.is_set() or call.reach(f"step{number}").get("answer") != "new":
                return

    worker = threading.Thread(target=work)
    worker.start()
    until(lambda: call.read()["version"] != seen, "a step")
    answer = steer(call, "stop", seen)
    ends.set()
    worker.join()
    assert "code" not in answer and call.reach("last")["held"] == "stopped"


def test_a_stop_is_stale_after_a_decision_or_the_result(api: Api) -> None:
    call = Call(api)
    seen = call.read()["version"]
    stopped(call)
    steer(call, "continue")
    assert "somebody has continued it" in steer(call, "stop", seen)["detail"]
    for never_shown in ("0", "1", str(2**63)):
        assert steer(call, "stop", never_shown)["code"] == "version_changed"
    seen = call.read()["version"]
    assert call.finish()["state"] == "completed"
    assert "it has finished" in steer(call, "stop", seen)["detail"]


@pytest.mark.parametrize(
    ("then", "news"), [("the same", None), ("another error", "a new way"), ("a step", "its steps")]
)
def test_attempts_make_continue_stale_only_if_they_bring_news(api: Api, then: str, news: str | None) -> None:
    call = Call(api)
    call.run("charge")
    call.fail(reason="a timeout")
    seen = call.read()["version"]
    call.attempt()
    assert call.reach("charge")["answer"] == "completed"
    if then == "a step":
        call.run("ship")
    call.fail(reason="a bug" if then == "another error" else "a timeout")
    answer = steer(call, "continue", seen)
    assert news in answer["detail"] if news else "code" not in answer


def test_a_stale_verdict_says_what_has_changed(api: Api) -> None:
    call = Call(api)
    call.fail_step("ship", may_have_acted=True)
    call.fail()
    named = {"record": call.name_of("ship"), "version": call.read("ship")["version"], "evidence": "the carrier"}
    api("resolve", **named, verdict="unknown", check_again_at="2030-01-01T00:00:00Z")
    assert "checked it without an answer" in api("resolve", **named, verdict="completed", outcome=outcome(1))["detail"]
    api("resolve", **named | {"version": call.read("ship")["version"]}, verdict="completed", outcome=outcome(1))
    assert "somebody has settled it" in api("resolve", **named, verdict="no_effect")["detail"]


def test_a_version_names_one_call(box: Sandbox) -> None:
    assert "one call" in box.run("continue", "checkout", "--version=7", "--reason=r", status=2).stderr
