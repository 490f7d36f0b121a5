"""Cancelled keys and the search index in the data directories.

A case is a list of calls, each with the answer that it must get at any date and after a restore.
"""

from __future__ import annotations

from typing import Any

from harness import OTHER_REQUEST, Running, digested, need, within
from retry_cases import HASHED, READABLE, claim_of, name
from step_cases import Json, complete, report, start
from writing import good

CANCELLED = {"answer": "expired", "reason": "cancelled"}
#: A search that finds nothing scans the records' labels, which would hide a broken index. So it finds a record of this
#: operation, whose key is the search text.
DECOY = "decoy"
Call = tuple[str, Json, Any]


def find(text: str, *claims: Json, tenant: str = "acme") -> Call:
    return "find", {"tenant": tenant, "text": text}, {"records": [{"record": claim["record"]} for claim in claims]}


class LookupCases:
    def __init__(self, node: Running) -> None:
        self.node = node
        self.cases: list[Json] = []

    def write(self, age: str) -> None:
        self.cancelled_unseen(f"{age}-cancelled-unseen")
        self.cancelled_running(f"{age}-cancelled-staged", staged=True)
        self.cancelled_running(f"{age}-cancelled-before-a-step", steps=True)
        for state in ("running", "held", "completed", "resolved", "expired", "forgotten"):
            self.labelled(f"{age}-labelled-{state}", state)
        self.shared_label(f"{age}-shared-label")

    def read(self) -> list[Json]:
        return self.cases

    def add(self, title: str, *calls: Call) -> None:
        for text in sorted({body["text"] for verb, body, _ in calls if verb == "find" and body["text"].isascii()}):
            claim = claim_of(name(DECOY, text))
            complete(self.node, claim, start(self.node, claim)["fence"])
        self.cases.append({"name": title, "calls": calls})

    def cancel(self, claim: Json, **fields: object) -> list[Call]:
        named = {"record": claim["record"]}
        within({"state": "cancelled"}, self.node.call("cancel", {**named, "reason": "paid by invoice", **fields}))
        status = digested(self.node.call("key-status", named))
        status["record"] = digested(status["record"])
        stored = {"record": status["record"]["record"]}
        return [
            ("key-status", named, status),
            ("history", stored, {"events": good(self.node.call("history", stored))["events"]}),
            ("claim", claim, CANCELLED),
            ("claim", claim | {"request": OTHER_REQUEST}, CANCELLED),
            ("cancel", named, {"state": "cancelled"}),
        ]

    def cancelled_unseen(self, key: str) -> None:
        calls = self.cancel(claim_of(name("POST /Orders/", key, READABLE)), formerly=["order.create"])
        others = [name("POST /orders", key, HASHED), name("order.create", key, READABLE)]
        self.add(key, *calls, *(("claim", claim_of(other), CANCELLED) for other in others))

    def cancelled_running(self, key: str, **terms: bool) -> None:
        claim = claim_of(name("checkout", key, READABLE), **terms)
        owner = {"record": claim["record"], "fence": start(self.node, claim)["fence"]}
        late = ("complete", owner | {"outcome": {"status": 200}}, {"code": "stale_fence"})
        self.add(key, *self.cancel(claim), late, ("claim", claim, CANCELLED))

    def labelled(self, key: str, state: str) -> None:
        node, window = self.node, {"replay_s": 1} if state == "expired" else {}
        claim = claim_of(name("invoice", key, READABLE), labels={"order": f"No. #{key}"}, **window)
        grant, named = start(node, claim), {"record": claim["record"]}
        outcome = {"status": 201, "headers": {"location": f"/invoices/%C3%897{key}"}}
        texts = [f"no._{key.upper()}"]
        if state in ("held", "resolved"):
            report(node, "suspend", claim, grant["fence"])
        elif state != "running":
            report(node, "complete", claim, grant["fence"], outcome=outcome, labels={"charge": f"ch_{key}"})
            texts += [f"ch_{key}", f"é7{key}"]
        if state == "resolved":
            verdict = {"verdict": "completed", "outcome": outcome, "evidence": "found", "actor": "ops"}
            good(node.call("resolve", {**named, "version": node.call("get", named)["version"], **verdict}))
            texts.append(f"é7{key}")
        if state == "forgotten":
            good(node.call("forget", named | {"reason": "asked to"}))
            return self.add(key, *map(find, texts))
        calls = [find(text, claim) for text in [*texts, grant["downstream_key"]]]
        if state == "completed":
            calls += [find(texts[0], tenant="globex"), ("forget", named | {"reason": "asked to"}, {}), find(texts[1])]
        self.add(key, *calls)

    def shared_label(self, key: str) -> None:
        claims = [claim_of(name("invoice", f"{key}-{n}", READABLE), labels={"customer": f"cus_{key}"}) for n in "ab"]
        for claim in claims:
            complete(self.node, claim, start(self.node, claim)["fence"])
        self.add(key, find(f"cus_{key}", *claims))


def check_lookup(node: Running, case: Json, _restored: bool) -> None:
    for verb, body, expected in case["calls"]:
        answer = node.call(verb, body)
        need(("code" in answer) == ("code" in expected), f"{verb}: {answer}")
        if verb == "find":
            found = [one for one in answer["records"] if one["record"]["operation"] != DECOY]
            answer["records"] = sorted(found, key=lambda one: one["record"]["key"])
        within(expected, answer, f"{verb} {body.get('text', '')}".strip())
