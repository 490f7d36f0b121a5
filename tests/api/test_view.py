"""Every page, command and notification agrees with what generated functions really did, for each kind of token."""

import itertools
import json
import os
import random
import re
import shlex
import sys
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from html import unescape
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest
from durable import Api, Call, interrupted, outcome
from generated_orders import ITEMS, Order, Shop, Step
from kit import SEMEL, Node, Sandbox, form, request, start_dev, token, until, with_own_words

SEED = int(os.environ.get("SEMEL_TEST_SEED", 1))
#: The permissions of each token. `narrow` covers only the order and its first step.
TOKENS = {
    "app": "claim finish reconcile read_outcomes administer",
    "support": "reconcile",
    "auditor": "administer",
    "reader": "read_outcomes",
    "caller": "claim",
    "narrow": "reconcile",
}
ENDINGS = {"ok": "completed", "declined": "refused"}
OPEN = {"finishing", "failing", "waits for its call", "waiting"}


@dataclass(frozen=True)
class Row:
    """What a step, an inner call or an item has done."""

    depth: int
    name: str
    #: None if it is open and needs nobody.
    state: str | None
    #: A step that had no effect is freed, and then not listed.
    may_be_absent: bool = False
    counts: str = ""


def rows_of(steps: tuple[Step, ...], events: dict[str, str], depth: int = 1) -> Iterator[Row]:
    for step in (one for one in steps if one.shown in events):
        event = events[step.shown]
        if step.inside:
            inside = list(rows_of(step.inside, events, depth + 1))
            is_held = any(row.state == "held" for row in inside)
            yield Row(depth, step.name, ENDINGS.get(event, "held" if is_held else None))
            yield from inside
        elif step.kind == "each":
            items = {f"{step.name}/{item}": events.get(f"{step.name}/{item}") for item in ITEMS}
            done, declined, held = ([*items.values()].count(one) for one in ("ok", "declined", "timeout"))
            counts = f"{done} done, {declined} declined, {held} held"
            yield Row(depth, step.name, ENDINGS.get(event, "items held" if held else None), counts=counts)
            yield from (Row(depth + 1, name, "held") for name, one in items.items() if one == "timeout")
        else:
            is_held = event == "asks" or (step.kind == "once" and event in ("timeout", "optional", "crash"))
            yield Row(depth, step.shown, ENDINGS.get(event, "held" if is_held else None), event == "down")


class Truth:
    def __init__(self, order: Order) -> None:
        events = order.events()
        self.rows, self.ending = list(rows_of(order.steps, events)), ENDINGS.get(events[""])
        self.held_items = [row for row in self.rows if re.match(r"each\d+/", row.name)]
        self.is_held = order.is_stopped or any(row.state == "held" for row in self.rows if row.depth == 1)
        self.is_stopped, self.step_name = order.is_stopped, order.step_name

    def check_state(self, shown: str, sees_steps: bool = True) -> None:
        words = set(shown.split(", "))
        assert words & {*ENDINGS.values(), "finished"} == {self.ending} - {None}, shown
        assert bool(words & {"held", "stopped"}) == self.is_held, shown
        assert ("stopped" in words) == self.is_stopped, shown
        assert self.is_held or ("items held" in words) == bool(self.held_items and sees_steps), shown

    def check_rows(self, shown: list[tuple[int, str, str, str]], is_whole: bool = True) -> None:
        """`shown` has the depth, name, state and note of each row. Held items come in any order."""
        shown = [(depth, self.step_name(name), state, note) for depth, name, state, note in shown]
        names = [name for _, name, _, _ in shown]
        wanted = [row for row in self.rows if row.name in names or (is_whole and not row.may_be_absent)]
        assert sorted(names) == sorted(row.name for row in wanted)
        items = {row.name for row in self.held_items}
        assert [name for name in names if name not in items] == [row.name for row in wanted if row.name not in items]
        for depth, name, state, note in shown:
            [row] = (row for row in wanted if row.name == name)
            assert depth == row.depth and row.counts in note, (row, note)
            is_stopped_call = self.is_stopped and state == "stopped" and row.state not in ENDINGS.values()
            assert is_stopped_call or (state == row.state if row.state else state in OPEN), (row, state)


def text_of(html: str) -> str:
    return unescape(re.sub("<[^>]*>", "", html)).strip()


def states_in(html: str) -> str:
    return ", ".join(re.findall(r'class="state"[^>]*>([^<]*)', html))


class Person:
    """Somebody with a token, at the console and at the command line."""

    def __init__(self, node: Node, name: str) -> None:
        self.box, self.name, self.permissions = node.box, name, TOKENS[name].split()
        self.env = {"SEMEL_ENDPOINT": node.url, "SEMEL_TOKEN": token(name)}
        self.url = f"http://{node.admin}"
        sent = {"origin": self.url, "content-type": "application/x-www-form-urlencoded"}
        signed_in = request(f"{self.url}/console/session", urlencode({"token": token(name)}).encode(), headers=sent)
        self.cookie = {"cookie": signed_in.headers["set-cookie"].split(";")[0]}
        self.may_list = bool({"reconcile", "administer"} & {*self.permissions})

    def page(self, path: str, **query: str) -> str:
        return request(f"{self.url}/console/{path}?{urlencode(query)}", headers=self.cookie).text.partition("<main")[2]

    def get(self, order: Order, *flags: str) -> tuple[str, str]:
        name = ["--", f"order={order.label}"] if self.may_list else ["order", order.key, "--principal=ann"]
        done = self.box.run("get", *flags, *name, **self.env)
        return done.stdout, done.stderr

    def run(self, command: str) -> str:
        line = f"{SEMEL}{with_own_words(command).removeprefix('semel')}"
        return self.box.run("-c", line, binary="/bin/sh", **self.env).stdout

    def check_command(self, order: Order, truth: Truth) -> None:
        story, advice = self.get(order)
        assert len((story + advice).splitlines()) <= 20 and "secret" not in story + advice, story + advice
        assert "semel.call" not in story, story
        title, *lines = story.splitlines()
        assert title.startswith(f"order order={order.label}: ")
        truth.check_state(title.rpartition(": ")[2], self.name != "narrow")
        cells = [re.match(r"((?:  )+)(.+?)(?: \(optional\))?  +(.+?)(?:  +(.*))?$", line) for line in lines]
        rows = [(len(one[1]) // 2, one[2], one[3], one[4] or "") for one in cells if one]
        if self.name == "narrow":
            assert {name for _, name, _, _ in rows} <= {"reserve", "another call"}, story
            return
        truth.check_rows(rows, is_whole="more: add --details" not in story)
        assert not truth.is_held or "Nobody has to act" not in story
        if truth.held_items:
            assert "Nobody has to act" not in story and ("semel list" in advice) == self.may_list
        needs_decision = truth.is_held or truth.held_items
        offers = "semel resolve" in advice or "semel continue" in advice
        assert offers == bool(needs_decision and "reconcile" in self.permissions), advice
        if "A person is needed for the step `retry" in story:
            assert "--no-effect" not in advice

    def check_page(self, order: Order, truth: Truth, principal: str) -> None:
        page = self.page("record", operation="order", key=order.key, principal=principal)
        if not self.may_list:
            assert "forbidden" in page and "reserve" not in page
            return
        assert ("secret" in page) == ("read_outcomes" in self.permissions) and "semel.call" not in text_of(page)
        truth.check_state(states_in(page.partition('id="summary"')[2].partition("</p>")[0]), self.name != "narrow")
        rows = []
        for row in page.partition('id="steps"')[2].partition("</table>")[0].split("<tr>")[2:]:
            name, state, note = row.split("</td>")[:3]
            depth = int(re.findall(r'data-depth="(\d)"', name)[0])
            rows.append(
                (
                    depth,
                    text_of(name.partition("</div>")[0]).removesuffix(" (optional)"),
                    states_in(state),
                    text_of(note),
                )
            )
        if self.name == "narrow":
            names = {name for _, name, _, _ in rows} | set(re.findall(r"</time></span> ([^<]*) <strong>", page))
            assert names <= {"The request", "reserve", "another call"}, names
            return
        truth.check_rows([(depth, *rest) for depth, *rest in rows])
        events = re.findall(r"UTC</time></span> ([^<]*) <strong>(completed|refused|finished)<", page)
        ended = {row.name: row.state for row in truth.rows if row.state in ENDINGS.values()}
        ended |= {"The request": truth.ending} if truth.ending else {}
        ended |= {
            name: ENDINGS[event] for name, event in order.events().items() if name in order.settled and event in ENDINGS
        }
        # A step of an inner call has its full name.
        names = [
            re.sub(r"^(?:step|item) (.*?) of call\d+.* in order order=.*", r"\1", unescape(name)) for name, _ in events
        ]
        assert {
            order.step_name(name.replace("\u02cb", "`")): word for name, (_, word) in zip(names, events, strict=True)
        } == ended
        for link in re.findall(r'data-depth="1"><a href="/console/record\?([^"]+)', page):
            inner = request(f"{self.url}/console/record?{unescape(link)}", headers=self.cookie).text
            assert f"Part of order order={order.label}" in text_of(inner)

    def check_lists(self, truths: dict[str, Truth]) -> None:
        held = sorted(key for key, truth in truths.items() if truth.is_held)
        items = sum(len(truth.held_items) for truth in truths.values())
        count = len(held) + items
        rows = self.box.run("list", "--needs-person", "--all", **self.env).stdout.splitlines()[1:]
        assert len(rows) == count and sorted(re.findall(r" order +(5d0c\S+)", "\n".join(rows))) == held
        assert sum("(in order order=" in row for row in rows) == items
        assert self.box.run("list", "--needs-person", "--count", **self.env).stdout.split()[-2] == str(count)
        listed = self.box.run("list", "--operation=order", "--all", **self.env).stdout.splitlines()[1:]
        states = {row.split()[3]: row.split()[0].replace("_", " ") for row in listed}
        assert states.keys() == truths.keys()
        for key, truth in truths.items():
            if truth.ending:
                assert states[key] == truth.ending
            else:
                truth.check_state(states[key])
        assert f">{count or 'No'} request" in self.page("overview") and "lease_lapsed</a>" not in self.page("overview")
        queue = self.page("queue")
        sections = dict(re.findall(r'(?s)<section id="(\w+)">(.*?)</section>', queue))
        section = sections.get("held", "")
        assert section.count('class="key"') == count and section.count("Part of") == items
        waiting = re.search(r">(\d+) waits? for an outcome", queue)
        assert sections.get("waiting", "").count('class="key"') == (int(waiting[1]) if waiting else 0)
        if items:
            link = re.findall(r'href="(/console/record\?[^"]*operation=each[^"]*)', section)[0]
            item = request(self.url + unescape(link), headers=self.cookie).text
            assert ("Did item " in text_of(item) and 'name="result"' in item) == ("reconcile" in self.permissions)
        page = self.page("records", operation="order")
        for row in page.split("<tr>"):
            if key := re.search("<code>(5d0c[^<]+)", row):
                truths[key[1]].check_state(states_in(row))
        assert page.count("<code>5d0c") == len(truths) and "secret" not in page


class Chat(BaseHTTPRequestHandler):
    messages: list[str]

    def do_POST(self) -> None:
        self.messages.append(json.loads(self.rfile.read(int(self.headers["content-length"])))["text"])
        self.send_response_only(204)
        self.end_headers()


def check_notification(node: Node, orders: list[Order]) -> None:
    until(lambda: node.metric("semel_oldest_held_request_age_seconds") > 0, "an age above the limit")
    Chat.messages = []
    with HTTPServer(("127.0.0.1", 0), Chat) as chat:
        threading.Thread(target=chat.handle_request, daemon=True).start()
        flags = [f"--notify=http://127.0.0.1:{chat.server_port}/", "--max-indeterminate-age=0s", "--skip=backup"]
        node.box.run("maintain", "--state-dir=state", f"--config={node.name}.toml", *flags, *node.admin_flags())
    [text] = Chat.messages
    first, block = re.fullmatch(r"(.*)\n```\n([^`]*)\n```", text).groups()
    assert not re.search(r"[<>@&\[\]]|://|secret", first + block) and "‹!channel›" in block, text
    wanted = [order.number for order in orders for _ in range(Truth(order).is_held + len(Truth(order).held_items))]
    named = [int(number) for number in re.findall(r"(?m)^  acme: .*?order=.*?(\d+)(?: \(order\))?: ", block)]
    assert f"{len(wanted)} requests need a person" in block and sorted(named) == wanted, text


def start_with_tokens(box: Sandbox, tokens: dict[str, str], **operations: str) -> Node:
    """A token covers all operations unless it is named in `operations`. Only `stranger` is not one of acme's."""
    grants = [f'token = "{token("admin")}"\npermissions = ["cluster"]']
    for name, permissions in tokens.items():
        grant: dict[str, Any] = {"token": token(name), "tenant": "globex" if name == "stranger" else "acme"}
        grant |= {"operations": operations.get(name, "*").split(), "permissions": permissions.split()}
        grants.append("\n".join(f"{field} = {json.dumps(value)}" for field, value in grant.items()))
    box.file("tokens.toml", "".join(f"[[token]]\n{grant}\n" for grant in grants))
    return form([Node(box).start()])[0]


class Scene:
    def __init__(self, box: Sandbox, seed: int) -> None:
        box.file("RESULT_FILE", '"secret-verdict"')
        self.node = start_with_tokens(box, TOKENS, narrow="order reserve")
        self.box, self.seed, self.chance, self.api = box, seed, random.Random(seed), Api(self.node, token("app"))
        self.people = {name: Person(self.node, name) for name in TOKENS}
        self.shop = Shop(self.node.url, token("app"), box.dir, seed)
        box.callback(self.shop.client.close)
        self.orders, self.turn = self.shop.orders, 0
        self.listers = itertools.cycle(["support", "auditor", "app"])

    def place_all(self) -> None:
        self.api("policy/set", policy={"effect_ms_max": 0, "lease_ms_default": 3000})
        program = Path(__file__).with_name("generated_orders.py")
        self.box.run(program, self.node.url, token("app"), self.box.dir, self.seed, 0, binary=sys.executable, status=1)
        self.api("policy/set", policy={"lease_ms_default": 300_000})
        for order in self.orders[1:]:
            self.shop.place(order)
        self.principal = self.api("list", operation="order")["records"][0]["record"]["principal"]
        until(lambda: self.read(self.orders[0]).get("held"), "the lease of the crashed order to end")

    def read(self, order: Order) -> Any:
        return self.api("get", record={"operation": "order", "key": order.key, "principal": self.principal})

    def check(self, orders: list[Order]) -> None:
        """Everybody opens each order's page. The command line is slower, so there they take turns."""
        people = list(self.people.values())
        for order in orders:
            truth = Truth(order)
            for person in people:
                person.check_page(order, truth, self.principal)
            self.turn += 1
            people[self.turn % len(people)].check_command(order, truth)
        truths = {order.key: Truth(order) for order in self.orders}
        self.people[next(self.listers)].check_lists(truths)
        count = sum(truth.is_held + len(truth.held_items) for truth in truths.values())
        assert self.node.metric("semel_held_requests") == count

    def follow_advice(self, order: Order) -> None:
        """Runs one of the commands that `get` prints, and notes what that has decided."""
        support, events = self.people["support"], order.events()
        commands = re.findall(r"(?m)^  [\w' ]+: +(semel .*)", support.get(order)[1])
        for listing in [one for one in commands if one.startswith("semel list")]:
            assert f"(in order order={order.label[:9]}" in support.run(listing)
            commands.remove(listing)
        if not commands:
            return
        command = self.chance.choice(commands)
        assert "--version=" in command or command.startswith("semel wake"), command
        support.run(command)
        words = shlex.split(command)
        if words[1] == "resolve":
            event = {"--completed": "ok", "--declined": "declined", "--no-effect": "down"}[words[3].partition("=")[0]]
            name = order.step_name(words[2].removeprefix("--step="))
            order.note(name, event)
            order.settled.add(name)
        elif words[1] == "continue":
            order.is_stopped = False
            for name in [name for name, event in events.items() if event == "asks"]:
                order.note(name, "down")


@pytest.mark.parametrize("seed", [SEED, *(pytest.param(SEED + more, marks=pytest.mark.slow) for more in range(1, 6))])
def test_all_places_agree_with_what_the_function_did(box: Sandbox, seed: int) -> None:
    scene = Scene(box, seed)
    scene.place_all()
    scene.check(scene.orders)
    check_notification(scene.node, scene.orders)
    stopped = scene.chance.sample([order for order in scene.orders if not Truth(order).ending], 3)
    for order in stopped:
        scene.people["support"].run(f"semel stop --reason=fraud {shlex.quote(f'order={order.label}')}")
        order.is_stopped = True
    scene.check(stopped)

    def finish() -> bool:
        left = [order for order in scene.orders if scene.read(order).get("waits_for")]
        for order in left:
            scene.follow_advice(order)
        scene.shop.client.finish_due()
        return not left

    until(finish, "the printed commands to finish every order")
    scene.check(scene.orders)
    events = text_of(scene.people["auditor"].page("events", kind="resolved"))
    assert f"Part of order order={scene.orders[1].label}" in events


def test_a_view_and_a_list_have_only_what_the_token_covers(box: Sandbox) -> None:
    everything = TOKENS["app"]
    tokens = {"app": everything, "outside": everything, "inside": everything, "stranger": everything, "caller": "claim"}
    node = start_with_tokens(box, tokens, outside="checkout reserve", inside="payment capture")
    app = Api(node, token("app"))
    outer = Call(app, supports=["calls"], labels={"order": "order-label"})
    outer.run("reserve")
    inner = Call(app, "payment", labels={"card": "card-label"})
    inner.fail_step("capture", may_have_acted=True)
    inner.fail()
    outer.fail_step("semel.call", may_have_acted=True, method="retry", link={"call": inner.record})
    outer.fail()
    words = {
        outer: ["checkout", outer.key, "order-label", '"reserve'],
        inner: ["payment", inner.key, "card-label", "capture"],
    }

    def seen(name: str) -> list[str]:
        api, records = (
            Api(node, token(name)),
            [outer.record, outer.name_of("reserve"), inner.record, inner.name_of("capture")],
        )
        asked = itertools.product(records, [False, True])
        answers = [api("describe", records=[one | {"tenant": "acme"}], detailed=detailed) for one, detailed in asked]
        answers += [api("list", tenant="acme", **filters) for filters in ({}, {"needs_person": True})]
        answers += [api("find", tenant="acme", text=label) for label in ("order-label", "card-label")]
        assert any(view["events"] for one in answers for view in one.get("views", [])) == (
            name not in ("caller", "stranger")
        )
        # A refusal may repeat what was asked for.
        text = json.dumps([one for one in answers if "code" not in one])
        assert "secret-cart" not in text and '"outcome": {' not in text
        return [word for word in words[outer] + words[inner] if word in text]

    assert seen("app") == seen("caller") == words[outer] + words[inner]
    assert (seen("outside"), seen("inside"), seen("stranger")) == (words[outer], words[inner], [])


@pytest.fixture
def api(box: Sandbox) -> Api:
    node = start_dev(box)
    box.env["SEMEL_ENDPOINT"] = node.url
    return Api(node)


def test_a_diverged_call_whose_last_step_is_a_read_gets_advice_about_the_deploy(box: Sandbox, api: Api) -> None:
    call = Call(api)
    call.run("charge")
    call.fail_step("rate", may_have_acted=True, method="retry")
    call.fail()
    call.attempt()
    assert "diverged" in call.finish()["detail"]
    call.fail()
    shown = box.run("get", "checkout", call.key)
    assert "A deploy has changed its steps" in shown.stdout and "took effect" not in shown.stdout + shown.stderr


@pytest.mark.parametrize("verdict", ["--completed=wrong", "--declined=1"])
def test_a_call_that_fails_on_a_verdict_gets_the_command_that_corrects_it(box: Sandbox, api: Api, verdict: str) -> None:
    call = Call(api)
    call.fail_step("ship", may_have_acted=True)
    call.fail()
    box.file("wrong", "1")
    box.file("RESULT_FILE", '{"tracking": "DH 1"}')
    box.run("resolve", "checkout", call.key, "--step=ship", verdict, "--evidence=the portal")
    for _ in range(2):
        call.resume()
        call.reach("ship")
        call.fail()
    shown = box.run("get", "checkout", call.key)
    assert "held" in shown.stdout and "the value in that verdict may be wrong" in shown.stdout
    box.run("-c", f"{SEMEL} {re.findall('Correct it: +semel (.*)', with_own_words(shown.stderr))[0]}", binary="/bin/sh")
    assert "DH 1" in box.run("get", "checkout", call.key, "--step=ship", "--with-outcome").stdout


def test_a_route_is_advised_with_its_whole_response_and_an_idle_store_notices_the_end_of_the_wait(
    box: Sandbox, api: Api
) -> None:
    record = {"operation": "POST /orders", "key": "k"}
    api("policy/set", policy={"effect_ms_max": 3000})
    api("suspend", record=record, fence=api("claim", record=record, request=1)["fence"], in_flight=True, ended=True)
    until(lambda: "no_effect" in api("get", record=record)["actions"], "the verdict to be offered without a write")
    advice = box.run("get", "POST /orders", "k").stderr
    assert "--completed=RESULT_FILE --status=STATUS --content-type=TYPE" in advice and "--no-effect" in advice


@pytest.mark.parametrize("is_in_flight", [False, True])
def test_an_optional_step_is_offered_to_be_dropped_only_when_that_works(
    box: Sandbox, api: Api, is_in_flight: bool
) -> None:
    api("policy/set", policy={"effect_ms_max": 600_000})
    call = Call(api)
    call.run("charge")
    owner = {"record": call.name_of("reserve"), "fence": call.start("reserve", optional=True)["fence"]}
    if is_in_flight:
        api("suspend", **owner, in_flight=True, ended=True)
    else:
        api("release", **owner, evidence="refused")
    call.run("refund")
    api("complete", **call.owner, outcome=outcome(None) | {"status": 422, "headers": {"semel-declined": "true"}})
    if is_in_flight:
        advice = box.run("get", "checkout", call.key).stderr
        assert "may still be on its way" in advice and "--declined" not in advice
        api("policy/set", policy={"effect_ms_max": 0})
    advice = box.run("get", "checkout", call.key).stderr
    assert ("Find out whether" in advice) == is_in_flight
    box.run("-c", f"{SEMEL} {re.findall('[Dd]rop it: +semel (.*)', with_own_words(advice))[0]}", binary="/bin/sh")
    assert api("list", needs_person=True)["held_requests"] == "0"


def test_calls_that_wait_for_each_other_are_still_counted(box: Sandbox, api: Api) -> None:
    calls = [Call(api, supports=["calls"]) for _ in range(2)]
    for call, other in zip(calls, reversed(calls), strict=False):
        call.fail_step("semel.call", may_have_acted=True, method="retry", link={"call": other.record})
    for call in calls:
        call.fail()
    assert api("list", needs_person=True)["held_requests"] == "2"
    assert len(box.run("get", "checkout", calls[0].key).stdout.splitlines()) < 8


def test_an_inner_call_counts_by_itself_once_its_outer_call_has_gone_on_without_it(api: Api) -> None:
    outer, inner = Call(api, supports=["calls"]), interrupted(api, "payment")
    outer.fail_step("semel.call", may_have_acted=True, method="retry", link={"call": inner.record})
    outer.fail()
    api("stop", record=outer.record, reason="fraud")
    assert api("list", needs_person=True)["held_requests"] == "1"
    assert inner.read()["outer_call"]["key"] == outer.key
    api("continue", record=outer.record, reason="cleared")
    outer.attempt()
    assert "diverged" in outer.finish()["detail"]
    outer.fail()
    api("stop", record=inner.record, reason="fraud")
    api("continue", record=outer.record, reason="removed", skip_steps=True)
    api("stop", record=outer.record, reason="fraud")
    assert api("list", needs_person=True)["held_requests"] == "2" and "outer_call" not in inner.read()


def test_the_commands_call_a_refusal_refused(box: Sandbox, api: Api) -> None:
    call = Call(api)
    call.fail_step("ship", may_have_acted=True)
    call.fail()
    name = ["checkout", call.key, "--step=ship"]
    for command in (["resolve", "--declined=null", "--evidence=asked"], ["get", "--details"]):
        assert re.search("^state +refused$", box.run(*command, *name).stdout, re.MULTILINE), command


def test_a_person_appears_under_the_note_of_their_token(box: Sandbox) -> None:
    node = start_with_tokens(box, {"app": TOKENS["app"]})
    env, app = {"SEMEL_ENDPOINT": node.url, "SEMEL_TOKEN": token("app")}, Api(node, token("app"))
    alice = app("token/create", permissions=["reconcile"], operations=["*"], note="Alice")["token"]
    record = {"operation": "payout", "key": "k"}
    app("suspend", record=record, fence=app("claim", record=record, request=1)["fence"])
    box.run("investigate", "payout", "k", **env | {"SEMEL_TOKEN": alice})
    shown = box.run("get", "payout", "k", "--details", **env)
    assert re.search(r"reserved +Alice \(token", shown.stdout) and re.search(r"Alice .* is checking", shown.stderr)
    page = text_of(Person(node, "app").page("record", **record))
    assert "reserved by Alice (token" in page and "Reserved byAlice (token" in page


def test_describe_is_bounded_and_leaves_out_what_does_not_exist(api: Api) -> None:
    call, absent = interrupted(api), {"operation": "checkout", "key": "absent"}
    [view] = api("describe", records=[absent, call.record])["views"]
    assert (view["status"], view["steps"], view["entries"]) == ("finishing", "charge", [])
    for bad in [{"records": []}, {"records": [absent] * 101}, {"records": [absent] * 2, "detailed": True}]:
        assert "1 to 100 records" in api("describe", **bad)["detail"]
