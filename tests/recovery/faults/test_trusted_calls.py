"""The calls of a backup go on after one statement, and no other call does."""

import json
from collections import Counter
from datetime import timedelta

import pytest
from calls import NAME, connect, needing_a_person, semel, start, tenant_flags
from kit import Sandbox, until
from test_restore import clock
from test_restored_holds import restore

WAITING = [f"waiting-{number}" for number in range(20)]
STARTED = [f"started-{number}" for number in range(20)]


def test_waiting_and_started_calls_go_on_after_one_statement(box: Sandbox) -> None:
    def pay_and_ship(steps: semel.Steps, order: str) -> None:
        def paid() -> bool:
            if not is_paid:
                raise semel.Later(timedelta(days=7))
            return True

        steps.once("charge", lambda: effects.update([("charge", order)]))
        steps.retry("paid", paid)
        steps.once("ship", lambda: effects.update([("ship", order)]))

    def send(order: str) -> None:
        with pytest.raises(semel.Pending):
            checkout(order, key=order, principal="ann")

    def held() -> set[str]:
        return {one["record"]["key"] for one in needing_a_person(node) if one["record"]["operation"] == "checkout"}

    def trust_calls(status: int = 0) -> str:
        done = box.run("cluster", "trust-calls", *node.admin_flags(), status=status)
        return done.stdout + done.stderr

    def shipped() -> int:
        client.finish_due()
        return sum(count for (step, _), count in effects.items() if step == "ship")

    node = start(box, **clock(-600))
    client, effects, is_paid = connect(node), Counter[tuple[str, str]](), False
    checkout = client.durable("checkout")(pay_and_ship)
    for order in WAITING:
        send(order)
    for order in STARTED:
        checkout.start(order, key=order, principal="ann")
    assert "has lost no writes" in trust_calls(status=1)
    box.run("backup", "--out=full", *node.admin_flags())
    send("lost")
    restore(node, "full")

    # The lost call is sent again, and workers try the waiting ones, before the operator has stated anything.
    is_paid = True
    send("lost")
    box.run("continue", "checkout", "lost", NAME[-1], "--reason=charged in the gap", *tenant_flags(node))
    assert shipped() == 0
    assert "trust-calls" in box.run("cluster", "end-quarantine", "--all-recorded", *node.admin_flags()).stdout
    until(lambda: shipped() == 0 and held() == {*WAITING, *STARTED, "lost"}, "the held calls", wait_s=20)
    assert "semel cluster trust-calls" in box.run("list", "--needs-person", *tenant_flags(node)).stderr

    assert "has acted, finished or been cancelled in the gap" in trust_calls()
    trust_calls()
    assert json.dumps(node.api("audit", {}, "admin")).count("calls_trusted") == 1
    # Past the workers' backoff.
    node.kill().start(**clock(120)).wait_ready()
    until(lambda: shipped() >= len(WAITING + STARTED), "the parcels", wait_s=60)
    wanted = {(step, order): 1 for step in ("charge", "ship") for order in WAITING + STARTED}
    assert effects == {**wanted, ("charge", "lost"): 1}
    until(lambda: held() == {"lost"}, "only the lost call to be held", wait_s=20)
