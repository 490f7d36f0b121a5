"""Calls of feature level 9 in the data directories, and the checks that finish them. Each has a step `first`, which:

followed       is optional and has failed. Another has finished since, and the call is open or has a result or refusal
needs-person   has asked for a person
corrected      has got a value from a verdict, and then another
released       has had no effect, and a person has declined it
waiting-read   is a read that was never claimed, and waits. The call's label has had another value before
replayed       has finished, and a later attempt has reported that it reached it again
"""

from __future__ import annotations

from call_cases import FINGERPRINTS, REASON, REFUSAL, under
from harness import Running, b64, digested, need, within
from item_cases import resume, settle
from progress_cases import ENDED, SUPPORTS, TERMS, WAIT_MS, call_claim, due
from retry_cases import METHODS, claim_of, name
from step_cases import RESOLVED, Json, complete, outcome_of, read, replay_of, report, start
from writing import good

FOLLOWED = ("followed", "followed-result", "followed-refusal")
STATES = (*FOLLOWED, "needs-person", "corrected", "released", "waiting-read", "replayed")
CORRECTED = {"status": 200, "body": b64(b'"corrected"')}


class EndingCases:
    def __init__(self, node: Running) -> None:
        self.node = node
        self.cases: list[Json] = []

    def write(self, age: str) -> None:
        for state in STATES:
            self.cases.append(self.run(f"{age}-ending-{state}", state))

    def read(self) -> list[Json]:
        return self.cases

    def run(self, key: str, state: str) -> Json:
        node, claim = self.node, call_claim(key) | {"hashed_principal": True, "supports": [*SUPPORTS, "replays"]}
        call = start(node, claim)

        def step(title: str, method: str, **step_of: object) -> Json:
            owner = {"record": claim["record"], "fence": call["fence"], **step_of}
            return dict(claim_of(name(title, call["downstream_key"]), step_of=owner, **TERMS, **METHODS[method]))

        def end_attempt(**fields: object) -> None:
            report(node, "suspend", claim, call["fence"], **{"ending": "hand_over", **fields})

        def verdict(**fields: object) -> None:
            found = {"record": first["claim"]["record"], "version": read(node, first["claim"])["version"]}
            good(node.call("resolve", {**found, "verdict": "completed", "evidence": "found", "actor": "ops", **fields}))

        case: Json = {"name": key, "state": state}
        if state in ("released", "waiting-read"):  # Without an effect, a release frees the key and a restore holds it.
            before = case["before"] = start(node, step("before", "hold"))
            complete(node, before["claim"], before["fence"])
        if state == "waiting-read":
            first = {"claim": step("first", "retry")}
            waiting = {"record": first["claim"]["record"], "fingerprints": FINGERPRINTS, "later_ms": WAIT_MS}
            end_attempt(ending="wait", reads=[waiting], replaced_labels=[{"name": "payment", "value": f"old-{key}"}])
        elif state in FOLLOWED:
            first = start(node, step("first", "resend", optional=True))
            report(node, "suspend", first["claim"], first["fence"], **ENDED)
            second = case["second"] = start(node, step("second", "hold"))
            complete(node, second["claim"], second["fence"])
            if state == "followed":
                end_attempt()
            else:
                outcome = REFUSAL if state == "followed-refusal" else outcome_of(claim)
                report(node, "complete", claim, call["fence"], outcome=outcome)
        elif state == "replayed":
            first = start(node, step("first", "hold"))
            complete(node, first["claim"], first["fence"])
            end_attempt()
            call = start(node, claim)
            end_attempt(reached=[first["claim"]["record"]])
        elif state == "released":
            first = start(node, step("first", "hold"))
            report(node, "release", first["claim"], first["fence"], evidence="nothing was sent")
            end_attempt()
            good(node.call("stop", {"record": claim["record"], **REASON}))
            verdict(outcome=REFUSAL)
        else:
            first = start(node, step("first", "resend" if state == "needs-person" else "hold"))
            ending = {"needs_person": True, "reason": "the amount differs"} if state == "needs-person" else ENDED
            report(node, "suspend", first["claim"], first["fence"], **ending)
            end_attempt()
            if state == "corrected":
                verdict(outcome=RESOLVED)
                verdict(outcome=CORRECTED, correct=True)
        return case | call | {"first": first}


def check_ending(node: Running, case: Json, restored: bool) -> None:
    claim, first, state = case["claim"], case["first"], case["state"]
    if state in FOLLOWED:
        return check_followed(node, case)
    if state == "needs-person":
        within({"answer": "indeterminate", "held": "step"}, node.call("claim", claim))
        settle(node, first)
    elif state == "waiting-read" and not due(node, claim):  # It is due by itself after 28 days.
        within({"woken": 1}, node.call("wake", {"tenant": "acme", "labels": {"payment": f"old-{case['name']}"}}))
    elif state == "released":
        good(node.call("continue", {"record": claim["record"], **REASON}))

    fence = resume(node, claim)["fence"]
    if before := case.get("before"):
        within(replay_of(before["claim"]), digested(node.call("claim", under(before["claim"], fence))))
    answer = digested(node.call("claim", under(first["claim"], fence)))
    if state == "waiting-read":
        within({"answer": "new"}, answer, "the read")
        complete(node, first["claim"], answer["fence"])
        if restored:  # A lost attempt may have read another value.
            good(node.call("continue", {"record": claim["record"], **REASON}))
    else:
        given = {"needs-person": RESOLVED, "corrected": CORRECTED, "released": REFUSAL}
        outcome = given.get(state, outcome_of(first["claim"]))
        within({"answer": "completed", **digested({"outcome": outcome})}, answer, "the first step")
    complete(node, claim, fence)
    return within(replay_of(claim), digested(node.call("claim", claim)))


def check_followed(node: Running, case: Json) -> None:
    """The second step may be the first one's undo. So that is sent again only after a result, or else it is settled."""
    claim, first, second, state = case["claim"], case["first"], case["second"], case["state"]

    def attempt() -> tuple[str, Json]:
        fence = resume(node, claim)["fence"]
        return fence, good(node.call("claim", under(first["claim"], fence)))

    if state == "followed":
        fence, answer = attempt()
        need(answer["answer"] == "indeterminate", f"THE OPTIONAL STEP MAY RUN AFTER ITS UNDO: {answer}")
        within(replay_of(second["claim"]), digested(node.call("claim", under(second["claim"], fence))))
        complete(node, claim, fence)
    ending = {"answer": "completed", **digested({"outcome": REFUSAL if "refusal" in state else outcome_of(claim)})}
    within(ending, digested(node.call("claim", claim)))

    if state == "followed-refusal":
        within([], due(node, claim), "due after a refusal")
    if read(node, first["claim"])["waits_for"] == "person":
        settle(node, first)
    else:
        _, answer = attempt()
        within({"answer": "new", "recovering": True, "downstream_key": first["downstream_key"]}, answer)
        complete(node, first["claim"], answer["fence"])
    within({"state": "completed"}, read(node, first["claim"]), "the optional step")
    within(digested({"outcome": outcome_of(second["claim"])}), read(node, second["claim"]), "the second step")
    within([], due(node, claim), "due")
    within(ending, digested(node.call("claim", claim)))
