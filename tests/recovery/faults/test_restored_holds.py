"""What a restore and the end of its quarantine must keep from running."""

import itertools
import re
from collections import Counter
from datetime import UTC, datetime, timedelta

import pytest
from calls import CALL, NAME, backed_up, connect, needing_a_person, semel, start, tenant_flags
from kit import Node, Sandbox, until
from test_restore import clock, moment

WINDOW = timedelta(minutes=10)
#: For starting a node and sending a few claims.
MARGIN = timedelta(seconds=45)


def restore(node: Node, *arguments: str) -> Node:
    """Replaces the node, whose clock was ten minutes late, and puts the gap's end so early that its owners are gone."""
    times = [f"--gap-end={moment(-300)}", f"--confirm-time={moment(0)}"]
    node.kill().box.run("restore", *arguments, "--data-dir=restored", *times)
    node.name = "restored"
    return node.start().wait_ready()


@pytest.mark.parametrize(
    "statement", [pytest.param("trust-receipts", marks=pytest.mark.slow), "end-quarantine --all-recorded"]
)
@pytest.mark.parametrize("began", ["before", "after"])
def test_a_stop_outlasts_a_restore_to_an_earlier_time(box: Sandbox, began: str, statement: str) -> None:
    def pending() -> semel.Pending:
        with pytest.raises(semel.Pending) as raised:
            checkout(**CALL)
        return raised.value

    def ship() -> str:
        if not is_carrier_up:
            raise semel.NoEffect("the carrier is down")
        effects["ship"] += 1
        return "parcel"

    node = start(box, '[backup]\nurl = "log"', **clock(-600))
    box.run("policy", "set", "effect_ms_max=0", *tenant_flags(node))
    client, effects, is_carrier_up = connect(node), Counter[str](), False

    def find(step: str) -> semel.Found | semel.NotFound:
        return semel.Found(None) if effects[step] else semel.NotFound()

    @client.durable("checkout")
    def checkout(steps: semel.Steps) -> str:
        steps.once("charge", lambda: effects.update(["charge"]), check=lambda: find("charge"), settles_after=0.1)
        return steps.once("ship", ship, check=lambda: find("ship"), settles_after=0.1)

    if began == "before":
        pending()
    restored_to = backed_up(node, "kept")["cluster_time"]
    if began == "after":
        pending()
    box.run("stop", *NAME, "--reason=fraud", *tenant_flags(node))
    backed_up(node, "lost")
    restore(node, "log", f"--to={restored_to}")
    assert [node.call("get", key).get("state") for key in ("kept", "lost")] == ["completed", None]
    is_carrier_up = True

    def assert_stopped() -> None:
        assert (client.finish_due(), pending().held, effects) == (0, "stopped", {"charge": 1})
        assert [one["held"] for one in needing_a_person(node) if one["record"]["key"] == CALL["key"]] == ["stopped"]

    assert_stopped()
    box.run("cluster", *statement.split(), *node.admin_flags())
    assert_stopped()
    box.run("continue", *NAME, "--reason=cleared", *tenant_flags(node))
    assert until(lambda: checkout(**CALL), "the call", wait_s=20, tolerate=semel.Pending) == "parcel"
    assert effects == {"charge": 1, "ship": 1}
    assert not needing_a_person(node)


@pytest.mark.slow
@pytest.mark.parametrize("flags", [[], ["--all-recorded"]])
def test_other_names_are_held_until_the_stated_time(box: Sandbox, flags: list[str]) -> None:
    def answers() -> dict[str, str]:
        """Each time with new keys, because one that was held stays held."""
        key = next(keys)
        claims = {
            "plain": {},
            "window": {"formerly": [{"operation": "pay", "key": f"same-content-{key}", "window_s": WINDOW.seconds}]},
            "renamed": {"formerly": [{"operation": "old pay", "key": f"renamed-{key}"}]},
            "old code": {"record": {"operation": "old pay", "key": f"old-{key}"}},
        }
        return {name: node.claim(f"{name}-{key}", **fields)["answer"] for name, fields in claims.items()}

    def times_in(statement: str) -> list[datetime]:
        return [datetime.fromisoformat(time) for time in re.findall(r"\d{4}-\S+Z", statement)]

    def held_at(time: datetime) -> set[str]:
        node.kill().start(**clock(round((time - datetime.now(UTC)).total_seconds()))).wait_ready()
        found = answers()
        assert {*found.values()} <= {"new", "indeterminate"}
        return {name for name in found if found[name] != "new"}

    node, keys = start(box, **clock(-600)), itertools.count()
    node.complete("renamed", formerly=[{"operation": "old pay", "key": "renamed"}])
    box.run("backup", "--out=full", *node.admin_flags())
    restore(node, "full")
    stated = box.json("cluster", "end-quarantine", *flags, *node.admin_flags())["still_held"]
    assert stated in " ".join(box.run("cluster", "status", *node.admin_flags()).stdout.split())
    window_start, names_end = times_in(stated)

    # A stop doesn't count (R94), so both holds outlast it, and the stated times move.
    names = {"old code"} if flags else {"renamed", "old code"}
    stop = timedelta(days=2)
    assert held_at(datetime.now(UTC) + stop) == {"window", *names}
    for before, after in zip((window_start, names_end), times_in(node.status()["still_held"]), strict=True):
        assert abs(after - before - stop) < MARGIN

    # A confirmed one counts.
    node.confirms_time = True
    assert held_at(datetime.now(UTC) + stop + timedelta(days=4)) == set()
    assert not node.status().get("still_held")
