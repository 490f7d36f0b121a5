"""Durable functions, which a worker must finish."""

import pytest
from conftest import USERS
from test_dependencies import check, run


def test_a_worker_finishes_what_nobody_retries(shop):
    report = run(shop, "checkout", "charges mails", "--only=abandon-after-claim-2", module="functions")
    assert list(report["verdicts"].values()) == ["once", "once"]
    events = "\n".join(event["event"] for event in report["scenarios"]["abandon-after-claim-2"]["timeline"])
    assert events.index("complete checkout") < events.index("the retry is sent")
    assert "store: due" not in events
    assert report["places"] == {"charges": "in the resend step `charge`", "mails": "in the once step `mail`"}


def test_the_202_of_a_pending_call_is_no_result_even_if_the_call_has_just_ended(shop):
    report = run(shop, "required_mail start", "charges mails", "--only=kill-before-complete", module="functions")
    assert (report["status"], report["verdicts"]["kill-before-complete"]) == (0, "once")
    events = [event["event"] for event in report["scenarios"]["kill-before-complete"]["timeline"]]
    assert [event for event in events if " gets " in event][-1] == "the retry gets 201"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("function", "scenario", "words"),
    [
        ("without_a_worker", "abandon-after-claim-2", "No worker asks"),
        ("branch_outside_steps", "abandon-after-claim-2", "took another path"),
        ("branch_outside_steps", "kill-after-provider.1", "invoice"),
    ],
)
def test_a_request_that_cannot_finish_is_stuck(shop, function, scenario, words):
    check(run(shop, function, "charges", "--only", scenario, module="functions"), scenario, "stuck", words)


@pytest.mark.slow
def test_a_value_that_a_retry_lacks_is_named(shop):
    report = run(shop, "result_in_a_variable", "charges mails", "--only=kill-before-complete", module="functions")
    check(report, "kill-before-complete", "changed", "charge was set, then null")


@pytest.mark.slow
@pytest.mark.parametrize("function", ["checkout", "required_mail"])
def test_a_whole_run_raises_no_alarm(shop, function):
    report = run(shop, function, "charges mails", *USERS, module="functions")
    assert (report["status"], set(report["verdicts"].values())) == (0, {"once", "held"})
    assert report["verdicts"]["abandon-after-claim-2"] == "once"
