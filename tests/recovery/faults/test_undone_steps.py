"""An optional step that has failed, in a call that then undoes it."""

from collections import Counter
from contextlib import suppress

import pytest
from calls import CALL, NAME, connect, needing_a_person, semel, start, tenant_flags
from kit import Sandbox, until
from test_restore import clock


@pytest.mark.parametrize(("undo", "ending"), [("once", "declined"), ("once", "returned"), ("retry", "returned")])
@pytest.mark.parametrize("kind", ["once", pytest.param("resend", marks=pytest.mark.slow)])
def test_an_optional_step_never_runs_after_its_undo(box: Sandbox, kind: str, undo: str, ending: str) -> None:
    node = start(box)
    client, effects, is_provider_up = connect(node), Counter[str](), False

    @client.durable("checkout")
    def checkout(steps: semel.Steps, order: str) -> str:
        def grant(*_: str) -> None:
            if not is_provider_up:
                raise TimeoutError if kind == "resend" else semel.NoEffect("the provider is down")
            effects[f"grant {order}"] += 1

        getattr(steps, kind)("grant", grant, optional=True, **({"within": 23 * 3600} if kind == "resend" else {}))
        if order == "paid":
            return "paid"
        getattr(steps, undo)("revoke", lambda: effects.update([f"revoke {order}"]))
        if ending == "declined":
            raise semel.Declined("card_declined")
        return "revoked"

    assert checkout("paid", key="cart-8", principal="ann") == "paid"
    if ending == "declined":
        with pytest.raises(semel.Declined):
            checkout("refused", **CALL)
    else:
        assert checkout("refused", **CALL) == "revoked"

    # The paid order shows that a worker would have run the step by now.
    is_provider_up = True
    node.kill().start(**clock(600)).wait_ready()
    until(client.finish_due, "the paid order to be due")
    client.finish_due()
    assert effects == {"revoke refused": 1, "grant paid": 1}
    call, step = sorted(needing_a_person(node), key=lambda one: one["record"]["operation"])
    assert (step["record"]["operation"], step["step_of"], call["held"]) == ("grant", call["record"], "step")
    assert call["record"]["key"] == CALL["key"]

    if kind == "resend":
        box.run("policy", "set", "--operation=grant", "effect_ms_max=0", *tenant_flags(node))
    box.run("resolve", *NAME, "--step=grant", "--evidence=revoked", "--declined", *tenant_flags(node))
    node.kill().start(**clock(1200)).wait_ready()
    client.finish_due()
    assert effects == {"revoke refused": 1, "grant paid": 1}
    assert not needing_a_person(node)
    assert not node.api("list", {"state": "indeterminate"})["records"]


def test_one_decision_retries_the_optional_steps_of_a_function(box: Sandbox) -> None:
    node = start(box)
    client, mails, is_provider_up = connect(node), Counter[str](), False

    def order(steps: semel.Steps, name: str) -> None:
        def mail() -> None:
            if not is_provider_up:
                raise semel.NoEffect("the mail server is down")
            mails[name] += 1

        steps.once("mail", mail, optional=True)
        steps.once("ship", lambda: None)

    checkout, other = client.durable("checkout")(order), client.durable("other")(order)
    for key in ("cart-6", "cart-7", "cart-8"):
        checkout(key, key=key, principal="ann")
    other("other", **CALL)
    box.run("stop", *NAME, "--reason=fraud", *tenant_flags(node))

    is_provider_up = True
    assert box.json("continue", "checkout", "--reason=nothing undoes it", *tenant_flags(node)) == {"continued": 2}
    node.kill().start(**clock(600)).wait_ready()
    until(lambda: (client.finish_due(), len(mails) >= 2)[1], "both calls to be due")
    assert mails == {"cart-6": 1, "cart-8": 1}
    box.run("continue", "checkout", "--reason=again", *tenant_flags(node), status=1)


@pytest.mark.parametrize("crash_in", ["charge", "mail", "pause", "ship", "end"])
def test_a_deploy_puts_an_optional_step_last_without_a_divergence(box: Sandbox, crash_in: str) -> None:
    """The upgrade step of the changelog, for a call that the old code has left at each point."""
    node = start(box)
    client, effects, is_deployed = connect(node), Counter[str](), False

    def reach(point: str) -> None:
        if point == crash_in and not is_deployed:
            raise semel.NoEffect("the deploy") if point in ("charge", "mail", "ship") else RuntimeError("the deploy")
        effects[point] += point in ("charge", "mail", "ship")

    @client.durable("checkout")
    def checkout(steps: semel.Steps) -> str:
        steps.once("charge", lambda: reach("charge"))
        is_mail_last = is_deployed and steps.added("ship")
        if not is_mail_last:
            steps.once("mail", lambda: reach("mail"), optional=True)
            reach("pause")
        steps.once("ship", lambda: reach("ship"))
        if is_mail_last:
            steps.once("mail", lambda: reach("mail"), optional=True)
        reach("end")
        return "shipped"

    with suppress(semel.SemelError, semel.NoEffect):
        checkout(**CALL)
    is_deployed = True
    assert checkout(**CALL) == "shipped"
    assert +effects == {"charge": 1, "ship": 1} | ({} if crash_in == "mail" else {"mail": 1})
