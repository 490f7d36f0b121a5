"""Today's SDKs finish the checkouts that a release left at each step, and repeat no effect."""

import json

import pytest
from checkouts import EFFECTS, SCHEMES, USER, Checkout, about, fingerprints, last_step, resolve_last_step
from databases import Postgres
from harness import EDGE_S, HERE, left_s, scratch
from kit import ROOT, Sandbox, request, start_dev

# For scripts/test.
QUICK = ("3df070fd-python",)


def recordings():
    for archive in sorted(HERE.glob("*/steps-*.tar.xz")):
        sdk = archive.name.removeprefix("steps-").removesuffix(".tar.xz")
        name = f"{archive.parent.name}-{sdk}"
        yield pytest.param(archive, sdk, marks=[] if name in QUICK else pytest.mark.slow, id=name)


def effects(calls):
    return [call for call in calls if call["point"] in EFFECTS]


def assert_refused(checkout, case):
    response = checkout.send(case)
    assert not checkout.calls[case["name"]], f"RAN AGAIN: {case}"
    assert response.status >= 400, (case, response)


def check_retry(checkout, node, case):
    point, results = case["point"], {call["point"]: call["result"] for call in effects(case["calls"])}
    if (case["ending"], point) == ("failed", "order"):
        del results[point]  # It was rolled back.
    elif point == "charge" and left_s(last_step(node, case)["resend_until"]) > EDGE_S:
        del results[point]
    elif point == "charge":
        resolve_last_step(node, case)
    elif point in ("parcel", "pallet"):
        assert_refused(checkout, case)
        resolve_last_step(node, case)
    elif point == "mail":
        results[point] = ""

    responses = [checkout.send(case) for _ in range(2)]
    calls = effects(checkout.calls[case["name"]])
    assert [call["point"] for call in calls] == [one for one in EFFECTS if one not in results], (case, responses)
    provider_keys = {call["argument"] for call in case["calls"] + calls if call["point"] == "charge"}
    assert len(provider_keys) == 1, f"CHARGED AGAIN: {case}"
    results |= {call["point"]: call["result"] for call in calls}
    for response in responses:
        assert response.status == 200, (case, response)
        assert response.json() == [results[one] for one in EFFECTS], case
    assert case["name"] in [one["record"]["key"] for one in node.api("find", {"text": results["order"]})["records"]]

    assert [one["record"]["operation"] for one in node.api("find", {"text": provider_keys.pop()})["records"]] == [
        "charge"
    ]


def check_fingerprints(checkout, node, case, schemes):
    """A claim that matches in one scheme hides a change to another, so this compares them under a new key."""
    assert not checkout.calls[case["name"]], f"the handler ran for a replay: {case}"
    assert checkout.send(case, "new-key").status == 200
    assert len(effects(checkout.calls[case["name"]])) == len(EFFECTS)
    released, current = fingerprints(node, case), fingerprints(node, case, "new-key")
    assert schemes <= released.keys(), case
    assert released.items() <= current.items(), case


@pytest.mark.parametrize(("archive", "sdk"), list(recordings()))
def test_checkouts_finish_with_each_effect_once(archive, sdk):
    with scratch(archive) as root, Sandbox(root) as box:
        node, database = start_dev(box, name="data"), Postgres(box)
        database.load(root / "keys/receipts.sql")
        checkout = Checkout(box, sdk, ROOT / "clients", node, database.url)
        cases = json.loads((root / "keys/cases.json").read_text())

        def ended(*endings):
            assert (found := [case for case in cases if case["ending"] in endings])
            return found

        for case in ended("cancelled"):
            assert_refused(checkout, case)
            assert about(node, "key-status", case)["state"] == "cancelled"
        for case in ended("finished", "failed", "crashed"):
            check_retry(checkout, node, case)
        assert request(f"{checkout.url}/finish", {}).json() == len(ended("abandoned"))
        for case in ended("abandoned"):
            assert checkout.calls[case["name"]][0]["argument"] == USER, case
            check_retry(checkout, node, case)
        for case in ended("finished"):
            check_fingerprints(checkout, node, case, SCHEMES[sdk][case["entry"]])
