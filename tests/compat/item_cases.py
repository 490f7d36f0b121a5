"""Mailings in the data directories: calls whose one step has items. The check finishes each, and counts its effects.

The items are in each state of `ITEMS`, except in a mailing that is `held` or `sent`, whose pass has reached its end.
"""

from __future__ import annotations

import uuid

from call_cases import REASON, REFUSAL, WORKER, under
from harness import Running, digested, need, within
from kit import until
from progress_cases import ENDED, TERMS, call_claim, due
from retry_cases import METHODS, claim_of, name
from step_cases import RESOLVED, Json, complete, outcome_of, read, replay_of, report, start
from writing import good

STATES = ("running", "handed-over", "stopped", "held", "sent")
#: Outcomes and failures alternate, because the store makes a step pause after three failures in a row.
ITEMS = ("held", "needs-person", "done", "resent", "declined", "begun", "staged", "staged-lapsed", "unseen")
#: These have had no effect. All others have had theirs, whether or not the store knows.
UNSENT = ("staged", "staged-lapsed", "unseen")
HOUR_MS = 3_600_000


def of_step(item: Json, fence: str) -> Json:
    return item | {"item_of": item["item_of"] | {"fence": fence}}


class ItemCases:
    def __init__(self, node: Running) -> None:
        self.node = node
        self.cases: list[Json] = []

    def write(self, age: str) -> None:
        for state in STATES:
            self.cases.append(self.run(f"{age}-mailing-{state}", state))

    def read(self) -> list[Json]:
        return self.cases

    def run(self, key: str, state: str) -> Json:
        node, call = self.node, start(self.node, call_claim(key))
        owner = {"record": call["claim"]["record"], "fence": call["fence"], "each": True}
        step = start(node, claim_of(name("mail", call["downstream_key"]), step_of=owner, **TERMS, **METHODS["retry"]))
        kinds = {"held": ITEMS[:3], "sent": ("done", "declined")}.get(state, ITEMS)
        items = {kind: self.leave_item(step, kind) for kind in kinds}
        if state == "held":
            report(node, "release", step["claim"], step["fence"], evidence="items are held", later_ms=HOUR_MS)
        elif state == "sent":
            complete(node, step["claim"], step["fence"])
        elif state != "running":
            report(node, "release", step["claim"], step["fence"], evidence="paused")
        if state != "running":
            report(node, "suspend", call["claim"], call["fence"], ending="wait" if state == "held" else "hand_over")
        if state == "stopped":
            good(node.call("stop", {"record": call["claim"]["record"], **REASON}))
        return {"name": key, "state": state, **call, "step": step, "items": items}

    def leave_item(self, step: Json, kind: str) -> Json:
        node, owner = self.node, {"record": step["claim"]["record"], "fence": step["fence"]}
        terms = TERMS | METHODS["resend" if kind == "resent" else "hold"] | {"labels": {"id": kind}}
        claim = claim_of(name("mail", f"{step['downstream_key']}/{kind}"), item_of=owner, staged=True, **terms)
        if kind == "unseen":
            return {"claim": claim}
        item = start(node, claim | ({"lease_ms": 200} if kind == "staged-lapsed" else {})) | {"claim": claim}
        if kind not in UNSENT:
            report(node, "begin", claim, item["fence"])
        if kind in ("done", "declined"):
            report(node, "complete", claim, item["fence"], outcome=REFUSAL if kind == "declined" else outcome_of(claim))
        elif kind in ("held", "resent"):
            report(node, "suspend", claim, item["fence"], **ENDED)
        elif kind == "needs-person":
            report(node, "suspend", claim, item["fence"], needs_person=True, reason="the address is unclear")
        return item


def check_mailing(node: Running, case: Json, restored: bool) -> None:
    claim, step, items, state = case["claim"], case["step"], case["items"], case["state"]
    for kind in items.keys() & {"done", "declined"}:
        outcome = REFUSAL if kind == "declined" else outcome_of(items[kind]["claim"])
        within(digested({"outcome": outcome}), read(node, items[kind]["claim"]), kind)
    if state == "stopped":
        within({"answer": "indeterminate", "held": "stopped"}, node.call("claim", claim))
        within([], due(node, claim), "due")
        good(node.call("continue", {"record": claim["record"], **REASON}))
    end_the_old_attempt(node, case)
    if state == "held":
        for kind in ("held", "needs-person"):
            settle(node, items[kind])
    if restored and "unseen" in items:
        decide_unknown_items(node, case)

    grant = resume(node, claim)
    within({"downstream_key": case["downstream_key"]}, grant)
    own = under(step["claim"], grant["fence"]) | {"attempt_id": str(uuid.uuid4())}
    answer = node.call("claim", own)
    if state == "sent":
        within(replay_of(step["claim"]), digested(answer), "the step")
    else:
        within({"answer": "new", "downstream_key": step["downstream_key"]}, answer, "the step")
        sent = {kind for kind, item in items.items() if send(node, item, kind, answer["fence"])}
        # After a restore, the lost cluster may have sent any item.
        within([] if restored else sorted(items.keys() & UNSENT), sorted(sent - {"resent"}), "the items that were sent")
        declined = int("declined" in items)
        counts = {"open": 0, "done": len(items) - declined, "declined": declined}
        within({"items": counts}, node.call("claim", own), "the step")
        complete(node, step["claim"], answer["fence"])
    complete(node, claim, grant["fence"])
    within(replay_of(claim), digested(node.call("claim", claim)))


def decide_unknown_items(node: Running, case: Json) -> None:
    """After a restore, an attempt gets no item that the lost cluster may have sent. The call waits for one decision."""
    claim, steering = case["claim"], {"record": case["claim"]["record"], **REASON}
    grant = resume(node, claim)
    step = start(node, under(case["step"]["claim"], grant["fence"]) | {"attempt_id": str(uuid.uuid4())})
    for kind in UNSENT:
        answer = node.call("claim", of_step(case["items"][kind]["claim"], step["fence"]))
        need(answer.get("answer") != "new", f"THE ITEM {kind} RAN BEFORE THE DECISION")
    within({"code": "wrong_state"}, answer, "the unseen item")
    report(node, "release", step["claim"], step["fence"], evidence="paused")
    report(node, "suspend", claim, grant["fence"], ending="hand_over")
    within({"held": "restored"}, read(node, claim), "the call")
    within([], due(node, claim), "due")
    within({"code": "wrong_state"}, node.call("continue", steering), "a continue without a decision")
    good(node.call("continue", steering | {"unknown_items": "hold"}))


def resume(node: Running, claim: Json) -> Json:
    """A worker's grant."""
    until(lambda: due(node, claim), "the call to be due")
    resuming = claim | {"resumes": True, "kept_request": None, "context": None}
    within({"answer": "new"}, grant := node.call("claim", resuming, node.tokens.get(WORKER)))
    return dict(grant)


def end_the_old_attempt(node: Running, case: Json) -> None:
    """Its leases last 30 days, so its owner gives them back. A restore or their end makes the store refuse that."""

    def tell(verb: str, one: Json, **fields: object) -> None:
        node.call(verb, {"record": one["claim"]["record"], "fence": one["fence"], **fields})

    if "begun" in case["items"]:
        tell("suspend", case["items"]["begun"], **ENDED)
        tell("release", case["items"]["staged"])
    if case["state"] == "running":
        tell("release", case["step"], evidence="paused")
        tell("suspend", case, ending="hand_over")


def send(node: Running, item: Json, kind: str, step_fence: str) -> bool:
    """Whether the store has let the item run. One that it holds is settled."""
    claim = of_step(item["claim"], step_fence)
    answer = good(node.call("claim", claim))
    if answer["answer"] == "new":
        need(kind in (*UNSENT, "resent"), f"THE ITEM {kind} RAN AGAIN")
        within({"downstream_key": item["downstream_key"]} if "downstream_key" in item else {}, answer, kind)
        report(node, "begin", claim, answer["fence"])
        complete(node, claim, answer["fence"])
    elif answer["answer"] != "completed":
        settle(node, item)
    within({"answer": "completed"}, node.call("claim", claim), kind)
    return bool(answer["answer"] == "new")


def settle(node: Running, one: Json) -> None:
    record, verdict = read(node, one["claim"]), {"verdict": "completed", "outcome": RESOLVED, "evidence": "found"}
    good(node.call("resolve", {"record": record["record"], "version": record["version"], "actor": "ops", **verdict}))
