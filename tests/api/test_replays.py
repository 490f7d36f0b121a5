"""What spares the steps of a call their claims: the grant's results, `reached`, and reads that bring their wait."""

import base64
import json
from typing import Any

import pytest
from durable import PRINTS, Api, Call, outcome
from kit import Node, Sandbox, form, start_dev, until, write_tokens
from test_corrections import RIGHT, give, mistyped

REPLAYS = ["calls", "later", "replays"]
DAY_MS = 86_400_000


@pytest.fixture
def api(box: Sandbox) -> Api:
    return Api(start_dev(box))


def wait(call: Call, step: str, *reads: Any, **fields: Any) -> Any:
    waiting = {"record": call.name_of(step), "fingerprints": PRINTS, "later_ms": DAY_MS}
    return call.api("suspend", **call.owner, ending="wait", reads=[*reads, waiting], **fields)


def results(call: Call) -> dict[str, Any]:
    found = call.grant.get("results", ())
    return {one["record"]["operation"]: json.loads(base64.b64decode(one["outcome"]["body"])) for one in found}


def names(call: Call, *steps: str) -> list[Any]:
    return [call.name_of(step) for step in steps]


def test_each_round_of_a_loop_takes_two_log_entries_however_many_came_before(api: Api) -> None:
    call, entries = Call(api, supports=REPLAYS), []
    assert wait(call, "0", after=call.start("charge"))["waiting"]
    for number in range(12):
        before, done = api.entries(), ["charge", *map(str, range(number))]
        call.attempt()
        assert list(results(call)) == done and call.grant["takes_reads"]
        assert [step["operation"] for step in call.grant["open_reads"]] == [str(number)]
        reached = names(call, *done, str(number))
        assert wait(call, str(number + 1), *call.reads(str(number)), reached=reached)["waiting"]
        entries.append(api.entries() - before)
        assert api("wake", record=call.record)["woken"] == 1
    assert min(entries[-3:]) == 2


def test_a_step_that_is_not_reported_stays_unreached(api: Api) -> None:
    call = Call(api, supports=REPLAYS)
    call.run("order")
    call.run("charge")
    call.fail_step("ship", False)
    call.fail()
    call.attempt()
    assert results(call) == {"order": "order", "charge": "charge"}
    assert "takes_reads" not in call.grant and "open_reads" not in call.grant
    assert api("claim", **call.step_claim("mail"), reached=names(call, "order", "ship"))["answer"] == "in_progress"
    assert "without the step `charge`" in call.finish()["detail"]
    assert "without the step `ship`" in call.finish(reached=names(call, "charge"))["detail"]
    assert call.finish(call.start("ship"))["state"] == "completed"


def test_a_token_neither_gets_nor_reaches_a_step_that_it_may_not_claim(box: Sandbox) -> None:
    write_tokens(box)
    [node] = form([Node(box).start()])
    grant = {"tenant": "acme", "permissions": ["claim", "reconcile", "read_outcomes"]}
    whole, part = (
        Api(node, node.api("token/create", grant | {"operations": operations}, "admin")["token"])
        for operations in (["*"], ["checkout", "order"])
    )
    call = Call(whole, supports=REPLAYS)
    call.run("order")
    wait(call, "paid", after=call.start("charge"))
    call.api = part
    call.attempt()
    assert results(call) == {"order": "order"} and "takes_reads" not in call.grant and "open_reads" not in call.grant
    assert call.finish(reached=names(call, "order", "charge", "paid"))["detail"].startswith("diverged")
    answer = wait(call, "paid")
    assert (answer["state"], answer.get("waiting")) == ("indeterminate", None)
    assert "may not claim the step `paid`" in call.read()["reason"]


def test_an_attempt_that_has_lapsed_cannot_use_the_value_from_before_a_correction(api: Api) -> None:
    call = mistyped(api)
    call.attempt(supports=REPLAYS, lease_ms=1000)
    assert results(call)["ship"] != RIGHT
    until(lambda: give(call, "ship", RIGHT, correct=True).get("state"), "the attempt to lapse")
    reached = names(call, "charge", "ship")
    assert api("claim", **call.step_claim("mail"), reached=reached)["code"] == "lease_lapsed"
    assert call.finish(reached=reached, reads=call.reads("tracked"))["code"] == "stale_fence"
    wait(call, "delivered", *call.reads("tracked"), reached=reached)
    assert [call.read(step).get("code") for step in ["tracked", "delivered"]] == ["not_found"] * 2
    call.attempt(supports=REPLAYS)
    assert results(call)["ship"] == RIGHT
    assert call.finish(reached=reached)["state"] == "completed"


def test_steps_are_shown_in_the_order_of_the_code_after_waits_without_a_claim(api: Api) -> None:
    call = Call(api, supports=REPLAYS)
    wait(call, "paid", *call.reads("quote"), after=call.start("order"))
    call.attempt()
    wait(call, "paid", reached=names(call, "order", "quote", "paid"))
    call.attempt()
    ship = api(
        "claim", **call.step_claim("ship"), reads=call.reads("paid"), reached=names(call, "order", "quote", "paid")
    )
    after = {"record": call.name_of("ship"), "fence": ship["fence"], "outcome": outcome(1)}
    for _ in range(2):
        assert wait(call, "delivered", after=after)["waiting"], "also when the answer was lost"
    shown = [step["record"]["operation"] for step in call.read()["steps"]]
    assert shown == ["order", "quote", "paid", "ship", "delivered"]


def test_results_beyond_the_limit_are_claimed_and_older_sdks_get_none(api: Api) -> None:
    call = Call(api, supports=REPLAYS)
    for step, size in [("a", 200_000), ("b", 200_000), ("c", 10)]:
        api("complete", **call.start(step) | {"outcome": outcome("x" * size)})
    wait(call, "paid")
    call.attempt()
    assert list(results(call)) == ["a", "c"] and call.reach("b")["answer"] == "completed"
    wait(call, "paid", reached=names(call, "a", "c", "paid"))
    call.attempt(supports=["calls", "later"])
    assert not {"results", "open_reads", "takes_reads", "takes_reached"} & call.grant.keys()


def test_bad_fields_say_what_to_do(api: Api) -> None:
    call = Call(api, supports=REPLAYS)
    waiting = {"record": call.name_of("paid"), "fingerprints": PRINTS, "later_ms": 1}
    suspend = call.owner | {"ending": "wait"}
    cases: list[tuple[str, dict[str, Any], str]] = [
        ("claim", call.claim | {"reached": names(call, "a")}, "reached needs step_of"),
        ("claim", call.step_claim("a") | {"reached": names(call, "a") * 513}, "at most 512"),
        ("claim", call.step_claim("a") | {"reads": [waiting]}, "only the last read of a suspend"),
        ("suspend", suspend | {"reads": [waiting, *call.reads("a")]}, "only the last read of a suspend"),
        ("suspend", suspend | {"reads": [waiting | {"outcome": outcome(1)}]}, "cannot be combined with outcome"),
        ("suspend", call.owner | {"reads": [waiting]}, "reads needs the ending wait"),
    ]
    for verb, body, detail in cases:
        assert detail in api(verb, **body)["detail"]
