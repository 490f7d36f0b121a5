"""A restore that falls into a call whose optional step has failed."""

from collections import Counter
from contextlib import suppress

import pytest
from calls import CALL, connect, needing_a_person, semel, start
from kit import Sandbox, until
from test_restore import clock
from test_restored_holds import restore

#: When the backup is taken, and when the cluster is lost.
LATER_BACKUPS = [("charge", "charged"), ("charge", "end"), ("mail", "end"), ("end", "end")]


@pytest.mark.parametrize("kind", ["resend", pytest.param("once", marks=pytest.mark.slow)])
@pytest.mark.parametrize(
    ("kept", "lost"), [("start", "end"), *(pytest.param(*one, marks=pytest.mark.slow) for one in LATER_BACKUPS)]
)
def test_a_mail_that_was_not_sent_is_sent_or_listed(box: Sandbox, kept: str, lost: str, kind: str) -> None:
    node = start(box, **clock(-600))
    client, effects, is_over = connect(node), Counter[str](), False

    def reach(moment: str) -> None:
        if moment == kept and not is_over:
            box.run("backup", "--out=full", *node.admin_flags())
        if moment == lost and not is_over:
            restore(node, "full")

    def act(step: str) -> None:
        reach(step)
        if step == "mail" and not is_over:
            raise semel.NoEffect("the mail server is down")
        effects[step] = 1 if kind == "resend" else effects[step] + 1

    @client.durable("checkout")
    def checkout(steps: semel.Steps) -> str:
        for step in ("charge", "mail"):
            options = {"within": 23 * 3600} if kind == "resend" else {}
            getattr(steps, kind)(step, lambda *_, step=step: act(step), optional=step == "mail", **options)
            reach("charged" if step == "charge" else "end")
        return "paid"

    def is_listed() -> bool:
        return any(one["record"]["operation"] == "checkout" for one in needing_a_person(node))

    reach("start")
    with suppress(semel.Pending):
        checkout(**CALL)
    is_over = True
    # A request needs a person once no retry has come for 15 minutes.
    node.kill().start(**clock(1200)).wait_ready()

    def is_sent_or_listed() -> bool:
        client.finish_due()
        return bool(effects["mail"]) or is_listed()

    # One pass gives the call its result, and a later one retries the step.
    until(is_sent_or_listed, "the mail to be sent or listed")

    with suppress(semel.Pending):
        checkout(**CALL)

    def is_settled() -> bool:
        client.finish_due()
        return effects["mail"] == 1 or (kind == "once" and is_listed())

    until(is_settled, "a worker to send the mail, after the result")
    assert effects["charge"] == 1
