"""Today's SDKs finish the calls of durable functions that a release left in each state, and repeat no effect."""

import json

import pytest
from calls import RESENT, path_of, steer
from checkouts import EFFECTS, NOTE, Checkout, fingerprints, record_of, resolve_last_step
from databases import Postgres
from harness import DAY_S, HERE, clock, scratch, unix_s
from kit import ROOT, Sandbox, request, start_dev, until

# For scripts/test.
QUICK = ("82bc1009-python-hour",)
# The node's clock is set this long after the recording, so today's date doesn't matter. After a year, every resend
# window has ended.
AGES_S = {"hour": 3600, "year": 365 * DAY_S}
# Time alone makes the open calls of this release overdue. From feature level 8, only failures do.
OVERDUE_BY_TIME = "0ba3a178"


def recordings():
    for archive in sorted(HERE.glob("*/calls-*.tar.xz")):
        sdk = archive.name.removeprefix("calls-").removesuffix(".tar.xz")
        # The store decides what time changes, so one SDK is enough for a later date.
        for age in AGES_S if sdk == "python" else ["hour"]:
            name = f"{archive.parent.name}-{sdk}-{age}"
            yield pytest.param(archive, sdk, age, marks=[] if name in QUICK else pytest.mark.slow, id=name)


class Shop:
    """Today's program and server, on a release's store and receipts."""

    def __init__(self, box, release, sdk, age):
        self.is_overdue = (release, age) == (OVERDUE_BY_TIME, "year")
        made_at = unix_s((box.dir / "keys/made-at").read_text())
        self.node = start_dev(box, name="data", env=clock(made_at + AGES_S[age]), confirms_time=True)
        database = Postgres(box)
        database.load(box.dir / "keys/receipts.sql")
        self.checkout, self.is_late = Checkout(box, sdk, ROOT / "clients", self.node, database.url), age == "year"
        self.cases = json.loads((box.dir / "keys/cases.json").read_text())
        self.checkout.declining.update((case["name"], case["declined"]) for case in self.cases)

    def ran(self, case):
        """What the provider has received from today's program's steps."""
        return [call for call in self.checkout.calls[case["name"]] if call["point"] != "end"]

    def holds(self, case):
        """The reasons for which a call needs a person, in the order in which the store names them."""
        if has_result(case):
            return []
        is_in_doubt = case["point"] in ("parcel", "pallet") or (case["point"] == "charge" and self.is_late)
        reasons = [reason for reason, applies in {"stopped": case["stopped"], "step": is_in_doubt}.items() if applies]
        # Any decision of an operator gives the call another day.
        return reasons or (["overdue"] if self.is_overdue else [])

    def steps_left(self, case):
        point, done = case["point"], {call["point"] for call in case["calls"]}
        # A read isn't stored until it has ended, and a failed transaction was rolled back.
        if point == "price" or (case["ending"], point) == ("failed", "undo") or (point in RESENT and not self.is_late):
            done.remove(point)
        return [one for one in path_of(case) if one not in done]

    def assert_held(self, case, reason):
        response = self.checkout.send(case)
        assert not self.checkout.calls[case["name"]], f"RAN WHILE HELD: {case}"
        assert response.status == 503, (case, response)
        assert record_of(self.node, case).get("held") == reason, case

    def settle(self, case):
        for reason in self.holds(case):
            self.assert_held(case, reason)
            if reason == "step":
                resolve_last_step(self.node, case)
            else:
                steer(self.node, "continue", case)

    def is_deferred(self, case):
        """Whether it crashed in an optional step, which only a worker retries, after the call's result (R64)."""
        return (case["ending"], case["point"]) == ("crashed", "notify") and not self.is_late

    def wait_until_due(self, case):
        def due_keys():
            return [one["record"]["key"] for one in self.node.api("due", {"operations": ["purchase"]})["records"]]

        until(lambda: case["name"] in due_keys(), "the backoff to end")

    def assert_ran_the_rest(self, case):
        ran = self.ran(case)
        assert [call["point"] for call in ran] == self.steps_left(case), case
        for point in RESENT:
            keys = {call["argument"] for call in case["calls"] + ran if call["point"] == point}
            assert len(keys) <= 1, f"SENT UNDER ANOTHER KEY: {case}, {ran}"

    def assert_answers(self, case):
        response = self.checkout.send(case)
        results = {call["point"]: call["result"] for call in case["calls"] + self.ran(case)}
        if case["declined"]:
            assert (response.status, response.json().get("data")) == (422, results[case["declined"]]), (case, response)
        else:
            # The optional step `mail` returns nothing.
            expected = [NOTE, results["price"], *(results[point] for point in EFFECTS[:-1]), ""]
            assert (response.status, response.json()) == (200, expected), (case, response)
            found = self.node.api("find", {"text": results["order"]})["records"]
            assert case["name"] in [one["record"]["key"] for one in found], case

    def assert_replays(self, case):
        before = list(self.checkout.calls[case["name"]])
        self.assert_answers(case)
        assert self.checkout.calls[case["name"]] == before, f"RAN AGAIN: {case}"


def has_result(case):
    return case["ending"] != "crashed" and case["point"] in ("", "mail", "notify")


def check_retries(shop, cases):
    for case in cases:
        shop.settle(case)
        shop.assert_answers(case)
        if shop.is_deferred(case):
            assert not shop.ran(case), f"RAN BEFORE THE RESULT: {case}"
            shop.wait_until_due(case)
        else:
            shop.assert_ran_the_rest(case)
        shop.assert_replays(case)


def check_a_pass(shop, cases):
    """One pass finishes what is due, which includes the optional step of a finished call, and touches nothing else."""
    due = [case for case in cases if not shop.holds(case) and (shop.steps_left(case) or not has_result(case))]
    assert request(f"{shop.checkout.url}/finish-due", {}).json() == len(due)
    # A step that was deferred in that pass needs another.
    deferred = [case for case in due if shop.is_deferred(case) and case["finisher"] == "worker"]
    for case in deferred:
        shop.wait_until_due(case)
    assert request(f"{shop.checkout.url}/finish-due", {}).json() == len(deferred)
    for case in cases:
        if case in due:
            shop.assert_ran_the_rest(case)
        else:
            assert not shop.checkout.calls[case["name"]], f"RAN WHILE NOT DUE: {case}"


def check_the_worker(shop, cases):
    for case in cases:
        shop.settle(case)
    assert request(f"{shop.checkout.url}/start-worker", {}).status == 200
    until(lambda: all(record_of(shop.node, case)["state"] == "completed" for case in cases), "the worker")
    for case in cases:
        shop.assert_ran_the_rest(case)
        shop.assert_replays(case)


def check_fingerprint(shop, case):
    """The same arguments under a new key run every step, and get the release's digest."""
    assert shop.checkout.send(case, "new-key").status == 200
    assert [call["point"] for call in shop.ran(case)] == path_of(case)
    released = fingerprints(shop.node, case)
    assert 6 in released
    assert released.items() <= fingerprints(shop.node, case, "new-key").items()


@pytest.mark.parametrize(("archive", "sdk", "age"), list(recordings()))
def test_calls_finish_with_each_effect_once(archive, sdk, age):
    with scratch(archive) as root, Sandbox(root) as box:
        shop = Shop(box, archive.parent.name, sdk, age)
        retried, left = ([case for case in shop.cases if case["finisher"] == who] for who in ("retry", "worker"))
        assert retried and left
        for case in filter(has_result, left):
            shop.assert_replays(case)
        check_retries(shop, retried)
        check_a_pass(shop, left + list(filter(shop.is_deferred, retried)))
        check_the_worker(shop, left)
        for case in retried:
            shop.assert_ran_the_rest(case)
        check_fingerprint(shop, next(case for case in left if case["name"] == "worker-finished"))
