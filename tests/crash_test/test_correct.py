"""Correct applications pass, and with the verdicts that their `on_failure` promises."""

import pytest
from conftest import PYTHON, USERS
from test_mistakes import MISTAKES


def check(report, verdicts):
    assert (report["status"], report["passed"]) == (0, True)
    assert set(report["verdicts"].values()) == verdicts


def test_a_kill_after_the_effect_is_held_and_one_before_the_claim_is_not(shop):
    only = "--only=kill-before-claim,kill-before-complete,kill-after-complete,overlap,other-user"
    report = shop.report("hold", "mails", only)
    check(report, {"once", "held", "untested"})
    assert list(report["verdicts"].values()) == ["once", "once", "held", "once", "once", "untested"]
    assert report["scenarios"]["kill-before-complete"]["effects"] == {"mails": 1}


def test_the_calls_of_the_proxy_are_seen(shop):
    report = shop.report("unprotected", "mails", "--proxy", "--only=kill-after-begin,dropped-connection")
    check(report, {"once", "held"})
    effects = {name: scenario["effects"]["mails"] for name, scenario in report["scenarios"].items()}
    assert effects == {"plain": 1, "kill-after-begin": 0, "dropped-connection": 1}


def test_each_call_of_a_shared_request_is_a_point(shop):
    report = shop.report("calls_in_one_request", "charges", "--only=kill-before-complete-2")
    check(report, {"once"})
    scenario = report["scenarios"]["kill-before-complete-2"]
    events = [event["event"] for event in scenario["timeline"]]
    killed = events.index("the application is killed")
    assert events[killed - 2 : killed] == ["store: complete a → ok", "store: complete b → not answered"]
    assert scenario["effects"] == {"charges": 3}


@pytest.mark.slow
def test_a_whole_run_has_the_scenario_for_each_mistake(shop):
    report = shop.report("hold", "mails", *USERS)
    check(report, {"once", "held"})
    assert {scenario for _, _, scenario, *_ in MISTAKES} <= report["verdicts"].keys()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("application", "effects", "options", "verdicts"),
    [
        ("resend", "charges", [], {"once"}),
        ("receipt", "orders", [], {"once"}),
        ("shared_requests", "charges", [], {"once"}),
        ("record_for_each_effect", "orders charges mails", [], {"once", "held"}),
        ("unprotected", "mails", ["--proxy"], {"once", "held"}),
        ("hold", "mails", ["--proxy"], {"once", "held"}),
        ("key_table", "orders", ["--without-semel"], {"once"}),
        ("outbox", "orders", ["--without-semel"], {"once"}),
        pytest.param(f"{PYTHON} -m uvicorn checkout:app --port $PORT", "orders", [], {"once"}, id="fastapi"),
    ],
)
def test_a_whole_run_raises_no_alarm(shop, application, effects, options, verdicts):
    check(shop.report(application, effects, *USERS, *options), verdicts)


@pytest.mark.slow
def test_a_session_that_a_restart_ends_is_undecided_without_a_login(shop):
    shop.box.file("login.http", "POST /orders\n")
    login = "Cookie: session=$(cat session-$PORT)"
    options = ["sessions_in_memory", "mails", "--request", "login.http", "--only=kill-after-complete,concurrent"]
    check(shop.report(*options, "--login", login), {"once"})
    first_session = "Cookie: session=$(cp -n session-$PORT first; cat first)"
    report = shop.report(*options, "--login", first_session)
    assert (report["status"], report["verdicts"]["kill-after-complete"]) == (2, "untested")
