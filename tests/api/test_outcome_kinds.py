"""That a record tells every token whether it was refused, and the order in which a call lists its steps."""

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
        options: dict[str, Any] = {"optional": True} if kind == "optional" else {"method": kind}
        grant = api("claim", **call.step_claim(name, **options), reads=reads)
        owner = {"record": call.name_of(name), "fence": grant["fence"]}
        if kind == "optional":
            assert "state" in api("release", **owner, evidence="down")
            failed.append(name)
        else:
            assert "state" in api("complete", **owner, outcome=outcome(1))
        reads = []

    def listed() -> list[str]:
        return [step["record"]["operation"] for step in call.read()["steps"]]

    assert listed() == names[: len(names) - len(reads)]
    assert call.finish(reads=reads)["state"] == "completed"
    for name in reversed(failed):
        # A step that a required one has followed waits for a person (R64), who is asked once the last steps have run.
        if call.read().get("held") == "step":
            api("continue", record=call.record, reason="nothing has undone them")
        call.run(name, optional=True)
    assert listed() == names


def test_a_divergence_names_the_earliest_step_that_the_code_has_skipped(api: Api) -> None:
    call = Call(api)
    call.run("reserve")
    call.run("added")
    call.run("paid", method="retry")
    call.fail()
    call.resume()
    assert call.reach("reserve")["answer"] == "completed"
    assert "without the step `added`" in call.finish()["detail"]
