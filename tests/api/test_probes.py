"""How `due` paces the calls of a function that keep failing, and finds the others among them."""

import json
import random
import sys
import time
from typing import Any

import pytest
from durable import Api, Call, interrupted, outcome
from kit import ROOT, SEMEL, Sandbox, start_dev, until

#: More than one scan takes, so that they can hide other calls.
FAILING = 90
FAILING_S = 5
BURST = 8
INTERVAL_S = 3
MISSES_MAX = 32
SLOTS = 8


def test_calls_that_keep_failing_are_probed_and_hold_up_no_other(box: Sandbox) -> None:
    api = Api(start_dev(box))
    calls = {call.key: call for call in [interrupted(api) for _ in range(FAILING)]}
    urgent, patient = Call(api), Call(api)
    for call, window_s in [(urgent, 280), (patient, 86_400)]:
        claim = call.step_claim("charge", method="resend") | {"resend_for_s": window_s, "lease_ms": 30_000}
        api("suspend", record=claim["record"], fence=api("claim", **claim)["fence"], in_flight=True)
        call.fail()
    time.sleep(FAILING_S)
    for call in [*calls.values(), patient, urgent]:
        call.attempt()
        call.fail()
    urgent.wait_due()
    healthy = interrupted(api)

    def due(**fields: Any) -> set[str]:
        return {one["record"]["key"] for one in api.due(limit=32, **fields)}

    def finish(keys: set[str]) -> None:
        for call in map(calls.pop, keys):
            call.attempt(resumes=True, kept_request=None)
            assert call.reach("charge")["answer"] == call.finish()["state"] == "completed"

    # Both are behind all the others in the queue.
    until(lambda: {urgent.key, healthy.key} <= due(), "the calls that must not wait")
    began = time.monotonic()
    answers = [due() for _ in range(20)]
    assert all(keys >= {urgent.key, healthy.key} for keys in answers)
    assert sum(len(keys) - 2 for keys in answers) <= BURST + 1 + (time.monotonic() - began) / INTERVAL_S
    for call in [urgent, patient, healthy]:
        api("stop", record=call.record, reason="test")

    # A single pass gets every call. The next one would end if its first answer were empty.
    before = api("due", operations=["other"])["time"]
    for _ in range(3):
        assert len(due(before=before)) == 32 and due()
    due(before=before)

    # Each call that recovers lets two more follow.
    least = 1
    while calls:
        keys = due()
        assert len(keys) >= min(least, 32, len(calls))
        finish(keys)
        least = 2 * len(keys)


def test_first_retries_are_paced_only_while_nearly_all_of_them_fail(box: Sandbox) -> None:
    api = Api(start_dev(box))
    calls = {call.key: call for call in [interrupted(api) for _ in range(FAILING)]}
    urgent = Call(api)
    claim = urgent.step_claim("charge", method="resend") | {"resend_for_s": 280, "lease_ms": 30_000}
    api("suspend", record=claim["record"], fence=api("claim", **claim)["fence"], in_flight=True)

    def due() -> set[str]:
        return {one["record"]["key"] for one in api.due(limit=32)}

    def full() -> set[str]:
        """One answer may be short on a slow machine, where the first calls are paced before the others are read."""
        return until(lambda: keys if len(keys := due()) == 32 else None, "a full answer")

    # Calls that are only handed out cost nothing.
    until(lambda: len(due()) == 32, "the first retries")
    assert [len(due()) for _ in range(3)] == [32] * 3
    # Time forgives a miss in each interval. So the second answer straddles the limit by as much as it can, which keeps
    # the function down for more than a minute.
    began, retries, keys = time.monotonic(), 0, set(list(full())[: MISSES_MAX - 1])
    while keys:
        for call in map(calls.__getitem__, keys):
            call.attempt(resumes=True, kept_request=None)
            call.fail()
        retries += len(keys)
        assert retries <= MISSES_MAX + 32 + BURST + 2 * (1 + (time.monotonic() - began) / INTERVAL_S)
        keys = full() if retries < MISSES_MAX else due()
    assert retries >= MISSES_MAX - 1 + 32

    # Neither a call that has not failed nor a resend window waits for a token.
    urgent.fail()
    killed = Call(api, lease_ms=1000)
    until(lambda: {urgent.key, killed.key} <= due(), "the calls that must not wait")
    assert all({urgent.key, killed.key} <= due() for _ in range(5))

    while calls:
        for call in map(calls.pop, until(lambda: due() & calls.keys(), "more calls")):
            call.attempt(resumes=True, kept_request=None)
            assert call.reach("charge")["answer"] == call.finish()["state"] == "completed"


def test_each_service_gets_exactly_its_calls_in_any_mix(box: Sandbox) -> None:
    api, seed = Api(start_dev(box)), random.randrange(1 << 32)
    print("seed", seed)
    rng, template = random.Random(seed), Call(api, "other").claim
    left: dict[str, dict[str, Any]] = {"rare": {}, "some": {}, "most": {}}
    for batch in range(5):
        claims = []
        for number, service in enumerate(rng.choices(list(left), [1, 8, 80], k=100)):
            record = {"operation": rng.choice(["checkout", "refund"]), "key": f"order-{batch:08}-{number:08}"}
            left[service][record["key"]] = claim = template | {"record": record, "service": service}
            claims.append({"claim": claim | {"lease_ms": rng.randrange(1000, 1500)}})
        api("batch", items=claims)

    def due(service: str, limit: int) -> list[str]:
        return [one["record"]["key"] for one in api.due("checkout", "refund", service=service, limit=limit)]

    until(lambda: api.node.metric("semel_indeterminate") == 500, "the leases to end")
    # Bookmarks pass only entries that are a second old.
    time.sleep(1)
    for service in ["rare", "some"]:
        while own := left[service]:
            keys = due(service, limit := rng.choice([1, 8, 32]))
            assert len(set(keys)) == len(keys) == min(limit, len(own)) and set(keys) <= own.keys()
            # A worker may have no slot for some of them.
            for claim in map(own.pop, keys[: rng.randrange(len(keys) + 1)]):
                fence = api("claim", **claim | {"resumes": True, "kept_request": None})["fence"]
                api("complete", record=claim["record"], fence=fence, outcome=outcome(1))
        assert due(service, 32) == []


def benchmark(box: Sandbox, *arguments: object) -> Any:
    """It fails unless every call takes effect once."""
    script = ROOT / "benches/outage.py"
    return json.loads(box.run(script, *arguments, binary=sys.executable, SEMEL_BIN=str(SEMEL)).stdout)


@pytest.mark.slow
def test_twenty_workers_drain_a_backlog_and_seldom_meet(box: Sandbox) -> None:
    figures = benchmark(box, "backlog", 1000, "--polls=10")
    assert figures["each took effect once"] and figures["claims that lost a race"] < figures["calls"] / 2


@pytest.mark.slow
def test_an_outage_costs_the_provider_few_calls(box: Sandbox) -> None:
    outage_s, figures = 60, benchmark(box, "provider", 60)
    assert figures["orders charged and mailed once"] == figures["orders"] >= outage_s
    assert figures["calls during the outage"] <= outage_s * (1 + 2 / INTERVAL_S) + MISSES_MAX + BURST + 2 * SLOTS
