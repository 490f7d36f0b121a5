"""`semel resolve`, `investigate`, `stop` and `continue` name their subject, and run as the manual writes them."""

import re
import shlex

import pytest
from durable import Api, Call, interrupted, outcome
from kit import ROOT, Sandbox, start_dev

#: A command on a line of its own, or within a sentence. One that gives no name only mentions the command.
STEERING = re.compile(r"(?:^ *(?:\$ )?|`)semel ((?:stop|continue) [^-`\n](?:\\\n|[^`\n])*)", re.MULTILINE)


@pytest.fixture
def api(box: Sandbox) -> Api:
    node = start_dev(box)
    box.env["SEMEL_ENDPOINT"] = node.url
    return Api(node)


def held(api: Api, order: str, *steps: str) -> Call:
    call = Call(api, labels={"order": order})
    for step in steps:
        call.fail_step(step, may_have_acted=True, optional=step == "mail")
    call.fail()
    return call


def test_each_confirmation_names_its_subject(api: Api, box: Sandbox) -> None:
    api("policy/set", policy={"effect_ms_max": 0})
    for order, verdict in [("1101", "--no-effect"), ("1102", f"--completed={box.file('result', '1')}")]:
        held(api, order, "ship")
        said = box.run("resolve", f"order={order}", "--step=ship", verdict, "--evidence=the carrier").stderr
        assert f"Recorded for step `ship` of checkout order={order}: it " in said
    for verb, done in [("stop", "stopped"), ("continue", "continued")]:
        shown = box.run(verb, "order=1102", "--reason=r")
        assert f"{done} checkout order=1102" in shown.stderr and "indeterminate" not in shown.stdout


@pytest.mark.parametrize("flags", [[], ["--step=ship"]])
def test_a_reservation_keeps_colleagues_from_the_steps(api: Api, box: Sandbox, flags: list[str]) -> None:
    call = held(api, "7", "ship")
    said = box.run("investigate", "order=7", *flags, "--actor=ann", "--lease=5m").stderr
    assert "step `ship` of checkout order=7" in said
    verdict = {"record": call.name_of("ship"), "verdict": "completed", "outcome": outcome(1), "evidence": "e"}
    verdict["version"] = call.read("ship")["version"]
    assert api("resolve", **verdict, actor="bob")["code"] == "wrong_state"
    assert api("resolve", **verdict, actor="ann")["state"] == "completed"


def test_a_verdict_on_a_requests_only_step_checks_the_requests_version(api: Api, box: Sandbox) -> None:
    api("policy/set", policy={"effect_ms_max": 0})
    call = held(api, "7", "ship")
    resolve = ["resolve", "order=7", "--no-effect", "--evidence=the carrier"]
    assert "version_changed" in box.run(*resolve, "--version=1", status=1).stderr
    box.run(*resolve, f"--version={call.read()['version']}")
    assert call.read()["waits_for"] == "worker"


@pytest.mark.parametrize(
    ("command", "advice"),
    [
        ("resolve pay k --no-effect --evidence 30d", "says how you know"),
        ("release pay k --fence 1 --evidence 1h30m", "says how you know"),
        ("claim pay k --evidence 'the bank lists it'", "how long the key is remembered"),
        ("run pay k --evidence 'the bank lists it' -- true", "how long the key is remembered"),
    ],
)
def test_the_other_meaning_of_evidence_is_explained(api: Api, box: Sandbox, command: str, advice: str) -> None:
    assert advice in box.run(*shlex.split(command), status=2).stderr


def test_stop_and_continue_run_as_the_manual_writes_them(api: Api, box: Sandbox) -> None:
    pages = [page.read_text() for page in (ROOT / "docs").rglob("*.md")]
    commands = {
        line.replace("\\\n", " ") for page in pages for line in STEERING.findall(page) if "[OPTIONS]" not in line
    }
    assert len(commands) >= 8
    interrupted(api, labels={"order": "1234"})
    for words in map(shlex.split, sorted(commands)):
        if "=" not in words[1] and words[2].startswith("--"):
            # It covers only the function's calls that wait for this very decision.
            assert "no call of the function" in box.run(*words, status=1).stderr
            continue
        if "=" not in words[1]:
            user = words[words.index("--principal") + 1] if "--principal" in words else ""
            record = {"operation": words[1], "key": words[2], "principal": user}
            if "code" in api("get", record=record):
                Call(api, record=record)
        box.run(*words)
