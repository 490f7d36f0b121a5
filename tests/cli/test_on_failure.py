"""The recovery settings in `semel run` and in the record commands."""

import hashlib
import json
import re
import uuid

import pytest
from kit import request
from test_settle import CALL, DECLINED

RESEND = ["--on-failure=resend", "--resend-for=24h"]
FAILS_ONCE = "echo $SEMEL_ATTEMPT $SEMEL_RECOVERING $SEMEL_DOWNSTREAM_UUID >> ran; $SEMEL_RECOVERING"


@pytest.mark.parametrize(
    ("flags", "policy"),
    [
        (RESEND, []),
        (["--on-failure=retry"], []),
        ([], ["on_failure=retry"]),
        ([], ["on_failure=resend", "resend_for=1d"]),
    ],
)
def test_a_failed_job_runs_again(cli, flags, policy):
    cli.policy("attempts_max=2", *policy)
    assert "may run again" in cli.run(FAILS_ONCE, *flags, status=1).stderr
    assert "owner_may_act" in cli("resolve", "--no-effect", "--evidence=not found", status=1).stderr
    cli.run("another command", *flags, status=65)
    cli.run(FAILS_ONCE, *flags)
    cli.run(FAILS_ONCE, *flags)
    key = uuid.UUID(bytes=hashlib.sha256(cli.record()["downstream_key"].encode()).digest()[:16], version=4)
    assert cli.read("ran") == f"1 false {key}\n2 true {key}\n"


def test_a_later_run_cannot_loosen_hold(cli):
    cli.policy("on_failure=retry")
    assert "the key is held" in cli.run(FAILS_ONCE, "--on-failure=hold", status=1).stderr
    cli.run(FAILS_ONCE, status=69)


def test_no_effect_speaks_for_one_attempt(cli):
    script, flags = "exit $SEMEL_ATTEMPT", ["--on-failure=retry", "--no-effect-status=2"]
    cli.run(script, *flags, status=1)
    assert "an earlier run may have acted" in cli.run(script, *flags, status=2).stderr
    cli.run("another command", *flags, status=65)


def test_a_job_keeps_its_service_and_command(cli):
    cli.run("exit 1", "--keep-request", status=1, SEMEL_SERVICE="cron")
    record = cli.record()
    assert record["service"] == "cron"
    assert json.loads(record["kept_request"]) == {"command": ["sh", "-c", "exit 1"], "directory": str(cli.box.dir)}


@pytest.mark.parametrize(
    ("flags", "advice"),
    [
        (["--on-failure=resend"], "--resend-for 23h"),
        (["--on-failure=retry", "--resend-for=1h"], "--resend-for 23h"),
        (["--resend-for=1h"], "on_failure=resend"),
        (["--on-failure=resend", "--resend-for=1s"], "effect_ms_max"),
        (["--on-failure=again"], "resend"),
        (["--service=two words"], "spaces"),
    ],
)
def test_a_wrong_setting_is_refused_before_the_claim(cli, flags, advice):
    for done in (cli.run("echo ran", *flags, status=None), cli("claim", *flags, status=None)):
        assert done.returncode in (1, 2) and advice in done.stderr and not done.stdout
    assert cli.record()["code"] == "not_found"


def test_a_job_that_cannot_keep_its_promise_does_not_run(cli):
    assert "receipt helper" in cli.run("echo ran", "--on-failure=receipt", status=2).stderr
    assert cli.run("echo ran #" + "x" * 70_000, "--keep-request", status=None).returncode in (1, 2)
    assert cli.record()["code"] == "not_found"


@pytest.mark.parametrize(("flag", "answer"), [("--ended", "new"), ("--in-flight", "in_progress")])
def test_retry_waits_unless_the_attempt_has_ended(cli, flag, answer):
    cli("suspend", flag, "--fence", cli.json("claim", "--on-failure=retry")["fence"])
    assert "owner_may_act" in cli("resolve", "--no-effect", "--evidence=not found", status=1).stderr
    assert cli.json("claim", "--on-failure=retry")["answer"] == answer


def test_get_and_list_say_what_happens_next(cli):
    flags = [*RESEND, "--service=shop", "--keep-request", "--request", cli.box.file("r.json", '{"amount": 5}')]
    cli("suspend", "--in-flight", "--fence", cli.json("claim", *flags)["fence"])
    fence = cli.box.json("claim", cli.operation, "held", SEMEL_SERVICE="")["fence"]
    cli.box.run("suspend", cli.operation, "held", "--fence", fence)
    at = cli.record()["next_at"]
    shown = dict(re.findall(r"(.+?)  +(.*)", cli("get", "--with-outcome", "--details").stdout))
    expected = {"service": "shop", "attempt": "1", "next": "retry", "next at": at, "kept request": '{"amount":5}'}
    assert expected.items() <= shown.items()
    for service, cells in [("sh*", f" k .* shop +resend from {at}"), ("", " held .* resolve")]:
        _, row = cli.box.run("list", "--operation", cli.operation, "--service", service).stdout.splitlines()
        assert re.search(cells, row)
    assert "wrong_state" in cli("investigate", "--service=other", status=1).stderr
    assert cli.json("investigate", "--service=shop", "--resend")["resend_ms_left"] > 0


def test_an_optional_step_that_never_ran_stays_open_until_its_call_may_have_undone_it(cli, node):
    def shown():
        page = request(f"{node.admin}/console/record?operation={cli.operation}&key={mail['key']}").text
        return cli.box.in_terminal("list", "--operation", cli.operation) + page

    order = {"operation": f"order-{uuid.uuid4()}", "key": "k"}
    grant = node.api("claim", {"record": order, "lease_ms": 600_000} | CALL)
    mail = {"operation": cli.operation, "key": grant["downstream_key"]}
    step_of = {"record": order, "fence": grant["fence"]}
    claim = {"record": mail, "request": {}, "on_failure": "hold", "step_of": step_of | {"optional": True}}
    node.api("release", {"record": mail, "fence": node.api("claim", claim)["fence"], "evidence": "not sent"})
    assert "Nothing will run the step" not in shown() and "(open)" in shown()
    undo = mail | {"operation": f"undo-{uuid.uuid4()}"}
    fence = node.api("claim", claim | {"record": undo, "step_of": step_of})["fence"]
    node.api("complete", {"record": undo, "fence": fence, "outcome": {"status": 200}})
    node.api("complete", step_of | {"outcome": DECLINED})
    assert "Nothing will run the step" in shown() and "(held)" in shown()


def test_text_shows_on_lapse_only_where_a_policy_sets_it(cli, node):
    cli("claim")
    texts = [cli.box.run("policy", "get").stdout, cli("get", "--details").stdout]
    for text in [*texts, request(f"{node.admin}/console/tenants").text]:
        assert "lease" in text and not re.search("on.lapse", text), text
    assert cli.box.json("policy", "get")["policy"]["on_lapse"] == cli.json("get")["on_lapse"] == "hold"
    # It then keeps the tenant's `on_failure` from applying, which a person must be able to find.
    text = cli.box.run("policy", "set", "--operation", cli.operation, "on_lapse=hold").stdout
    assert len(re.findall("on.lapse", text)) == 1
    assert "on_lapse" in request(f"{node.admin}/console/tenants?operation={cli.operation}").text


def test_a_missing_receipt_frees_a_record_of_the_named_service(cli):
    cli("suspend", "--in-flight", "--fence", cli.json("claim", "--on-failure=receipt", "--service=shop")["fence"])
    verdict = ["--no-effect", "--basis=receipt", "--evidence=no row"]
    assert "wrong_state" in cli("resolve", *verdict, "--service=other", status=1).stderr
    assert cli.json("resolve", *verdict, "--service=shop")["state"] == "absent"
