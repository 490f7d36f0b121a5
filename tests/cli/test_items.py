"""What an operator sees of a mailing, and does about its items."""

import re
import shlex
from contextlib import suppress
from urllib.parse import urlencode

import pytest
from kit import until, with_own_words
from test_settle import totals
from test_settle_queue import Shop, semel

NAME = ["newsletter", "may", "--principal=ann"]


class Mailing(Shop):
    def __init__(self, box, node):
        super().__init__(box, node)
        self.users, self.sent = [(number, "") for number in range(10)], []
        #: What happens in the place of a user's mail.
        self.faults = {}

        @self.client.durable("newsletter")
        def newsletter(steps):
            return list(steps.each("mail", self.send, self.users, id=lambda user: user[0]))

        self.newsletter = newsletter

    def send(self, user, _):
        self.faults.get(user[0], lambda: None)()
        self.sent.append(user[0])

    def attempt(self):
        with suppress(semel.Pending):
            return self.newsletter(key="may", principal="ann")

    def rows(self, *flags):
        shown = self.box.run("list", *flags)
        assert "More results" not in shown.stderr
        return shown.stdout.splitlines()[1:]

    def advice(self, *flags):
        text = with_own_words(self.box.run("get", *NAME, *flags).stderr)
        return [shlex.split(line) for line in re.findall(r"(?m)^  [A-Z][^:]+: +semel (.*)", text)]

    def page(self):
        return self.console.get(f"/console/record?{urlencode(self.box.json('get', *NAME)['record'])}").text


def fail(error):
    def send():
        raise error

    return send


@pytest.fixture
def mailing(box, node):
    return Mailing(box, node)


def test_a_held_item_is_found_by_its_id_and_needs_no_result(mailing, box):
    mailing.faults = dict.fromkeys([4, 7, 8], fail(TimeoutError()))
    assert mailing.attempt() is None
    assert sorted(re.search(r" id=(\d) ", row)[1] for row in mailing.rows("--needs-person")) == ["4", "7", "8"]
    assert len(mailing.rows()) == 4
    assert 'textarea name="result"' not in mailing.page()

    for step in ([], ["--step=mail"]):
        refused = box.run("resolve", *NAME, *step, "--completed", "--evidence=e", status=2)
        assert "only an item needs none" in refused.stderr
    box.run("resolve", *NAME, "--step", "mail/7", "--completed", "--evidence", "the provider lists it")
    advised = next(words for words in mailing.advice() if "--completed" in words)
    box.run(*advised)
    [row] = mailing.export("--needs-person")
    mailing.save([row | {"verdict": "completed"}])
    assert totals(mailing.dry_run()) == (1, 0, 0)
    mailing.apply()
    assert until(mailing.attempt, "the mailing") == [10, 0]
    assert mailing.sent == [0, 1, 2, 3, 5, 6, 9]


def test_the_rows_of_other_items_keep_no_item_held(mailing):
    """Their times have the digits of every id."""
    mailing.faults = dict.fromkeys([4, 7], fail(TimeoutError()))
    assert mailing.attempt() is None
    text = "user,at\n" + "".join(f"{user},2030-04-17 12:0{user}\n" for user in [*mailing.sent, 4])
    assert totals(mailing.rest(text, "label.id=user", "--operation=mail")) == (1, 1, 0)
    mailing.apply()
    mailing.faults = {}
    assert until(mailing.attempt, "the mailing") == [10, 0]
    assert mailing.sent == [0, 1, 2, 3, 5, 6, 8, 9, 7]


def test_an_item_that_never_has_an_effect_can_be_declined(mailing, box):
    mailing.faults = {3: fail(semel.NoEffect("the mailbox is gone"))}
    assert mailing.attempt() is None
    shown = box.run("get", *NAME, "--step=mail/3").stdout
    assert "mail/3: failing\nIt has failed without an effect" in shown and "may have" not in shown
    [advised] = mailing.advice("--step=mail/3")
    assert advised[:2] == ["resolve", "--declined=null"]
    box.run("resolve", *NAME, "--step", "mail/3", "--declined", "--evidence=no such user")
    assert until(mailing.attempt, "the mailing") == [9, 1]
    assert mailing.sent == [0, 1, 2, 4, 5, 6, 7, 8, 9]


def test_a_mailing_names_each_failing_item_and_the_command_that_declines_it(mailing, box):
    mailing.faults = dict.fromkeys([3, 6], fail(semel.NoEffect("the mailbox is gone"))) | {8: fail(TimeoutError())}
    assert mailing.attempt() is None
    shown = box.run("get", *NAME).stdout
    assert "2 of its items fail" in shown and "It finishes once" not in shown and "1 held, 2 failing" in shown
    assert sorted(re.findall(r"mail/(\d) +failing +.*the mailbox is gone", shown)) == ["3", "6"]
    box.run(*next(words for words in mailing.advice() if "--completed" in words))
    shown = box.run("get", *NAME).stdout
    assert "newsletter may: failing" in shown and "check that" not in shown, shown
    advised = mailing.advice()
    assert sorted(words[1:3] for words in advised) == [[f"--step=mail/{user}", "--declined=null"] for user in (3, 6)]
    for words in advised:
        box.run(*words)
    assert until(mailing.attempt, "the mailing") == [8, 2]


def test_a_mailing_is_one_row(mailing):
    def look():
        for flags in ([], ["--page-size=10"], ["--all"], ["--state=in_progress"]):
            seen.append([row.split()[2:4] for row in mailing.rows(*flags)])

    seen, mailing.users, mailing.faults = [], [(number, "") for number in range(150)], {140: look}
    assert mailing.attempt() == [150, 0]
    assert seen == [[["newsletter", "may"]]] * 4
    assert len(mailing.rows("--records", "--all", "--operation=mail")) == 151


def test_a_mailing_inside_a_call_shares_the_row_of_that_call(mailing):
    @mailing.client.durable("campaign")
    def campaign(steps):
        return mailing.newsletter(key="may", principal="ann")

    mailing.faults = {4: fail(TimeoutError())}
    with pytest.raises(semel.Pending):
        campaign(key="spring", principal="ann")
    assert sorted(row.split()[2] for row in mailing.rows()) == ["campaign", "mail"]


def test_different_items_with_one_id_are_accepted_with_continue(mailing, box):
    mailing.users = [(1, "ann"), (2, "bob"), (1, "cy")]
    assert mailing.attempt() is None
    [row] = mailing.rows("--needs-person")
    assert re.search(r" continue +different items have the id", row), row
    assert "different items have the id" in box.run("get", *NAME).stdout
    assert "only the first runs" in mailing.page()
    [advised] = mailing.advice()
    assert advised[0] == "continue"
    box.run(*advised)
    assert until(mailing.attempt, "the mailing") == [2, 0]
    assert mailing.sent == [1, 2]
