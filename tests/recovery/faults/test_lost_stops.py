"""A stop that only the backup has is back before the first claim, however the cluster lost it."""

import shutil
from collections import Counter
from collections.abc import Callable

import pytest
from calls import CALL, NAME, backed_up, connect, needing_a_person, semel, start, tenant_flags
from kit import Node, Sandbox, until

#: Takes a copy of the node's state. Returns the function that replaces the node with it.
Disaster = Callable[[Node], Callable[[], Node]]


def rollback(node):
    shutil.copytree(node.kill().data, node.box.dir / "copy")
    node.start().wait_ready()

    def strike():
        shutil.rmtree(node.kill().data)
        shutil.copytree(node.box.dir / "copy", node.data)
        return node.start()

    return strike


def restored(node):
    node.box.run("restore", "log", "--data-dir=standby")
    return Node(node.box, 1, node.config, name="standby")


def standby(node):
    new = restored(node)

    def strike():
        node.kill()
        return new.start()

    return strike


def standby_without_the_log(node):
    strike = standby(node)

    def damage_and_strike():
        node.box.run("backup", "--now", *node.admin_flags())
        node.kill()
        for segment in sorted(node.box.dir.glob("log/*/log/*")):
            segment.unlink()
        return strike()

    return damage_and_strike


def take_over(node):
    new = restored(node).start()
    until(lambda: new.metric("semel_cluster_inactive"), "the copy to notice the original")

    def strike():
        node.kill().box.run("cluster", "take-over", *new.admin_flags())
        return new

    return strike


def cases():
    quick = [(rollback, "after", "resend"), (take_over, "before", "once")]
    every = [(d, b, f) for d in (rollback, standby, take_over) for b in ("before", "after") for f in ("once", "resend")]
    every += [(standby_without_the_log, began, "once") for began in ("before", "after")]
    return [pytest.param(*case, marks=() if case in quick else pytest.mark.slow) for case in every]


@pytest.mark.parametrize("disaster, began, first", cases())
def test_no_step_runs_after_a_lost_stop(box: Sandbox, disaster: Disaster, began: str, first: str) -> None:
    effects, is_provider_up = Counter[str](), False

    def charge(key: str) -> None:
        if not is_provider_up:
            raise semel.NoEffect("the provider is down")
        effects["charge"] += 1

    def body(steps: semel.Steps) -> None:
        if first == "once":
            steps.once("reserve", lambda: effects.update(["reserve"]))
        else:
            steps.resend("reserve", lambda key: effects.update(["reserve"]), within=3600)
        # A quarantine alone lets a resend run.
        steps.resend("charge", charge, within=3600)

    def held(node: Node) -> str | None:
        """Why the call waits, or None while it is owned or the node refuses claims."""
        with pytest.raises((semel.Pending, semel.InProgress, semel.Unreachable, semel.Refused)) as raised:
            connect(node).durable("checkout")(body)(**CALL)
        return getattr(raised.value, "held", None)

    node = start(box, '[backup]\nurl = "log"')
    if began == "before":
        held(node)
    backed_up(node, "kept")
    strike = disaster(node)
    if began == "after":
        held(node)
    box.run("stop", *NAME, "--reason=fraud", *tenant_flags(node))
    backed_up(node, "lost")
    is_provider_up = True

    node = strike()
    assert (until(lambda: held(node), "a reason", wait_s=30), effects) == ("stopped", {"reserve": 1})
    assert node.metric("semel_in_doubt")
    # A repeat that had to wait for the gate would race with the first claims.
    assert "could not check the backup" not in node.log.read_text()

    def listed() -> list[str]:
        return [one["held"] for one in needing_a_person(node) if one["record"]["key"] == CALL["key"]]

    assert until(listed, "the call to need a person", wait_s=30) == ["stopped"]
    if first == "once" and began == "after":
        # The call remembers that it may have lost steps.
        box.run("continue", *NAME, "--reason=cleared", *tenant_flags(node))
        assert until(lambda: held(node), "a reason", wait_s=30) != "stopped"
    else:
        box.run("cluster", "end-quarantine", "--all-recorded", *node.admin_flags())
        assert held(node) == "stopped"
    assert effects == {"reserve": 1}
