"""All disks are lost during a mailing, and its worker keeps running. One decision lets it go on (R79)."""

import html
import random
import re
import shlex
import threading
import uuid
from collections import Counter
from typing import Any
from urllib.parse import urlencode

import pytest
from calls import connect, needing_a_person, semel, start
from kit import WAIT_S, Sandbox, request, token, until, with_own_words
from test_restore import clock, moment

LIMIT = 4
KEY = "issue-2030-01"
#: By how much each restore moves the node's clock, so that nobody waits for the lost cluster's leases.
JUMP_S = 600


class Mailing:
    """A node, a worker, and a provider that takes only so many mails until it is told to take more."""

    def __init__(self, box: Sandbox, users: int, restores: int = 1, config: str = "") -> None:
        self.box, self.late_s = box, restores * JUMP_S
        self.node = start(box, config, **clock(-self.late_s))
        box.env |= {"SEMEL_ENDPOINT": self.node.url, "SEMEL_TOKEN": token("acme")}
        box.run("policy", "set", "effect_ms_max=0")
        self.users = random.Random(0).sample(range(1, users + 1), users)
        self.sent: list[int] = []
        self.arrived, self.allowed, self.turn = 0, 0, threading.Condition()
        self.client = connect(self.node)
        box.callback(self.allow, 1_000_000)

        @self.client.durable("newsletter")
        def newsletter(steps: semel.Steps) -> int:
            return steps.each("mail", self.send, self.users, id=str, limit=LIMIT).done

        self.newsletter = newsletter
        newsletter.start(key=KEY, principal="ann")
        self.client.start_worker()

    def send(self, user: int, _: str) -> None:
        with self.turn:
            place = self.arrived = self.arrived + 1
            assert self.turn.wait_for(lambda: place <= self.allowed, 5 * WAIT_S)
            self.sent.append(user)

    def allow(self, count: int) -> None:
        with self.turn:
            self.allowed += count
            self.turn.notify_all()

    def advance(self, count: int) -> None:
        """Sends so many more mails, and waits until every lane is at the provider with its next one."""
        self.allow(count)
        until(lambda: (len(self.sent), self.arrived) == (self.allowed, self.allowed + LIMIT), "the mails")

    def lose_disks(self, before: int, in_gap: int) -> set[int]:
        """Sends mails, takes a backup, sends more, and restores. Returns who got a mail after the backup."""
        self.advance(before)
        kept, name = len(self.sent), f"restored-{self.late_s}"
        self.box.run("backup", f"--out=backup-{self.late_s}", *self.node.admin_flags())
        self.advance(in_gap)
        self.node.kill()
        self.allow(LIMIT)
        until(lambda: len(self.sent) == self.allowed, "the mails that were on their way")
        backup, self.late_s = f"backup-{self.late_s}", self.late_s - JUMP_S
        times = [f"--gap-end={moment(-self.late_s - JUMP_S // 2)}", f"--confirm-time={moment(-self.late_s)}"]
        self.told = self.box.run("restore", backup, f"--data-dir={name}", *times, **clock(-self.late_s)).stderr
        self.node.name = name
        self.node.start(**clock(-self.late_s)).wait_ready()
        until(lambda: any(one.get("held") == "restored" for one in needing_a_person(self.node)), "the question")
        assert self.arrived == self.allowed, "a mail was started before the decision"
        return set(self.sent[kept:])

    def call(self) -> Any:
        return self.box.json("get", "newsletter", KEY, "--principal=ann")

    def result(self) -> int:
        self.allow(1_000_000)
        until(lambda: self.call()["state"] == "completed", "the mailing", wait_s=5 * WAIT_S)
        assert not needing_a_person(self.node)
        return int(self.newsletter(key=KEY, principal="ann"))

    def repeats(self) -> set[int]:
        """Who got the mail twice. Everybody else must have got it once."""
        counts = Counter(self.sent)
        assert counts.keys() == set(self.users) and set(counts.values()) <= {1, 2}
        return {user for user in counts if counts[user] == 2}

    def commands(self, *arguments: str) -> dict[str, list[str]]:
        """Checks what a command says about the decision, and returns the commands that it advises."""
        shown = self.box.run(*arguments)
        text = with_own_words(shown.stdout + shown.stderr)
        assert "A restore may have lost which of its items ran" in text and "a second time" in text, text
        assert "waits for its outcome" not in text, text
        advised = [shlex.split(line) for line in re.findall(r"(?m)^  [A-Z][^:]+: +semel (continue .*)", text)]
        assert [words[1] for words in advised] == ["--unknown-items=run", "--unknown-items=hold"], text
        return dict(zip(["run", "hold"], advised, strict=True))

    def settle_from_export(self) -> Any:
        """The plan for an export of the whole mailing, unless that would leave an item held."""
        rows = [f"{uuid.uuid4()},{user},{KEY},{moment(0)},delivered\n" for user in self.sent]
        self.box.file("sent.csv", "message,user,campaign,at,status\n" + "".join(rows))
        scope = ["--operation=newsletter", "--step=mail", "--match=label.id=user", "--ran=status=delivered"]
        rest = ["--rest-no-effect", f"--since={moment(-3600)}", f"--as-of={moment(0)}", f"--rows={len(rows)}"]
        plan = self.box.json("resolve", "--file=sent.csv", *scope, *rest, "--evidence=the provider")
        assert plan["held"] == 0, [(left["why"], len(left["records"])) for left in plan["left"]]
        return plan


@pytest.mark.slow
def test_with_run_only_the_mails_of_the_gap_go_twice(box: Sandbox) -> None:
    mailing = Mailing(box, 300)
    lost = mailing.lose_disks(100, 30)
    assert "--unknown-items run" in mailing.told and "--unknown-items hold" in mailing.told
    assert mailing.call()["actions"] == ["run_items", "hold_items", "stop"]
    assert len(needing_a_person(mailing.node)) <= 1 + LIMIT

    for name in (["newsletter", KEY, "--principal=ann"], ["newsletter"]):
        assert "--unknown-items hold" in box.run("continue", *name, "--reason=r", status=1).stderr
    box.run("continue", "newsletter", "--unknown-items=both", "--reason=r", status=2)
    box.run("continue", "newsletter", "--unknown-items=run", "--skip-steps", "--reason=r", status=2)
    box.run("continue", "checkout", "--unknown-items=run", "--reason=r", status=1)
    assert mailing.call()["held"] == "restored"

    mailing.commands("list", "--needs-person")
    box.run(*mailing.commands("get", "newsletter", KEY, "--principal=ann")["run"])
    assert mailing.result() == 300
    assert mailing.repeats() == lost and len(lost) == 30 + LIMIT


@pytest.mark.slow
@pytest.mark.parametrize("users", [400, 3000])
def test_with_hold_and_the_providers_export_no_mail_goes_twice(box: Sandbox, users: int) -> None:
    mailing = Mailing(box, users)
    lost = mailing.lose_disks(100, 30)
    box.run(*mailing.commands("list", "--needs-person")["hold"])
    mailing.allow(1_000_000)
    shown = re.compile(f"items held +100 done, 0 declined, {users - 100} held")
    get = ["get", "newsletter", KEY, "--principal=ann"]
    until(lambda: shown.search(box.run(*get).stdout), "the held items", wait_s=5 * WAIT_S)
    assert len(mailing.sent) == 100 + len(lost)

    # The items that were running at the backup may act for one more lease.
    plan = until(mailing.settle_from_export, "an export that is new enough", wait_s=40, tolerate=AssertionError)
    assert (plan["completed"], plan["no_effect"]) == (len(lost), users - 100 - len(lost))
    assert box.json("resolve", "--apply=sent.csv.plan")["refused"] == []
    assert mailing.result() == users
    assert mailing.repeats() == set()


@pytest.mark.slow
def test_a_second_restore_asks_again(box: Sandbox) -> None:
    mailing, lost = Mailing(box, 300, restores=2), set[int]()
    for _ in range(2):
        lost |= mailing.lose_disks(60, 20)
        box.run("continue", "newsletter", KEY, "--principal=ann", "--reason=r", status=1)
        assert box.json("continue", "newsletter", "--unknown-items=run", "--reason=r") == {"continued": 1}
    assert mailing.result() == 300
    assert mailing.repeats() == lost


@pytest.mark.slow
def test_a_decision_for_a_whole_function_ends_no_stop(box: Sandbox) -> None:
    mailing = Mailing(box, 40)
    mailing.lose_disks(10, 5)
    box.run("stop", "newsletter", KEY, "--principal=ann", "--reason=wrong text")
    box.run("continue", "newsletter", "--unknown-items=run", "--reason=r", status=1)
    assert "Somebody has stopped it" in box.run("get", "newsletter", KEY, "--principal=ann").stdout
    box.run(*mailing.commands("get", "newsletter", KEY, "--principal=ann")["run"])
    assert mailing.result() == 40


@pytest.mark.parametrize("two_person", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_the_console_offers_both_choices(box: Sandbox, two_person: bool) -> None:
    def post(path: str, **fields: str) -> Any:
        return request(url + path, urlencode(fields).encode(), headers=headers)

    def decide(decision: str, **fields: str) -> int:
        fields["version"] = mailing.call()["version"]
        return int(post("/console/steer", **name, csrf=csrf, reason="r", decision=decision, **fields).status)

    mailing = Mailing(box, 40, config=f"console.two_person = {str(two_person).lower()}")
    lost = mailing.lose_disks(10, 5)
    url, name = f"http://{mailing.node.admin}", mailing.call()["record"]
    headers = {"origin": url, "content-type": "application/x-www-form-urlencoded"}
    headers["cookie"] = post("/console/session", token=token("acme")).headers["set-cookie"].split(";")[0]
    assert "run or hold its unknown items" in request(f"{url}/console/queue", headers=headers).text
    page = request(f"{url}/console/record?{urlencode(name)}", headers=headers).text
    [csrf] = set(re.findall(r'name="csrf" value="([^"]+)', page))
    assert "A restore may have lost which of its items ran" in page
    offered = re.findall(r'name="decision" value="(\w+)"', page)
    assert offered == [*["run_items"] * (not two_person), "hold_items", "stop"]
    assert (decide("continue"), decide("run_items")) == (409, 403 if two_person else 400)

    if two_person:
        assert decide("run_items", may_repeat="1") == 403
        assert decide("hold_items") == 303
        until(lambda: len(needing_a_person(mailing.node)) == 30, "the held items")
        assert len(mailing.sent) == 10 + len(lost)
        [command] = re.findall(r"<code>semel (continue [^<]+)", page)
        arguments = shlex.split(with_own_words(html.unescape(command)))
        assert "version_changed" in box.run(*arguments, status=1).stderr
        box.run(*(argument for argument in arguments if not argument.startswith("--version=")))
    else:
        assert decide("run_items", may_repeat="1") == 303
    assert mailing.result() == 40
    assert mailing.repeats() == lost
