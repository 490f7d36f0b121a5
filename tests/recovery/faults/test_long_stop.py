"""Stops of the whole cluster. A wrong clock must forget no key, and an ordinary stop must not block the cluster."""

import json
import os
import re
import time
import uuid
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from kit import Ledger, Node, leader_of, need, request, start_cluster, start_dev, start_proxy, token, until
from kit.releases import LAST, release_binary

HOUR_S, DAY_S = 3600, 24 * 3600
YEAR_S = 365 * DAY_S
ASKS = "the time needs confirmation"
BACKUP = '[backup]\nurl = "log"'


def faketime():
    library = need(next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None), "libfaketime")
    return {"LD_PRELOAD": str(library), "FAKETIME_DONT_FAKE_MONOTONIC": "1"}


def clock(offset_s):
    return faketime() | {"FAKETIME": f"{offset_s:+}"} if offset_s else {}


def settable_clock(box, name, offset_s):
    """Sets the clock of the processes that run with the returned environment."""
    os.replace(box.file("clock.new", f"{offset_s:+}"), box.dir / name)
    return faketime() | {"FAKETIME_TIMESTAMP_FILE": str(box.dir / name), "FAKETIME_NO_CACHE": "1"}


def moment(offset_s):
    return (datetime.now(UTC) + timedelta(seconds=offset_s)).isoformat()


def restart(nodes, *offsets_s):
    for node in nodes:
        node.kill()
    for node, offset_s in zip(nodes, offsets_s, strict=True):
        node.start(**clock(offset_s))


def asks(node):
    """Waits until the node is ready or asks for the time."""

    def decided():
        ready = node.get("/readyz")
        return ready if ready.status == 200 or ASKS in ready.text else None

    return ASKS in node.process.until(decided, "a decision about the time").text


def asks_at_a_write(node):
    """A running leader compares the clocks before it writes."""
    claim = {"record": {"operation": "pay", "key": str(uuid.uuid4())}, "request": {}}
    return ASKS in node.post("claim", claim).text


def confirm(node, offset_s, **options):
    return node.box.run("cluster", "confirm-time", moment(offset_s), *node.admin_flags(), **options)


def overrides(node):
    rows = node.box.run("audit", "export", f"--endpoint={node.url}", f"--token={token('admin')}").stdout
    return [row for row in map(json.loads, rows.splitlines()) if "clock" in json.dumps(row.get("detail"))]


class Shop:
    """A proxy in front of a service that counts its shipments."""

    def __init__(self, box, nodes):
        self.ledger, self.key = Ledger(box), str(uuid.uuid4())
        endpoints = ",".join(node.url for node in nodes)
        self.url = start_proxy(box, endpoints, self.ledger.url, SEMEL_TOKEN=token("acme"))

    def order(self):
        return request(f"{self.url}/ship", {}, "ann", headers={"Idempotency-Key": self.key}).status

    def shipments(self):
        until(lambda: self.order() == 201, "the order")
        return self.ledger.counts()["/ship"]


@pytest.mark.parametrize(
    ("years", "first_is_late"),
    [([1], False), ([1, 1, 0], False), ([1, 1, 0], True), ([1, 1, 1], False)],
    ids=["alone", "majority", "late_majority", "all"],
)
def test_a_start_a_year_ahead_forgets_no_key(box, years, first_is_late):
    nodes = start_cluster(box, len(years), BACKUP)
    shop = Shop(box, nodes)
    assert shop.shipments() == 1
    resend = {"on_failure": "resend", "resend_for_s": HOUR_S}
    fence = nodes[0].claim("charge", **resend)["fence"]
    assert nodes[0].call("suspend", "charge", fence=fence, reason="timeout")["state"] == "indeterminate"
    for _ in range(2):
        box.run("backup", "--now", *nodes[0].admin_flags())
    stored = {path for path in box.dir.glob("log/*/*/**/*") if path.is_file()}

    if first_is_late:
        nodes[0].kill()
        restart(nodes[1:], YEAR_S, 0)
        box.run("cluster", "transfer", nodes[1].wait_ready().id, *nodes[2].wait_ready().admin_flags())
        restart(nodes[:1], YEAR_S)
    else:
        restart(nodes, *(count * YEAR_S for count in years))
    if 0 in years:
        # A leader that hears the right clock first follows it, and serves until it has heard both wrong ones.
        until(lambda: asks_at_a_write(nodes[-1]), "the second wrong clock to be noticed")
    assert all(map(asks, nodes))
    assert shop.order() == 503
    for node in nodes:
        # The clean-up of receipts deletes nothing without `open_keys`.
        for verb, body in [
            ("claim", {"record": {"operation": "pay", "key": "new"}, "request": {}}),
            ("get", {"record": {"operation": "pay", "key": "charge"}}),
            ("open-keys", {"downstream_keys": [str(uuid.uuid4())]}),
            ("policy/set", {"policy": {"replay_s": 60}}),
        ]:
            refusal = node.post(verb, body).json()
            assert refusal["code"] == "unavailable" and "semel cluster confirm-time" in refusal["detail"], verb
    doctor = box.run("doctor", *nodes[-1].admin_flags(), status=1).stdout
    assert re.search(r"clocks\s.*needs confirmation", doctor) and "confirm-time" in doctor, doctor
    assert "nothing was confirmed" in confirm(nodes[-1], 0, status=1).stderr
    assert stored and all(path.exists() for path in stored)

    restart(nodes, *(0 for _ in nodes))
    assert not any(map(asks, nodes))
    assert shop.shipments() == 1
    assert until(lambda: nodes[0].claim("charge", **resend)["answer"] == "new", "the resend, inside its window")
    assert abs(leader_of(nodes).status()["clock_offset_ms"]) < 5000 and not overrides(nodes[0])


@pytest.mark.parametrize("size", [1, 3])
def test_a_confirmed_stop_counts_in_full(box, size):
    nodes = start_cluster(box, size)
    resend = {"on_failure": "resend", "resend_for_s": 4 * DAY_S, "lease_ms": DAY_S * 1000}
    nodes[0].complete("kept")
    nodes[0].complete("forgotten", evidence_s=4 * DAY_S)
    assert nodes[0].claim("charge", **resend)["answer"] == "new"
    restart(nodes, *(5 * DAY_S for _ in nodes))
    assert all(map(asks, nodes))
    node = next((node for node in nodes if node is not leader_of(nodes)), nodes[0])
    assert request(f"{node.admin}/v1/admin/confirm_time", {"time": moment(5 * DAY_S)}, token("acme")).status == 403
    confirm(node, 5 * DAY_S)
    answers = [node.claim("kept"), node.claim("forgotten"), node.claim("charge", **resend)]
    assert [answer["answer"] for answer in answers] == ["expired", "new", "indeterminate"]
    assert [row["kind"] for row in overrides(node)] == ["guard_overridden"]
    restart(nodes, *(5 * DAY_S for _ in nodes))
    assert not any(map(asks, nodes))


def test_a_rolling_restart_with_wrong_clocks_asks_until_they_are_corrected(box):
    nodes = start_cluster(box)
    nodes[0].complete("order")
    for node in sorted(nodes, key=lambda node: node is leader_of(nodes)):
        node.stop().start(**settable_clock(box, "clock", YEAR_S))
        asks(node)
    until(lambda: asks_at_a_write(nodes[0]), "the clocks to be noticed")
    assert all(map(asks, nodes))
    settable_clock(box, "clock", 0)
    assert all(node.wait_ready().claim("order")["answer"] == "completed" for node in nodes)


def test_a_wrong_node_that_leads_later_follows_no_second_wrong_clock(box):
    first, second, third = nodes = start_cluster(box)
    first.complete("order")
    restart([first], YEAR_S)
    box.run("cluster", "transfer", first.wait_ready().id, *third.admin_flags())
    assert first.claim("order")["answer"] == "completed"
    restart([second], YEAR_S)
    until(lambda: asks_at_a_write(third), "the second clock to be noticed")
    restart([second], 0)
    assert all(node.wait_ready().claim("order")["answer"] == "completed" for node in nodes)


@pytest.mark.parametrize("size", [1, 3])
def test_stops_of_up_to_three_days_never_ask_and_forget_no_key(box, size):
    nodes, windows = start_cluster(box, size), {"replay_s": HOUR_S, "evidence_s": HOUR_S}
    assert "code" not in nodes[0].api("policy/set", {"operation": "refund", "policy": windows})
    nodes[0].complete("order", **windows)
    offset_s = 0
    for stop_s in [420, 9000, 3 * DAY_S - 100, 3 * DAY_S - 100]:
        offset_s += stop_s
        restart(nodes, *(offset_s for _ in nodes))
        assert not any(map(asks, nodes))
        assert nodes[-1].claim("order", **windows)["answer"] == ("completed" if stop_s < HOUR_S else "expired")
    restart(nodes, *(offset_s + 3 * DAY_S + 100 for _ in nodes))
    assert all(map(asks, nodes))


def test_a_clock_that_is_ahead_ends_no_wait(box):
    [node] = start_cluster(box, 1)
    fence = node.claim("parcel")["fence"]
    version = node.call("suspend", "parcel", fence=fence, reason="timeout", in_flight=True)["version"]
    assert node.claim("job", on_failure="retry")["answer"] == "new"
    restart([node], HOUR_S)
    assert not asks(node)
    verdict = node.call("resolve", "parcel", version=version, verdict="no_effect", evidence="not found")
    assert verdict["code"] == "owner_may_act"
    assert node.claim("job", on_failure="retry")["answer"] == "in_progress"


def test_a_confirmation_outlasts_the_leader_that_took_it(box):
    nodes = start_cluster(box)
    nodes[0].complete("order")
    restart(nodes, *(5 * DAY_S for _ in nodes))
    assert all(map(asks, nodes))
    leader = leader_of(nodes)
    confirm(leader, 5 * DAY_S)
    rest = [node.kill() for node in nodes if node is not leader.kill()]
    restart(rest, *(5 * DAY_S + 100 for _ in rest))
    assert not any(map(asks, rest))
    assert rest[0].claim("order")["answer"] == "expired"


def test_a_new_request_is_not_too_old_after_a_wrong_clock_was_corrected(box):
    [node] = start_cluster(box, 1)
    node.complete("order")
    restart([node], DAY_S)
    node.wait_ready().complete("ahead")
    restart([node], 0)
    windows = {"replay_s": HOUR_S, "evidence_s": HOUR_S}
    assert node.wait_ready().claim("new", first_sent_at=moment(0), **windows)["answer"] == "new"
    assert node.claim("old", first_sent_at=moment(-2 * HOUR_S), **windows)["reason"] == "too_old"


@pytest.mark.parametrize("stop_s", [2 * DAY_S, 5 * DAY_S], ids=["unasked", "confirmed"])
def test_every_node_sweeps_what_has_ended_during_a_stop(box, stop_s):
    nodes = start_cluster(box, confirms_time=True)
    nodes[0].complete("order")
    assert nodes[0].claim("lapses", lease_ms=DAY_S * 1000)["answer"] == "new"
    restart(nodes, *(stop_s for _ in nodes))
    for node in nodes:
        node.wait_ready()
    until(lambda: any(node.metric("semel_indeterminate") for node in nodes), "the sweep")
    applied = int(leader_of(nodes).status()["applied"])
    until(lambda: all(int(node.status()["applied"]) >= applied for node in nodes), "the followers")
    assert [node.metric("semel_indeterminate") for node in nodes] == [1, 1, 1]


def test_idle_time_is_no_stop(box):
    [node] = start_cluster(box, 1)
    node.complete("order", replay_s=300, evidence_s=300)
    began = time.time()
    # Both clocks run faster, and nothing is written.
    node.kill().start(LD_PRELOAD=faketime()["LD_PRELOAD"], FAKETIME="+0 x60")
    measured_s = lambda: int((node.data / "measured-time").read_text().split()[1]) / 1000  # noqa: E731
    until(lambda: measured_s() > began + 200, "time to pass")
    node.kill()
    idle_s = measured_s() - began
    node.start(**clock(round(measured_s() - time.time()) + 1000))
    until_s = datetime.fromisoformat(node.wait_ready().claim("order")["evidence_until"]).timestamp()
    assert 1000 - 5 < until_s - began - 300 < 1000 + idle_s - 5


def test_a_restored_cluster_with_a_backup_names_the_clock_as_the_cause(box):
    [old] = start_cluster(box, 1, name="old")
    box.run("backup", "--out=full", *old.admin_flags())
    box.run("restore", "full", "--data-dir=new")
    node = Node(box, config=BACKUP, name="new").start().wait_ready()
    restart([node], YEAR_S)
    assert asks(node) and asks_at_a_write(node)


def test_dev_after_a_holiday_prints_the_command(box):
    node = start_dev(box)
    node.complete("order")
    node.kill().start(**clock(14 * DAY_S))
    command = until(lambda: re.search(r"14 days.*`semel (cluster confirm-time \S+)`", node.log.read_text()), "the hint")
    box.run(*command[1].split(), f"--admin-endpoint=http://{node.admin}")
    assert node.wait_ready().claim("order")["answer"] == "expired"


@pytest.mark.parametrize("place", ["offline", "online"])
@pytest.mark.parametrize("is_confirmed", [False, True])
def test_a_restore_counts_as_a_stop_unless_its_time_is_confirmed(box, place, is_confirmed):
    [old] = start_cluster(box, 1, name="old")
    old.complete("order", replay_s=HOUR_S, evidence_s=HOUR_S)
    box.run("backup", "--out=full", "--final", *old.admin_flags())
    old.kill()
    node = Node(box, name="new")

    def restore(offset_s, *flags, status=0):
        if place == "offline":
            return box.run("restore", "full", "--no-gap", "--data-dir=new", *flags, status=status, **clock(offset_s))
        node.start(**clock(offset_s))
        done = box.run(
            "restore", "full", "--no-gap", f"--node={node.member}", *node.admin_flags(), *flags, status=status
        )
        node.kill()
        return done

    for offset_s, flags in [(YEAR_S, []), (YEAR_S, [f"--confirm-time={moment(0)}"])]:
        assert "restore with --confirm-time" in restore(offset_s, *flags, status=1).stderr
    restore(2 * HOUR_S, *[f"--confirm-time={moment(2 * HOUR_S)}"] * is_confirmed)
    answer = node.start(**clock(2 * HOUR_S)).wait_ready().claim("order")["answer"]
    assert answer == ("new" if is_confirmed else "expired")


@pytest.mark.slow
def test_the_guard_and_its_override_work_during_an_upgrade(box):
    nodes = start_cluster(box, binary=release_binary(LAST))
    nodes[0].complete("order")
    upgraded = [node.kill() for node in nodes][:2]
    for node in upgraded:
        node.binary = Node.binary
    restart(upgraded, 5 * DAY_S, 5 * DAY_S)
    assert all(map(asks, upgraded))
    confirm(upgraded[0], 5 * DAY_S)
    assert [row["kind"] for row in overrides(upgraded[0])] == ["guard_overridden"]
    assert nodes[2].start(**clock(5 * DAY_S)).wait_ready().claim("order")["answer"] == "expired"
