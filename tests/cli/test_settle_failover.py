"""A plan that is applied while nodes fail reports a true range, and resuming it ends with the true count."""

import re
import signal

import pytest
from kit import SEMEL, leader_of, start_cluster, token, until
from test_settle import Console, Queue

#: Enough that a node can be killed between two of them.
VERDICTS = 400
#: On a busy machine, the default timers start elections of their own.
TIMERS = "raft.election_ms_max = 4000"
#: Whether the third node is down too.
THIRD = [pytest.param(False, marks=pytest.mark.slow), True]


class Outage:
    """Three nodes, and held keys with a verdict each in f.csv."""

    def __init__(self, box, verdicts):
        self.nodes = start_cluster(box, config=TIMERS)
        self.queue = Queue(box, self.nodes[0], "acme")
        box.env["SEMEL_ENDPOINT"] = ",".join(node.url for node in self.nodes)
        self.queue.hold_many(verdicts)
        rows = self.queue.export()
        self.queue.save([row | {"verdict": "no_effect"} for row in rows])
        self.first_key = rows[0]["key"]
        self.leader = leader_of(self.nodes)
        self.survivor, self.third = (node for node in self.nodes if node is not self.leader)
        self.queue.node, self.verdicts = self.survivor, verdicts

    def has_begun(self):
        return "state" not in self.queue.call("get", self.first_key)

    def recover(self):
        """Returns how many verdicts are in effect."""
        for node in self.nodes:
            if node.process.poll() is not None:
                node.start()
        for node in self.nodes:
            node.wait_ready()
        # A write settles the fate of all that was sent before it.
        self.survivor.claim("barrier")
        return self.verdicts - sum(row["key"] != "barrier" for row in self.queue.export("--state=indeterminate"))

    def check_each_was_applied_once(self):
        assert self.recover() == self.verdicts
        assert self.queue.box.run("audit", "export").stdout.count("the bank [line") == self.verdicts


def reported(text):
    """The least and the most verdicts that a report says were applied."""
    found = re.search(r"Applied (?:between ([\d,]+) and )?([\d,]+) of", text)
    return [int(number.replace(",", "")) for number in (found[1] or found[2], found[2])]


class ConsolePlan:
    def __init__(self, box, node):
        self.person = Console(node, token("acme"))
        self.page = self.person.upload(file=(box.dir / "f.csv").read_text(), evidence="the bank").headers["location"]

    def apply(self):
        assert self.person.post("/console/plan", f"csrf={self.person.csrf}&id={self.page[-36:]}").status == 303

    def ended(self):
        return until(lambda: "Running" not in (text := self.person.get(self.page).text) and text, "the plan to end")

    def resumed(self):
        self.apply()
        return "Finished" in (text := self.ended()) and text


@pytest.mark.parametrize("is_third_down", THIRD, ids=["leader", "leader-and-third"])
def test_the_console_gives_a_true_range_when_the_leader_dies(box, is_third_down):
    outage = Outage(box, VERDICTS)
    plan = ConsolePlan(box, outage.survivor)
    if is_third_down:
        outage.third.kill()
    # An election may interrupt the plan before its first verdict.
    until(lambda: plan.apply() or outage.has_begun(), "the first verdict")
    outage.leader.kill()
    text = plan.ended()
    least, most = reported(text)
    assert least <= (applied := outage.recover()) <= most
    assert "Finished" in text or "Resume is safe" in text
    assert ("Not known yet" in text) == (least < most)
    print(f"the page said {least} to {most}, and {applied} were applied")
    assert reported(until(plan.resumed, "the plan to finish")) == [VERDICTS, VERDICTS]
    outage.check_each_was_applied_once()


def test_verdicts_that_commit_after_their_answers_were_lost_are_not_known(box):
    """The leader logs them, but has no majority until its only follower wakes up."""
    outage = Outage(box, 40)
    plan = ConsolePlan(box, outage.leader)
    outage.third.kill()
    outage.survivor.process.send_signal(signal.SIGSTOP)
    box.callback(outage.survivor.process.send_signal, signal.SIGCONT)
    plan.apply()
    first = plan.ended()
    # A Resume that reaches nobody shows nothing about the first attempt.
    plan.apply()
    second = plan.ended()
    outage.survivor.process.send_signal(signal.SIGCONT)
    applied = outage.recover()
    for text in (first, second):
        least, most = reported(text)
        assert least <= applied <= most and text.count(">not known yet<") == most - least
        assert "Resume is safe" in text
        print(f"the page said {least} to {most}, and {applied} were applied")
    assert reported(until(plan.resumed, "the plan to finish")) == [40, 40]
    outage.check_each_was_applied_once()


@pytest.mark.parametrize("is_third_down", THIRD, ids=["leader", "leader-and-third"])
def test_the_command_gives_a_true_range_when_the_leader_dies(box, is_third_down):
    outage = Outage(box, VERDICTS)
    outage.queue.dry_run()
    if is_third_down:
        outage.third.kill()
    command = ["resolve", "--apply=f.csv.plan", "--timeout=1s"]
    run = box.spawn("apply", SEMEL, *command)
    until(outage.has_begun, "the first verdict")
    outage.leader.kill()
    reports = [run.log.read_text()] if run.wait() else []
    if is_third_down:
        # This run gets no answer at all, and must not deny what the first has applied.
        reports.append(box.run(*command, status=None).stderr)
    applied = outage.recover()
    for text in reports:
        least, most = reported(text)
        assert least <= applied <= most and "That is safe" in text and "nothing was changed" not in text, text
        print(f"the command said {least} to {most}, and {applied} were applied")
    assert outage.queue.apply() == {"completed": 0, "no_effect": VERDICTS, "refused": []}
    outage.check_each_was_applied_once()
