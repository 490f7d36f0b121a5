"""Who a request waits for, and that every action on its page works, in generated states."""

import base64
import itertools
import random
import re
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from html import unescape
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest
from durable import Api, Call, interrupted, outcome
from kit import Node, Sandbox, need, request, start_dev, until

VERDICTS = {"completed", "no_effect", "declined"}


@pytest.fixture
def api(box: Sandbox) -> Api:
    node = start_dev(box)
    box.env |= {"SEMEL_ENDPOINT": node.url, "SEMEL_ADMIN_ENDPOINT": f"http://{node.admin}"}
    return Api(node)


class Person:
    """Uses the console without JavaScript."""

    def __init__(self, node: Node) -> None:
        self.url = f"http://{node.admin}"
        self.headers = {"origin": self.url, "cookie": node.get("/console/live").headers["set-cookie"].split(";")[0]}

    def page(self, record: dict[str, str]) -> str:
        return request(f"{self.url}/console/record?{urlencode(record)}", headers=self.headers).text

    def choices(self, record: dict[str, str]) -> dict[tuple[str, str], dict[str, str]]:
        """The filled-in form of each action on a request's page, by the action and its record's operation."""
        found = {}
        for form in re.findall(r"<form.*?</form>", self.page(record), re.DOTALL):
            fields = {name: unescape(value) for name, value in re.findall(r'"hidden" name="(\w+)" value="(.*?)"', form)}
            typed = ["result", "body", "evidence", "reason", "removed", "other_shape"]
            fields = {name: "1" for name in typed if f'name="{name}"' in form} | fields
            for name, action in re.findall(r'name="(verdict|decision)" value="(?!unknown)(\w+)"', form):
                found[action, fields["operation"]] = fields | {name: action}
        return found

    def send(self, fields: dict[str, str]) -> None:
        url = f"{self.url}/console/{'resolve' if 'verdict' in fields else 'steer'}"
        headers = self.headers | {"content-type": "application/x-www-form-urlencoded"}
        answer = request(url, urlencode(fields).encode(), headers=headers)
        assert answer.status == 303, f"{fields} {answer.text.partition('<main')[2]}"
        assert fields["page"] in answer.headers["location"]


@dataclass(frozen=True)
class Case:
    #: `durable`, or the method of a request without steps.
    kind: str
    #: The method of each step, whether it is optional, and how its first attempt ends.
    steps: tuple[tuple[str, bool, str], ...]
    then: str = ""


def all_cases() -> list[Case]:
    steps = list(itertools.product(["hold", "receipt"], [False, True], ["done", "lost", "released"]))
    pairs = [(one, other) for one in steps for other in steps if one[1] or one[2] == "done"]
    programs = [(("hold", False, "done"), step) for step in steps] + [(step,) for step in steps if step[2] == "lost"]
    endings = ["", "stopped", "diverges"]
    cases = [Case("durable", program, then) for program in dict.fromkeys(programs + pairs) for then in endings]
    return [Case(method, ()) for method in ["hold", "receipt"]] + cases


class Order:
    """A request in the state of a case, and the application that runs it."""

    def __init__(self, api: Api, case: Case) -> None:
        self.api, self.case, self.corrections = api, case, 0
        fields: dict[str, Any] = {} if case.steps else {"steps": None, "durable": None, "on_failure": case.kind}
        self.call = call = Call(api, **fields)
        self.code = {f"s{at}": {"method": step[0], "optional": step[1]} for at, step in enumerate(case.steps)}
        for (name, options), (_, _, end) in zip(self.code.items(), case.steps, strict=False):
            call.run(name, **options) if end == "done" else call.fail_step(name, end == "lost", **options)
        if case.steps and case.steps[-1][1] and case.then != "diverges":
            call.finish()
        else:
            self.give_up()
        if case.then == "stopped":
            api("stop", record=call.record, reason="fraud")
        if case.then == "diverges" and call.read().get("waits_for") == "worker":
            call.attempt()
            self.code = {name: options for name, options in self.code.items() if options["optional"]}
            call.finish()
            self.give_up()

    def give_up(self) -> None:
        self.api("suspend", **self.call.owner, reason="failed")

    def run(self) -> bool:
        """One attempt by a worker or by the caller, if the store allows it."""
        call = self.call
        grant = self.api("claim", **call.claim, resumes=self.case.kind == "durable" or None)
        if grant.get("answer") != "new":
            return False
        call.owner["fence"] = grant["fence"]
        for name, options in self.code.items():
            if (step := call.reach(name, **options)).get("answer") == "new":
                self.api("complete", record=call.name_of(name), fence=step["fence"], outcome=outcome(1))
        if not grant.get("nested") and "code" in call.finish():
            self.give_up()
        return True

    def decide(self, person: Person, form: dict[str, str]) -> None:
        """Sends a form, and then corrects each value that the page offers to correct."""
        person.send(form)
        for (action, step), correction in person.choices(self.call.record).items():
            if action == "correct":
                person.send(correction | {"result" if "result" in correction else "refusal": "2"})
                assert base64.b64decode(self.call.read(step)["outcome"]["body"]) == b"2", self.case
                self.corrections += 1

    def finish(self, person: Person, chance: random.Random) -> None:
        """Does whatever the request says that it waits for."""
        for _ in range(12):
            record = self.call.read()
            if "waits_for" not in record:
                states = {one.get("state", "completed") for one in [record, *record.get("steps", [])]}
                assert states == {"completed"}, (self.case, record)
                return
            if record["waits_for"] == "person":
                offered = person.choices(self.call.record).items()
                choices = [form for (action, _), form in offered if action not in ("stop", "correct")]
                assert choices, (self.case, record)
                self.decide(person, chance.choice(choices))
            else:
                until(self.run, f"an attempt at {self.case}")
        raise AssertionError(f"{self.case} does not finish: {record}")


# The batches are small, because the delay between a call's attempts grows with its age.
@pytest.mark.parametrize("batch", [0, *(pytest.param(batch, marks=pytest.mark.slow) for batch in range(7, 61, 9))])
def test_each_offered_action_works_and_the_request_then_finishes(api: Api, box: Sandbox, batch: int) -> None:
    person, cases = Person(api.node), all_cases()
    cases = cases[:5] + cases[5 + batch :: 61]

    def prepare(case: Case) -> list[tuple[Order, Any]]:
        """One order for each action, and one on which nobody acts unless it is needed."""
        first = Order(api, case)
        record, offered = first.call.read(), person.choices(first.call.record)
        parts = [record, *record.get("steps", [])]
        assert set(offered) == {(act, one["record"]["operation"]) for one in parts for act in one.get("actions", [])}
        if any(step[0] == "hold" and step[2] == "lost" for step in case.steps) or case.kind == "hold":
            assert record["waits_for"] == "person", case
        elif not case.then:
            assert record.get("waits_for") != "person", case
        return [(first, None), *((Order(api, case), choice) for choice in offered)]

    def play(seed: int) -> None:
        order, choice = orders[seed]
        if choice:
            order.decide(person, person.choices(order.call.record)[choice])
        order.finish(person, random.Random(seed))

    with ThreadPoolExecutor(6) as pool:
        orders = [order for some in pool.map(prepare, cases) for order in some]
        assert {choice[0] for _, choice in orders if choice} == VERDICTS | {"continue", "skip_steps", "stop"}
        waits = [order.call.read().get("waits_for") for order, _ in orders]
        held, finishing, retried = map(waits.count, ("person", "worker", "retry"))
        assert api.node.metric("semel_held_requests") == held
        assert f"{held} requests need a person" in box.run("doctor", status=None).stdout
        page = api.node.get("/console/overview").text
        assert f">{held:,} requests are held" in page and f">{finishing + retried:,} await a retry or" in page
        table = box.in_terminal("list", "--state=indeterminate", "--all")
        assert f"Held: {held}\n" in table and f"Running or being retried: {finishing}\n" in table
        assert f"Awaits a retry: {retried}\n" in table
        assert box.run("list", "--count").stdout.split()[-2] == str(held + finishing + retried)
        list(pool.map(play, range(len(orders))))
    assert any(order.corrections for order, _ in orders)
    assert api.node.metric("semel_indeterminate") == api.node.metric("semel_held_requests") == 0


def test_a_result_of_an_unusual_type_must_be_confirmed(api: Api) -> None:
    person, done, call = Person(api.node), Call(api), Call(api)
    done.run("ship")
    done.finish()
    call.fail_step("ship", may_have_acted=True)
    call.fail()
    confirmed = person.choices(call.record)["completed", "ship"]
    with pytest.raises(AssertionError, match="usually returns"):
        person.send(confirmed | {"other_shape": ""})
    assert call.read("ship")["state"] == "indeterminate"
    person.send(confirmed)


def test_no_verdict_is_offered_too_early_or_against_a_reservation(api: Api) -> None:
    person, call = Person(api.node), Call(api)
    api("policy/set", policy={"effect_ms_max": 3_600_000})
    api("suspend", record=call.name_of("ship"), fence=call.start("ship")["fence"], in_flight=True)
    call.fail()
    assert set(person.choices(call.record)) == {("completed", "ship"), ("stop", "checkout")}
    assert "may still be on its way" in person.page(call.record)
    api("investigate", record=call.name_of("ship"), actor="ann", lease_ms=300_000)
    assert set(person.choices(call.record)) == {("stop", "checkout")}


@pytest.mark.slow
def test_what_does_not_finish_by_itself_needs_a_person_in_the_end(api: Api, box: Sandbox) -> None:
    def restart(later: str) -> list[str]:
        library = need(next(Path("/usr/lib").glob("*/faketime/libfaketime.so.1"), None), "libfaketime")
        api.node.stop().start(LD_PRELOAD=str(library), FAKETIME=later, DONT_FAKE_MONOTONIC="1").wait_ready()
        api("list")
        return [one.call.read()["waits_for"] for one in orders]

    def doctor() -> list[str]:
        findings = box.json("doctor", "--max-indeterminate-age=1m", status=None)["findings"]
        return [one["status"] for one in findings if " a person" in one["summary"]]

    step = (("receipt", False, "lost"),)
    orders = [Order(api, case) for case in [Case("receipt", ()), Case("durable", step)]]
    assert (restart("+2m"), doctor()) == (["retry", "worker"], ["ok"])
    assert (restart("+20m"), doctor()) == (["person", "worker"], ["warning"])
    assert restart("+25h") == ["person", "worker"]
    overdue = orders[1]
    for hour in range(26, 50):
        assert overdue.call.read()["waits_for"] == "worker"
        overdue.call.resume()
        overdue.call.fail()
        restart(f"+{hour}h")
    assert overdue.call.read()["held"] == "overdue" and api.node.metric("semel_held_requests") == 2
    person = Person(api.node)
    person.send(person.choices(overdue.call.record)["continue", "checkout"])
    assert overdue.call.read()["waits_for"] == "worker"
    for order in orders:
        order.finish(person, random.Random(0))


@pytest.mark.slow
def test_the_attempts_at_a_diverged_call_do_not_reset_its_age(api: Api) -> None:
    call = interrupted(api)
    for _ in range(3):
        call.resume()
        assert "diverged" in call.finish()["detail"]
        call.fail()
    # Attempts are at least a second apart.
    assert api.node.metric("semel_oldest_held_request_age_seconds") >= 2
