"""Each command that `semel get` suggests runs as printed, does what it says, and does that only to what it names.

Every shape of request is made once for each of its commands, under ordinary names and under odd ones.
"""

import base64
import itertools
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

import pytest
from durable import Api, Call
from kit import SEMEL, Sandbox, start_dev, with_own_words

NAMES = ["it's $HOME", "-x y", "plain", 'a`b" \\', "<b>;*=--"]
RESULT = '{"id": "p_1"}'
Name = dict[str, str]


@dataclass
class Request:
    record: Name
    #: What each command is about, in order: its meaning, its record, and words of that record's full name.
    commands: list[tuple[str, Name, str]]
    #: What no command may change.
    bystanders: list[Name] = field(default_factory=list)


class Shapes:
    def __init__(self, api: Api, odd: str) -> None:
        self.api, self.odd, self.numbers = api, odd, itertools.count(1101)

    def call(self, operation: str = "checkout", **fields: Any) -> Call:
        self.number = next(self.numbers)
        labels = {"order": f"{self.number}{self.odd}"}
        call = Call(self.api, f"{self.odd} {operation}", key=f"{self.odd}{self.number}", labels=labels, **fields)
        call.run("charge")
        return call

    def key(self, operation: str) -> Name:
        record = {"operation": operation, "key": f"{self.odd}{next(self.numbers)}", "principal": self.odd}
        self.api("suspend", record=record, fence=self.api("claim", record=record, request=1)["fence"], in_flight=True)
        return record

    def verdicts(self, call: Call, step: str) -> list[tuple[str, Name, str]]:
        meanings = ["It happened", "It didn't", "It was refused"]
        return [(meaning, call.name_of(step), f"checkout order={self.number}") for meaning in meanings]

    def link(self, *inner: Call) -> Call:
        outer = self.call("batch", supports=["calls"])
        links = []
        for place, call in enumerate(inner):
            claim = outer.step_claim("semel.call", method="retry", link={"call": call.record})
            claim["record"]["key"] += f"/{place:064}"
            links.append({"record": claim["record"], "fence": self.api("claim", **claim)["fence"]})
        for link in links:
            self.api("suspend", **link)
        outer.fail()
        return outer

    def plain_key(self) -> Request:
        record = self.key(f"{self.odd} payout")
        return Request(record, [(meaning, record, record["key"][-4:]) for meaning in ("It happened", "It didn't")])

    def route(self) -> Request:
        record = self.key(f"POST /orders/{self.odd.replace(' ', '%20')}")
        return Request(record, [(meaning, record, record["key"][-4:]) for meaning in ("It happened", "It didn't")])

    def step(self) -> Request:
        call = self.call()
        call.fail_step(self.odd, may_have_acted=True)
        call.fail()
        return Request(call.record, self.verdicts(call, self.odd))

    def stopped(self, method: str = "hold") -> Request:
        call = self.call()
        call.fail_step(self.odd, may_have_acted=method == "retry", method=method)
        call.fail()
        self.api("stop", record=call.record, reason="fraud")
        name = f"checkout order={self.number}"
        return Request(call.record, [("Let it go on", call.record, name), ("Give it up", call.name_of(self.odd), name)])

    def stopped_at_a_read(self) -> Request:
        return self.stopped("retry")

    def question(self) -> Request:
        call = self.call(supports=["later"])
        step = call.start(self.odd, method="retry")
        self.api("suspend", record=step["record"], fence=step["fence"], needs_person=True, reason="paid 5 of 9")
        call.fail()
        name = f"checkout order={self.number}"
        verdicts = [(meaning, step["record"], name) for meaning in ("It has a result", "It was refused")]
        return Request(call.record, [*verdicts, ("Let it go on", call.record, name)])

    def inner_calls(self) -> Request:
        done, calls, commands = self.call(), [], []
        done.run(self.odd)
        for _ in range(2):
            calls.append(self.call())
            calls[-1].fail_step(self.odd, may_have_acted=True)
            calls[-1].fail()
            commands += self.verdicts(calls[-1], self.odd)
        return Request(self.link(done, *calls).record, commands, [done.name_of(self.odd)])

    def stopped_inner_call(self) -> Request:
        inner = self.call()
        inner.fail()
        self.api("stop", record=inner.record, reason="fraud")
        commands = [("Let it go on", inner.record, f"checkout order={self.number}")]
        return Request(self.link(inner).record, commands)

    def wrong_verdict(self) -> Request:
        call = self.call()
        call.fail_step(self.odd, may_have_acted=True)
        call.fail()
        step = call.name_of(self.odd)
        verdict = {"verdict": "completed", "outcome": {"status": 200, "body_text": "1"}, "evidence": "the portal"}
        self.api("resolve", record=step, version=call.read(self.odd)["version"], **verdict)
        for _ in range(2):
            call.attempt()
            call.reach("charge")
            call.reach(self.odd)
            call.fail()
        return Request(call.record, [("Correct it", step, f"checkout order={self.number}")])

    def diverged(self) -> Request:
        """Skipping a step can repeat an effect, so nothing suggests that."""
        call = self.call()
        call.fail()
        call.attempt()
        assert "diverged" in call.finish()["detail"]
        call.fail()
        return Request(call.record, [])


SHAPES: list[Callable[[Shapes], Request]] = [
    Shapes.plain_key,
    Shapes.route,
    Shapes.step,
    Shapes.stopped,
    Shapes.stopped_at_a_read,
    Shapes.question,
    Shapes.inner_calls,
    Shapes.stopped_inner_call,
    Shapes.wrong_verdict,
    Shapes.diverged,
]


def suggestions(box: Sandbox, record: Name) -> Iterator[tuple[str, str, str]]:
    """The meaning of each command, the line that introduces it, and the command with its placeholders filled."""
    user = [f"--principal={record['principal']}"] if "principal" in record else []
    heading = ""
    for line in box.run("get", "--details", *user, "--", record["operation"], record["key"]).stderr.splitlines():
        if found := re.fullmatch(r"  ([^:]+): +semel (.*)", line):
            command = with_own_words(found[2]).replace("=STATUS", "=201").replace("=TYPE", "=application/json")
            yield found[1], heading, f"{SEMEL} {command}"
        else:
            heading = line


def has_happened(meaning: str, record: Any) -> bool:
    match meaning:
        case "It happened" | "It has a result" | "Correct it":
            return record["outcome_kind"] == "success" and b"p_1" in base64.b64decode(record["outcome"]["body"])
        case "It was refused" | "Give it up":
            return bool(record["outcome_kind"] == "refusal")
        case "It didn't":
            return record.get("code") == "not_found"
        case _:
            return "held" not in record


@pytest.fixture
def api(box: Sandbox) -> Api:
    node = start_dev(box)
    box.env["SEMEL_ENDPOINT"] = node.url
    box.file("RESULT_FILE", RESULT)
    Api(node)("policy/set", policy={"effect_ms_max": 0})
    return Api(node)


@pytest.mark.parametrize("odd", [*NAMES[:2], *(pytest.param(name, marks=pytest.mark.slow) for name in NAMES[2:])])
def test_each_command_runs_as_printed_and_changes_only_its_subject(box: Sandbox, api: Api, odd: str) -> None:
    shapes = Shapes(api, odd)
    for shape in SHAPES:
        for place in range(max(len(shape(shapes).commands), 1)):
            request = shape(shapes)
            shown = list(suggestions(box, request.record))
            assert [one[0] for one in shown] == [one[0] for one in request.commands], (shape, shown)
            if not shown:
                continue
            (meaning, heading, command), (_, subject, name) = shown[place], request.commands[place]
            assert name in heading, (shape, heading)
            others = [record for _, record, _ in request.commands if record not in (subject, request.record)]
            others = [record for record in others + request.bystanders if meaning != "Let it go on"]
            before = [api("get", record=record).get("version") for record in others]

            version = f"--version={api('get', record=subject)['version']} "
            assert version in command, (shape, command)
            stale = box.run("-c", command.replace(version, "--version=1 "), binary="/bin/sh", status=None)
            assert "version_changed" in stale.stderr, (shape, command)
            box.run("-c", command, binary="/bin/sh")
            assert has_happened(meaning, api("get", record=subject, with_outcome=True)), (shape, command)
            assert [api("get", record=record).get("version") for record in others] == before, (shape, command)


def test_an_inner_call_is_opened_by_its_label_and_a_shared_step_name_lists_the_choices(box: Sandbox, api: Api) -> None:
    request = Shapes(api, "x").inner_calls()
    story = box.run("get", "order=1104x").stdout
    assert "2 calls inside it" in story and re.search(r"(?m)^  x checkout order=1103x +held", story), story
    shown = box.run("get", "order=1103x")
    assert shown.stdout.startswith("x checkout order=1103x: held") and "Part of: x batch order=1104x" in shown.stdout
    assert "1102" not in shown.stdout + shown.stderr
    refused = box.run("resolve", "order=1104x", "--step=x", "--no-effect", "--evidence=e", status=None)
    assert refused.returncode != 0 and "x checkout order=1103x is 'x checkout' x1103" in refused.stderr
    step = request.commands[-1][1]
    assert "the step `x` of x checkout order=1103x" in box.run("get", step["operation"], step["key"]).stdout


def test_inner_calls_without_labels_of_their_own_go_by_their_keys(api: Api) -> None:
    calls = [Call(api, "fulfil", labels={"shop": "north"}) for _ in range(2)]
    for call in calls:
        call.fail_step("ship", may_have_acted=True)
        call.fail()
    [view] = api("describe", records=[Shapes(api, "x").link(*calls).record], detailed=True)["views"]
    names = [f"step `ship` of fulfil shop=north (key {call.key})" for call in calls]
    assert [advice["subject"] for advice in view["advice"]] == names


def test_a_list_says_continue_where_that_is_enough(box: Sandbox, api: Api) -> None:
    shapes = Shapes(api, "x")
    for shape, words in [
        (shapes.step, "resolve a step"),
        (shapes.question, "continue, or resolve a step"),
        (shapes.stopped_inner_call, "continue an inner call"),
    ]:
        assert api("describe", records=[shape().record])["views"][0]["next"] == words


def test_get_on_a_plain_key_starts_with_the_summary_and_keeps_the_fence_for_details(box: Sandbox, api: Api) -> None:
    record = {"operation": "payout", "key": "k"}
    api("suspend", record=record, fence=api("claim", record=record, request=1)["fence"], reason="the bank timed out")
    brief, whole = (box.run("get", "payout", "k", *flags).stdout for flags in ([], ["--details"]))
    for text in (brief, whole):
        title, summary, cause, *_ = text.splitlines()
        assert title == "payout k: held" and "took effect" in summary and "the bank timed out" in cause
        assert "indeterminate" not in text
    assert not re.search("fence|phase|lease", brief) and "fence" in whole
