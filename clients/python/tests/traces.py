"""Replays and generates traces of the protocol. `python3 -m tests.traces` prints conformance/traces/generated.txt.

With the argument `replays`, it prints replays-generated.txt.
"""

import random
import sys
from math import inf

from semel._attempt.protocol import CALL, Protocol, may_try_again

LISTS = ("order", "earlier", "results", "open_reads")
FLAGS = ("takes_reads", "takes_reached", "may_lack_steps", "has_result", "settles", "is_plain", "is_staged")


class Trace:
    def __init__(self, grant):
        words = dict(word.partition("=")[::2] for word in grant.split())
        self.lists = {name: [one for one in words.get(name, "").split(",") if one] for name in LISTS}
        self.order, flags = self.lists["order"], {name: name in words for name in FLAGS}
        links = [f"l{number}" for number in range(int(words.get("links", 0)))]
        self.protocol, self.lines = Protocol(links=links, patience_ms=15_000, **self.lists, **flags), [grant]

    def ask(self, now, name, subject, inside=None):
        if name == "next":
            return self.protocol.takes_item(now, subject)
        if name == "room":
            return self.protocol.has_room(subject)
        if name == "live":
            return self.protocol.is_live(now, subject)
        return self.protocol.takes_link(subject, inside) if name == "link" else may_try_again(subject)

    def apply(self, event):
        now, name, *details = [int(word) if word.isdigit() else word for word in event.split()]
        wake_at = self.protocol.wake_at
        assert now == max(wake_at, self.now) if name == "tick" else now < wake_at, f"{event}: it wakes at {wake_at}"
        if name in ("live", "link", "tried", "next", "room"):
            self.lines.append(f"{event} -> {'yes' if self.ask(now, name, *details) else 'no'}")
            return []
        if name == "enter":
            details = ["begin" in details]
        elif name == "begin":
            details = [*details[:2], *(flag in details for flag in ("optional", "beside", "enclosed"))]
        elif name == "added":
            details = [details[0], "in_map" in details]
        elif name == "ended":
            details = [*details[:2], "large" not in details]
        elif name == "checked":
            details = [*details[:2], "settled" in details, "may_send" in details]
        self.now, actions = now, self.protocol.handle(now, getattr(Protocol, name), *details)
        self.lines.append(f"{event} -> {'; '.join(map(text_of, actions))}" if actions else event)
        return actions


def text_of(action):
    named = {"after": action.after, "reads": ",".join(action.reads), "ending": action.ending}
    named["reached"] = ",".join(action.reached)
    words = [action.do, action.do != "settle" and action.step, action.what]
    return " ".join(filter(None, [*words, *(value and f"{name}={value}" for name, value in named.items())]))


def has_result(write):
    return write.what == "complete" or write.after or write.reads


class Walk(Trace):
    """Plays a random function and store, and checks what no attempt may do."""

    def __init__(self, seed, has_holds=False, has_replays=False):
        """`has_holds` adds `added`, steps that need a person, and invalid writes. `has_replays` adds replays."""
        self.random = draw = random.Random(seed)
        self.has_holds, self.is_invalid = has_holds, False
        self.todo = list("abcdefg"[: draw.randint(1, 7)])
        order = "order=" + ",".join(draw.sample(self.todo, draw.randint(1, len(self.todo))))
        kind = draw.choice(["takes_reads", "takes_reads", order, order, f"has_result {order}", "order="])
        if has_replays:
            kind = self.with_replays(kind)
        elif has_holds and kind != "takes_reads":
            earlier = {*kind.partition("=")[2].split(","), draw.choice(self.todo)} - {""}
            kind += f" earlier={','.join(sorted(earlier))}" + " may_lack_steps" * (draw.random() < 0.1)
        super().__init__(f"grant {kind}{draw.choice(['', ' settles'])}")
        self.is_parallel, self.trouble = draw.random() < 0.7, draw.choice([0, 0.03, 0.15])
        self.can_wait = draw.random() < 0.4
        self.now, self.writes, self.ending = 0, {}, None
        self.waiting, self.running, self.renewing, self.log, self.given = [], [], [], [], []
        self.results, self.queued, self.enclosed, self.unreported = set(), set(), set(), set()
        self.tell(f"start 0 {3000 if self.is_unlucky() else 600_000}", 2900 * self.is_unlucky())
        while not self.ending or self.waiting or self.writes:
            assert len(self.lines) < 2000, "the attempt never ends"
            self.move()
        assert self.protocol.wake_at == inf, "a timer is left"
        assert self.results <= {*self.log, *self.queued}, "an effect's result is never reported"

    def with_replays(self, kind):
        draw, order = self.random, [one for one in kind.partition("=")[2].split(",") if one]
        if kind == "takes_reads":
            return "takes_reads takes_reached"
        unfinished = [one for one in self.todo if one not in order and draw.random() < 0.4]
        results = [one for one in order if draw.random() < 0.8]
        kind += f" takes_reached results={','.join(results)} earlier={','.join(sorted(order + unfinished))}"
        if "has_result" in kind or draw.random() < 0.25:
            return kind
        return f"{kind} takes_reads open_reads={','.join(one for one in unfinished if draw.random() < 0.8)}"

    def is_unlucky(self):
        return self.random.random() < self.trouble

    def move(self):
        draw, events = self.random, []
        for step, write in self.writes.items():
            events += [f"answered {step} {self.answer(write)}"] * 3
        if self.protocol.is_settling:
            events += ["settled"] * 2
        for step, sent_at in self.renewing:
            events += [f"renewed {step} {draw.choice(['ok', 'ok', 'lost', 'refused'])} {sent_at} 600000"]
        for step in (steps := [one for one in self.running if one != CALL]):
            endings = ["error", "no_effect"] if self.is_unlucky() else ["result"] * 3 + ["refusal", "result large"]
            endings += ["needs_person"] * (self.has_holds and draw.random() < 0.5)
            events += [f"ended {step} {draw.choice(endings + ['later'] * self.can_wait)}"]
            if self.can_wait and self.protocol.steps[step].kind in ("once", "resend"):
                finding = draw.choice(
                    ["found", "not_found", "refused", "later", "undecided"] + ["needs_person"] * self.has_holds
                )
                events += [f"checked {step} {finding}{draw.choice(['', ' settled'])}{draw.choice(['', ' may_send'])}"]
        if self.can_wait and self.waiting and draw.random() < 0.1:
            events += [f"abandoned {draw.choice(self.waiting)}"]
        if self.todo and (CALL in self.running or self.waiting) and (self.is_parallel or not self.waiting):
            kinds = ["retry", "retry", "once", "resend", "once optional", "link enclosed" if steps else "link"]
            events += [f"begin {self.todo[0]} {draw.choice(kinds)}{' beside' * self.is_parallel}"] * 2
        if self.has_holds and CALL in self.running and (not self.waiting or self.is_unlucky()) and draw.random() < 0.3:
            events += [f"added {self.todo[0] if self.todo and not self.is_unlucky() else 'z'}"]
        if CALL in self.running and not (self.todo or self.waiting):
            events += ["returned result"]
        if CALL in self.running and self.is_unlucky():
            events += [draw.choice(["hand_over", "failed", "returned error", "returned code", "returned interrupted"])]
        if self.waiting and (self.is_unlucky() or (self.protocol.is_settling and draw.random() < 0.15)):
            events += [f"cancelled {draw.choice(self.waiting)}"]
        at = self.now + draw.choice([25, 3000, 31_000] if self.is_unlucky() else [0, 1])
        if not events or at >= self.protocol.wake_at:
            assert self.protocol.wake_at < inf, "the attempt is stuck"
            return self.tell("tick", max(self.now, self.protocol.wake_at))
        return self.tell(draw.choice(events), at)

    def answer(self, write):
        is_claim = write.what == "claim"
        if write.what == "replay":
            return self.random.choice(["result", "result", "refusal"])
        if self.is_unlucky():
            more = ["in_progress 100", "in_progress 99000", "held", "result", "ok 3000"] * is_claim
            return self.random.choice(["lost", "refused", *more] + ["invalid"] * self.has_holds)
        if is_claim and write.step in self.order:
            return self.random.choice(["result", "result", "refusal"])
        return "ok 600000" if write.what in ("claim", "renew") else "ok"

    def tell(self, event, at):
        name, subject, ending, *_ = [*event.split(), None, None]
        if name == "answered":
            write, subject = self.writes.pop(subject), "refused" if ending == "invalid" else ending
            self.is_invalid |= ending == "invalid" and not write.after
            recorded = [write.after, *write.reads] * (subject not in ("lost", "refused"))
            self.unreported -= set(write.reached if recorded else ())
            self.unreported |= {write.step} if write.what == "replay" else set()
            if subject in ("result", "refusal") or (write.what == "complete" and subject == "ok"):
                recorded += [write.step]
            self.log += [one for one in recorded if one and one not in self.log]
            if write.what == "complete" and subject == "refused":
                self.results.discard(write.step)
        elif name == "begin":
            self.waiting.append(self.todo.pop(0))
            self.enclosed |= {subject} if "enclosed" in event else set()
        elif name == "renewed":
            self.renewing = [one for one in self.renewing if one[0] != subject]
        elif name in ("ended", "checked", "cancelled", "returned"):
            self.running = [one for one in self.running if one != (CALL if name == "returned" else subject)]
            if ending in ("result", "refusal") and not self.protocol.steps[subject].is_read:
                self.results.add(subject)
        for action in self.apply(f"{at} {event}"):
            if name == "added" and action.do in ("answer", "reject"):
                continue
            if name == "checked" and action.step == subject:
                assert (ending, action.do) != ("needs_person", "run"), "a step that needs a person is sent"
                forbidden = ("send", "release", "checked") if "may_send" in event else ("run", "", None)
                assert (action.do, action.what, action.ending) != forbidden, "the grant does not allow this"
            self.check(action)

    def check(self, action):
        failure, step = self.protocol.failure, action.step
        if action.do == "send":
            assert step not in self.writes
            assert not (has_result(action) and any(map(has_result, self.writes.values()))), "two results are in flight"
            assert not (failure and (action.what == "claim" or (step, action.what) == (CALL, "complete")))
            assert not (self.is_invalid and (step, action.what) == (CALL, "suspend")) or action.ending == "hold"
            if action.what == "claim" or (step == CALL and action.what != "renew"):
                assert set(action.reached) == self.unreported, "the store does not learn what is reached"
            assert (step in self.lists["results"]) == (action.what == "replay"), "the grant's result is not used"
            if action.what == "suspend" and action.reads:
                assert action.ending == "wait", "only a wait carries reads"
            self.writes[step] = action
        elif action.do == "run":
            if step != CALL and not self.protocol.steps[step].lease_ms:
                earlier = {*self.lists["earlier"], *self.order}
                is_new = step not in earlier and earlier <= self.protocol.begun
                assert is_new or step in self.lists["open_reads"], "a step runs without the claim that it needs"
                self.unreported |= set() if is_new else {step}
            if step != CALL and not self.protocol.steps[step].is_read:
                assert set(self.given) <= set(self.log), "an effect rests on a result that is not recorded"
            self.running.append(step)
        elif action.do == "renew":
            self.renewing.append((step, self.now))
        elif action.do == "queue":
            self.queued.add(step)
        elif action.do == "give" and step == CALL:
            assert not self.ending
            self.ending = action.what
            if self.ending == "result" and self.order == []:
                assert self.given == [one for one in self.log if one in self.given], "the log has another order"
        elif action.do in ("give", "reject"):
            self.waiting.remove(step)
            if action.what == "result" and step not in self.enclosed:
                self.given.append(step)
            if action.what == "refusal" and not (failure or step in self.enclosed):
                assert set(self.running) <= {CALL}, "an undo can overtake an effect"


class PlainWalk(Trace):
    """Plays a random owner of a key without steps, against a store that counts the lease by its own clock."""

    def __init__(self, seed):
        self.random = draw = random.Random(seed)
        self.is_begun, self.is_nested = draw.random() < 0.4, draw.random() < 0.1
        super().__init__("grant is_plain" + " is_staged" * (not self.is_begun) + " has_result" * self.is_nested)
        self.now = self.slept = 0
        self.write, self.renewals, self.ending, self.has_acted, self.is_reported = None, [], None, False, False
        self.lease_ends_at = 3000
        self.tell("start 0 3000", draw.choice([1, 1, 2900]))
        while not self.ending or self.write or draw.random() < 0.3:
            assert len(self.lines) < 500, "the attempt never ends"
            self.move()
        assert self.protocol.wake_at == inf, "a timer is left"

    def move(self):
        draw, answers = self.random, ["ok"] * 4 + ["lost", "refused"]
        events = [f"renewed call {draw.choice(answers)} {sent_at} 3000" for sent_at, _ in self.renewals[:1]]
        events += [f"slept {draw.choice([500, 2500, 60_000])}"] * (draw.random() < 0.3)
        if self.write:
            events += [f"answered call {draw.choice(answers)} 3000"] * 2
        else:
            events += [draw.choice(["enter", "enter", "enter", "enter begin", "acted", "live call"])] * 3
            events += [f"report {draw.choice(['result', 'no_effect', 'unknown', 'error', 'error', 'unstarted'])}"]
        at = self.now + draw.choice([1, 1, 1, 700, 2900])
        if at >= self.protocol.wake_at:
            return self.tell("tick", max(self.now, self.protocol.wake_at))
        return self.tell(draw.choice(events), at)

    def tell(self, event, at):
        name, *details = event.split()
        if name == "slept":
            self.slept += int(details[0])
        elif name in ("answered", "renewed"):
            verb, sent_at = self.write if name == "answered" else ("renew", self.renewals.pop(0)[1])
            self.write = None if name == "answered" else self.write
            if details[1] == "ok" and verb == "renew":
                self.lease_ends_at = max(self.lease_ends_at, sent_at + 3000)
            self.is_begun |= (details[1], verb) == ("ok", "begin")
        self.has_acted |= name == "acted"
        actions, real_time = self.apply(f"{at} {event}"), at + self.slept
        if self.lines[-1].endswith(("yes", "run call")) and not self.is_nested:
            assert real_time < self.lease_ends_at, "an effect starts after the lease"
        if event == "report result":
            assert actions, "an outcome is not reported"
        elif name == "report" and self.is_reported and details[0] in ("error", "unstarted"):
            assert not actions, "the SDK overrules a report"
        if name == "answered" and details[1] == "lost" and verb not in ("begin", "renew"):
            assert actions[0].do == "queue", "a report is dropped"
        self.is_reported |= name == "report"
        for action in actions:
            assert not (self.is_nested and action.do in ("send", "queue", "renew")), "the proxy owns the key"
            if action.do == "send":
                assert action.what != "release" or event == "report no_effect" or not self.has_acted
                self.write = action.what, real_time
            elif action.do == "renew":
                self.renewals.append((at, real_time))
            elif action.do == "run":
                assert (self.is_begun or self.is_nested) and not self.is_reported, "the store expects no effect"
                self.has_acted = True
            elif action.do == "give":
                self.ending = action.what


def generated(count=60):
    traces = ["\n".join([f"## Seed {seed}", *Walk(seed).lines]) for seed in range(count)]
    traces += ["\n".join([f"## Seed {seed} without steps", *PlainWalk(seed).lines]) for seed in range(count // 2)]
    traces += ["\n".join([f"## Seed {seed} with holds", *Walk(seed, True).lines]) for seed in range(count // 2)]
    return "\n\n".join(["# Generated by `python3 -m tests.traces` in clients/python.", *traces]) + "\n"


def generated_replays(count=60):
    traces = [
        "\n".join([f"## Seed {seed} with replays", *Walk(seed, seed % 4 == 0, True).lines]) for seed in range(count)
    ]
    return "\n\n".join(["# Generated by `python3 -m tests.traces replays` in clients/python.", *traces]) + "\n"


if __name__ == "__main__":
    print(generated_replays() if sys.argv[1:] == ["replays"] else generated(*map(int, sys.argv[1:])), end="")
