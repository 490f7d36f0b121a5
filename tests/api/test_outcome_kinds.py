"""That a record tells whether it was refused, to every token and without its outcome, and the order of a call's steps."""

import random
from typing import Any

import pytest
from durable import PRINTS, Api, Call, outcome
from kit import Sandbox, start_cluster, start_dev, token, until, write_tokens

DECLINED = {"status": 422, "headers": {"semel-declined": "true"}, "body_text": "null"}


@pytest.fixture
def api(box: Sandbox) -> Api:
    return Api(start_dev(box))


def resolve(api: Api, record: dict[str, str], given: dict[str, Any]) -> None:
    version = api("get", record=record)["version"]
    answer = api("resolve", record=record, version=version, verdict="completed", outcome=given, evidence="seen")
    assert answer.get("state") == "completed", answer


@pytest.mark.parametrize("by_verdict", [False, True])
def test_a_plain_key_with_an_error_status_is_refused(api: Api, by_verdict: bool) -> None:
    for status in [0, 200, 303, 399, 400, 402, 500, 599]:
        record = {"operation": "pay", "key": f"status-{status}"}
        owner = {"record": record, "fence": api("claim", record=record, fingerprints=PRINTS)["fence"]}
        assert "outcome_kind" not in api("get", record=record)
        if by_verdict:
            api("suspend", **owner)
            resolve(api, record, {"status": status})
        else:
            api("complete", **owner, outcome={"status": status})
        assert api("forget", record=record)["state"] == "expired"
        assert api("get", record=record)["outcome_kind"] == ("refusal" if status >= 400 else "success"), status


def test_a_verdict_on_a_step_is_a_refusal_only_if_the_function_gets_one(api: Api) -> None:
    call = Call(api)
    charge, ship = call.start("charge"), call.start("ship")
    for step, given in [(charge, DECLINED), (ship, outcome(1) | {"status": 402})]:
        api("suspend", record=step["record"], fence=step["fence"])
        resolve(api, step["record"], given)
    assert [step["outcome_kind"] for step in call.read()["steps"]] == ["refusal", "success"]


def test_a_refusal_outlasts_its_replay_window_and_a_restart(box: Sandbox) -> None:
    [node] = start_cluster(box, 1)
    api = Api(node, token("acme"))
    call = Call(api, replay_s=1)
    assert "state" in api("complete", **call.start("charge") | {"outcome": DECLINED})
    assert "state" in api("complete", **call.owner, outcome=DECLINED)
    until(lambda: call.read()["state"] == "expired", "the end of the replay window")
    box.run("cluster", "snapshot", *node.admin_flags())
    node.stop()
    write_tokens(box, "acme", permissions="claim reconcile")
    node.start().wait_ready()
    assert api("get", record=call.record)["outcome_kind"] == "refusal"
    assert [one["outcome_kind"] for one in api("list", operation="checkout")["records"]] == ["refusal"]


@pytest.mark.parametrize("seed", range(8))
def test_steps_are_listed_in_the_order_in_which_they_began(api: Api, seed: int) -> None:
    chance, call = random.Random(seed), Call(api)
    names, reads, failed = [f"step-{at}" for at in chance.sample(range(100), 8)], [], []
    for name in names:
        kind = chance.choice(["hold", "retry", "unclaimed", "optional"])
        if kind == "unclaimed":
            reads += call.reads(name)
            continue
        if kind == "optional":
            call.fail_step(name, may_have_acted=False, optional=True, reads=reads)
            failed.append(name)
        else:
            call.run(name, method=kind, reads=reads)
        reads = []

    def listed() -> list[str]:
        return [step["record"]["operation"] for step in call.read()["steps"]]

    assert listed() == names[: len(names) - len(reads)]
    assert call.finish(reads=reads)["state"] == "completed"
    for name in failed:
        call.run(name, optional=True)
    assert listed() == names
