"""A deploy that replaces a step, after a restore that has lost the old one."""

from collections import Counter

import pytest
from calls import CALL, NAME, connect, needing_a_person, semel, start, tenant_flags
from kit import Sandbox
from test_restore import clock
from test_restored_holds import restore


@pytest.mark.parametrize("kept", ["ordered", pytest.param("nothing", marks=pytest.mark.slow)])
def test_added_holds_a_call_that_may_have_lost_steps_until_it_is_continued(box: Sandbox, kept: str) -> None:
    node = start(box, **clock(-600))
    client, effects, is_deployed = connect(node), Counter[str](), False

    def reach(moment: str) -> None:
        if moment == kept and not is_deployed:
            box.run("backup", "--out=full", *node.admin_flags())

    @client.durable("checkout")
    def checkout(steps: semel.Steps) -> None:
        steps.resend("order", lambda _: None, within=23 * 3600)
        reach("ordered")
        name = "new charge" if is_deployed and steps.added("new charge") else "charge"
        steps.resend(name, lambda _: effects.update([name]), within=23 * 3600)

    reach("nothing")
    checkout(**CALL)
    restore(node, "full")
    is_deployed = True
    with pytest.raises(semel.Pending, match="a restore may have lost steps") as raised:
        checkout(**CALL)
    assert (raised.value.held, effects) == ("code", {"charge": 1})
    assert "checkout" in [one["record"]["operation"] for one in needing_a_person(node)]

    box.run("continue", *NAME, "--reason=the first charge is refunded", *tenant_flags(node))
    checkout(**CALL)
    assert effects == {"charge": 1, "new charge": 1}
