"""Every place that says what needs a person agrees with the requests themselves, in generated stores."""

import os
from pathlib import Path
from typing import Any

import pytest

pytest.register_assert_rewrite("generated_store", "who_is_needed")

from durable import Call  # noqa: E402
from generated_store import TENANTS, Store  # noqa: E402
from kit import Node, Sandbox, form, leader_of, need, until, write_tokens  # noqa: E402
from who_is_needed import compare  # noqa: E402

SEED = int(os.environ.get("SEMEL_TEST_SEED", 1))
slow = pytest.mark.slow


class Cluster:
    def __init__(self, box: Sandbox, seed: int, size: int = 1) -> None:
        write_tokens(box, *TENANTS, permissions="claim finish reconcile read_outcomes administer")
        self.box, self.seed = box, seed
        self.nodes = form([Node(box, number + 1).start() for number in range(size)])
        self.store = Store(leader_of(self.nodes), seed)

    def compare(self, what: str, quick: bool = False) -> frozenset[str]:
        leader = leader_of(self.nodes)
        nodes = sorted(self.nodes, key=lambda node: node is not leader)
        return compare(self.store, nodes, f"seed {self.seed}, {what}", quick)

    def admin(self, *arguments: str) -> None:
        self.box.run(*arguments, *leader_of(self.nodes).admin_flags())

    def reconnect(self) -> None:
        self.store.connect(leader_of([node.wait_ready() for node in self.nodes]))

    def restart(self, later_s: int = 0) -> None:
        """A node follows a jump of its clock only at a start."""
        self.store.offset_s += later_s
        for node in self.nodes:
            node.kill()
            if later_s:
                node.confirms_time = True
                library = need(next(Path("/usr/lib").glob("*/faketime/libfaketime.so.1"), None), "libfaketime")
                node.env = {
                    "LD_PRELOAD": str(library),
                    "FAKETIME": f"+{self.store.offset_s}",
                    "DONT_FAKE_MONOTONIC": "1",
                }
        for node in self.nodes:
            node.start()
        self.reconnect()

    def restore(self) -> None:
        self.admin("backup", "--out=backup")
        self.nodes = [Node(self.box, node.kill().id, name=f"restored-{node.id}").start() for node in self.nodes]
        members = [f"--node={node.member}" for node in self.nodes]
        self.box.run("restore", "backup", *members, *self.nodes[0].admin_flags())
        self.store.held_since.clear()
        self.reconnect()

    def play(self, rounds: int, size: int) -> None:
        store = self.store
        for number in range(rounds):
            store.add(size)
            self.compare(f"new requests in round {number}", quick=True)
            store.change(size)
            self.compare(f"changes in round {number}", quick=True)
            store.set_policy(attempts_max=[1, 50, 2][number % 3])
            self.compare(f"a new policy in round {number}", quick=number < rounds - 1)


def wait_for_person(store: Store, record: dict[str, str]) -> None:
    until(lambda: store.api("get", record=record).get("waits_for") == "person", "a request to need a person")


def take_as_worker(call: Call) -> None:
    def claim() -> Any:
        grant = call.api("claim", **call.claim | {"resumes": True, "kept_request": None})
        return grant.get("answer") == "new" and grant

    call.grant = until(claim, "a worker to get the call")
    call.owner["fence"] = call.grant["fence"]


def test_a_call_that_skips_its_held_inner_call_is_no_longer_listed(box: Sandbox) -> None:
    cluster = Cluster(box, SEED)
    inner = cluster.store.bad_code()
    outer = cluster.store.around(inner)
    assert cluster.compare("a waiting outer call", quick=True) == {outer.key}
    outer.grant = outer.api("claim", **outer.claim)
    outer.owner["fence"] = outer.grant["fence"]
    assert "diverged" in outer.finish()["detail"]
    outer.fail()
    cluster.store.act(outer.record, "skip_steps", cluster.store.api)
    assert cluster.compare("a skipped inner call", quick=True) == {inner.key}


def test_all_places_agree(box: Sandbox) -> None:
    cluster = Cluster(box, SEED)
    assert not cluster.compare("an empty store", quick=True)
    cluster.play(rounds=1, size=16)


@slow
@pytest.mark.parametrize(("seed", "size"), [(SEED + 1, 1), (SEED + 2, 1), (SEED + 3, 1), (SEED + 4, 3)])
def test_they_agree_through_changes_and_restarts(box: Sandbox, seed: int, size: int) -> None:
    cluster = Cluster(box, seed, size)
    cluster.play(rounds=3, size=24)
    cluster.restart()
    cluster.compare("a restart", quick=True)
    cluster.play(rounds=2, size=24)


@slow
def test_one_held_call_is_found_behind_a_backlog(box: Sandbox) -> None:
    cluster = Cluster(box, SEED)
    store = cluster.store
    store.add_backlog(5200)
    assert not cluster.compare("the backlog", quick=True)
    held = store.bad_code()
    assert cluster.compare("a held call") == {held.key}
    cluster.restart()
    assert cluster.compare("a restart", quick=True) == {held.key}
    store.act(held.record, "continue", store.api)
    assert not cluster.compare("its release", quick=True)


@slow
@pytest.mark.parametrize("has_outer_calls", [False, True])
def test_a_held_call_stays_listed_while_workers_try_it(box: Sandbox, has_outer_calls: bool) -> None:
    cluster = Cluster(box, SEED)
    store = cluster.store
    diverged, bad_code = store.diverged(), store.bad_code()
    held = {(store.around(call) if has_outer_calls else call).key for call in (diverged, bad_code)}
    assert cluster.compare("the first attempts", quick=True) == held
    for number in range(3):
        for call in (diverged, bad_code):
            take_as_worker(call)
        assert cluster.compare(f"attempt {number}", quick=number > 0) == held
        assert "diverged" in diverged.finish()["detail"]
        diverged.fail()
        bad_code.fail(ending="hold")
        assert cluster.compare(f"the end of attempt {number}", quick=True) == held


@slow
@pytest.mark.parametrize("size", [1, 3])
def test_they_follow_what_changes_without_a_write_to_the_request(box: Sandbox, size: int) -> None:
    def expect(what: str, *records: dict[str, str]) -> None:
        assert cluster.compare(what, quick=True) == {record["key"] for record in records}, what

    cluster = Cluster(box, SEED, size)
    store = cluster.store
    retried, inner = store.key("receipt"), store.failing()
    outermost = store.around(store.around(inner))
    expect("the start")
    store.set_policy(attempts_max=1)
    expect("a stricter policy", retried)
    store.set_policy(attempts_max=50)
    expect("the old policy")
    store.act(inner.record, "stop", store.api)
    expect("a held inner call", outermost.record)
    store.act(inner.record, "completed", store.api)
    expect("a verdict on the inner call")

    # Each place is asked before and after these times pass, so that a remembered answer would show.
    inner = store.shipping(lease_ms=10_000)
    timed = [store.key("hold", lapses=True, lease_ms=10_000), store.key("resend", lease_ms=5000, resend_for_s=10)]
    timed += [store.around(inner).record]
    cluster.compare("open leases and windows", quick=True)
    for record in timed:
        wait_for_person(store, record)
    expect("lapsed leases and a closed window", *timed)


@slow
def test_they_agree_when_no_retry_has_come_for_15_minutes(box: Sandbox) -> None:
    cluster = Cluster(box, SEED)
    retried = cluster.store.key("receipt")
    cluster.restart(later_s=15 * 60 - 20)
    cluster.compare("almost 15 minutes", quick=True)
    until(lambda: cluster.nodes[0].metric("semel_held_requests"), "the request to be counted")
    assert cluster.compare("15 minutes", quick=True) == {retried["key"]}


@slow
def test_they_agree_after_long_stops(box: Sandbox) -> None:
    cluster = Cluster(box, SEED)
    cluster.store.add(32)
    for hours in (1, 25, 24 * 40):
        cluster.restart(later_s=hours * 3600)
        cluster.compare(f"{hours} more hours", quick=True)
        cluster.store.change(16)


@slow
@pytest.mark.parametrize("size", [1, 3])
def test_they_follow_a_restore_to_the_end_of_its_quarantine(box: Sandbox, size: int) -> None:
    def run(call: Call) -> Call:
        """The function's name lists the methods of its steps."""
        methods = call.record["operation"].split("-")
        # Not the generated calls' names: a transaction that has once run beside another step proves nothing (R43).
        if all(store.try_step(call, f"order-{at}", method, "done") for at, method in enumerate(methods)):
            call.finish()
        else:
            call.fail(ending="keep")
        return call

    def orders() -> list[Call]:
        return [run(store.call(function)) for function in ("receipt-hold", "hold-hold")]

    def command(*arguments: str, releases: Call) -> frozenset[str]:
        store.held_since.clear()
        cluster.admin("cluster", *arguments)
        cluster.compare(arguments[0], quick=True)
        take_as_worker(releases)
        assert run(releases).read()["state"] == "completed"
        return cluster.compare(f"an attempt after {arguments[0]}", quick=True)

    cluster = Cluster(box, SEED, size)
    store = cluster.store
    store.add(32)
    orders()
    cluster.compare("the old cluster", quick=True)
    cluster.restore()
    cluster.compare("a restore", quick=True)
    with_receipt, without = orders()
    for _ in range(12):
        store.with_steps()
    unknown = store.key("hold")["key"]
    keys = {with_receipt.key, without.key, unknown}
    assert keys <= cluster.compare("new requests")
    assert keys & command("trust-receipts", releases=with_receipt) == {without.key, unknown}
    assert keys & command("end-quarantine", "--all-recorded", releases=without) == {unknown}
    cluster.play(rounds=1, size=16)
