"""Records with recovery settings, reservations and duplicate windows, and what later calls must get from them.

A case is a list of steps, which check.py sends in order. A step has:

    verb, body   the call
    answer       what it must get. None: any answer that doesn't let the request run
    until        the time at which `answer` stops being true, and `later`, what is true from then on
    recovers     the downstream key under which the claim may run again, also after a restore

The expectations are written down here, not taken from the release, so run check.py with the release's binary too.
"""

import json

from harness import DAY_S, OTHER_REQUEST, WINDOW_S, b64, digested, sha, within
from writing import LEASE_MS, good, stamp

RESEND_FOR_S = 90 * DAY_S  # the longest that the product allows
METHODS = {
    "hold": {"on_failure": "hold"},
    "resend": {"on_failure": "resend", "resend_for_s": RESEND_FOR_S},
    "retry": {"on_failure": "retry"},
    "receipt": {"on_failure": "receipt"},
}
# make.py also has the operation `slow`, whose effect may happen for a whole lease after a failure.
POLICIES = {
    "quick": {"effect_ms_max": 0},
    "limited": {"on_failure": "retry", "attempts_max": 2, "key_time": True},
    "resent": {"on_failure": "resend", "resend_for_s": RESEND_FOR_S},
}
READABLE, HASHED = "user-7", sha(b"user-7")
KEPT = json.dumps({"amount": 100, "note": "größer €"}, ensure_ascii=False)


def name(operation, key, principal=None):
    return {"operation": operation, "key": key, **({"principal": principal} if principal else {})}


def claim_of(own, *formerly, **terms):
    request = {} if "fingerprints" in terms else {"request": {"amount": 100}}
    return {"record": {"tenant": "acme", **own}, **request, **({"formerly": formerly} if formerly else {}), **terms}


def step(claim, answer, **members):
    return {"verb": "claim", "body": claim, "answer": answer, **members}


def get(record):
    """`RetryCases.read` fills in the answer."""
    return {"verb": "get", "body": {"record": {"tenant": "acme", **record}, "with_outcome": True}}


def recovery(claim, grant, **members):
    """The step in which a claim takes over from the attempt that got `grant`."""
    key = grant["downstream_key"]
    answer = {"answer": "new", "recovering": True, "downstream_key": key, "attempt": grant["attempt"] + 1}
    return step(claim, answer, recovers=key, **members)


def held(reason):
    return {"answer": "indeterminate", "held": reason}


class RetryCases:
    def __init__(self, node):
        self.node, self.cases = node, []

    def write(self, age):
        for method in METHODS:
            for ending in ("running", "ended", "in-flight", "crashed"):
                self.failed(f"{age}-{method}-{ending}", method, ending)
        self.by_policy(f"{age}-policy")
        self.released_recovery(f"{age}-released-recovery")
        self.late_report(f"{age}-late-report")
        self.waiting_report(f"{age}-waiting-report")
        for state in ("completed", "held", "failed"):
            for title, principal in {"nobody": None, "readable": READABLE, "hashed": HASHED}.items():
                self.renamed(f"{age}-renamed-{title}-{state}", principal, state)
            self.found_under_old_name(f"{age}-old-name-{state}", state)
            self.two_principals(f"{age}-hashed-reserves-readable-{state}", HASHED, READABLE, state)
            self.two_principals(f"{age}-readable-reserves-hashed-{state}", READABLE, HASHED, state)
            self.two_principals(f"{age}-gained-principal-{state}", HASHED, None, state)
            self.duplicates(f"{age}-clicks-{state}", READABLE, state)
        self.duplicates(f"{age}-clicks-of-nobody", None, "completed")
        self.closed_window(f"{age}-closed-window")
        self.former_fingerprint(f"{age}-former-fingerprint")
        self.shared_name(f"{age}-shared")
        self.crowded_name(f"{age}-crowded")

    def read(self):
        for case in self.cases:
            for one in (one for one in case["steps"] if one["verb"] == "get"):
                answer = digested(good(self.node.call("get", one["body"])))
                one["answer"] = {field: value for field, value in answer.items() if value not in (None, {})}
                ends = [answer["lease_deadline"]] if answer["state"] == "in_progress" else []
                ends += [answer["resend_until"]] if "resend_until" in answer else []
                one.update({"until": min(ends)} if ends else {})
        return self.cases

    def add(self, title, *steps):
        self.cases.append({"name": title, "steps": steps})

    def grant(self, claim):
        within({"answer": "new"}, grant := self.node.call("claim", claim))
        return grant

    def report(self, verb, claim, grant, **fields):
        good(self.node.call(verb, {"record": claim["record"], "fence": grant["fence"], **fields}))

    def fail(self, claim):
        self.report("suspend", claim, grant := self.grant(claim), in_flight=True, ended=True, reason="it raised")
        return grant

    def complete(self, claim, grant):
        """Returns the answer to a retry."""
        outcome = {"status": 201, "body": b64(f"order of {claim['record']['key']}".encode())}
        self.report("complete", claim, grant, outcome=outcome)
        return {"answer": "completed", **digested({"outcome": outcome})}

    def reach(self, claim, state):
        """Returns the answer to a claim that can't recover the record, and the step of the same claim's retry."""
        if state == "completed":
            replay = self.complete(claim, self.grant(claim))
            return replay, lambda retry: step(retry, replay)
        grant, blocked = self.fail(claim), {"answer": "indeterminate"}
        return blocked, lambda retry: recovery(retry, grant) if state == "failed" else step(retry, blocked)

    def resend_window(self, claim):
        until = good(self.node.call("get", {"record": claim["record"]})).get("resend_until")
        return {"until": until, "later": held("resend_window")} if until else {}

    def failed(self, key, method, ending):
        own = name("quick" if ending == "crashed" else "slow", key, READABLE)
        plain = claim_of(own, service="shop", kept_request=KEPT, lease_ms=200 if ending == "crashed" else LEASE_MS)
        claim = plain | METHODS[method]
        grant, waits = self.grant(claim), {"until": stamp(LEASE_MS / 1000)}
        if ending in ("ended", "in-flight"):
            self.report("suspend", claim, grant, in_flight=True, ended=ending == "ended")
        steps = [get(own), step(claim_of(own, request=OTHER_REQUEST), {"answer": "conflict"})]
        if ending != "running":
            steps.append(step(plain | METHODS["receipt" if method == "retry" else "retry"], held("method_changed")))
        if method == "hold":
            answer = "in_progress" if ending == "running" else "indeterminate"
            steps.append(step(claim, {"answer": answer}, **(waits if ending == "running" else {})))
        elif ending == "running" or (method, ending) == ("retry", "in-flight"):
            steps.append(step(claim, {"answer": "in_progress"}, recovers=grant["downstream_key"], **waits))
        else:
            steps.append(step(claim | {"service": "another"}, held("other_service")))
            steps.append(recovery(claim, grant, **self.resend_window(claim)))
        self.add(key, *steps)

    def by_policy(self, key):
        once, twice = (claim_of(name("limited", f"{key}-{failures}")) for failures in (1, 2))
        resent = claim_of(name("resent", key))
        self.fail(twice)
        self.fail(twice)
        self.add(
            key,
            recovery(once, self.fail(once)),
            step(twice, held("attempts_max")),
            recovery(resent, self.fail(resent), **self.resend_window(resent)),
        )

    def released_recovery(self, key):
        """The second attempt had no effect, but the first may have."""
        claim = claim_of(own := name("slow", key), **METHODS["retry"])
        self.fail(claim)
        self.report("release", claim, grant := self.grant(claim), evidence="nothing was sent")
        other = claim | {"request": OTHER_REQUEST}
        self.add(key, get(own), step(other, {"answer": "conflict"}), recovery(claim, grant))

    def late_report(self, key):
        """The first of two failed attempts reports its success after the upgrade."""
        claim, outcome = claim_of(own := name("slow", key), **METHODS["retry"]), {"status": 201, "body": b64(b"late")}
        report = {"record": claim["record"], "fence": self.fail(claim)["fence"], "outcome": outcome}
        self.fail(claim)
        replay = {"answer": "completed", **digested({"outcome": outcome})}
        self.add(key, get(own), step(report, {"state": "completed"}, verb="complete"), step(claim, replay))

    def waiting_report(self, key):
        """The first attempt's success waits for the second attempt, which fails after the upgrade."""
        claim, outcome = claim_of(name("slow", key), **METHODS["retry"]), {"status": 201, "body": b64(b"waited")}
        first = {"record": claim["record"], "fence": self.fail(claim)["fence"]}
        second = first | {"fence": self.grant(claim)["fence"]}
        within({"code": "stale_fence"}, self.node.call("complete", first | {"outcome": outcome}))
        failure = step(second, {"state": "completed"}, verb="suspend", until=stamp(LEASE_MS / 1000))
        self.add(key, failure, step(claim, {"answer": "completed", **digested({"outcome": outcome})}))

    @staticmethod
    def terms(state):
        return METHODS["retry" if state == "failed" else "hold"]

    def renamed(self, key, principal, state):
        new, old, older = (name(operation, key, principal) for operation in ("order.place", "order.create", "order"))
        claim = claim_of(new, old, older, **self.terms(state))
        answer, retry = self.reach(claim, state)
        old_code = [step(claim_of(one, **self.terms(state)), answer) for one in (old, older)]
        self.add(key, get(new), get(old), *old_code, step(claim_of(new), answer), retry(claim))

    def found_under_old_name(self, key, state):
        new, old = name("order.place", key, READABLE), name("order.create", key, READABLE)
        _, retry = self.reach(claim_of(old, **self.terms(state)), state)
        self.add(key, retry(claim_of(new, old, **self.terms(state))))

    def two_principals(self, key, principal, reserved, state):
        """A claim that names only the reserved principal may be another user's, so it needn't get the outcome."""
        own, other = name("POST /orders", key, principal), name("POST /orders", key, reserved)
        claim = claim_of(own, other, **self.terms(state))
        answer, retry = self.reach(claim, state)
        self.add(key, get(own), step(claim_of(other), None), step(claim_of(own), answer), retry(claim))

    def clicks(self, key, principal, window_s, **terms):
        """Three submits of one form, each with a key of its own."""
        content = name("POST /orders", f"{key}-content", principal) | {"window_s": window_s}
        return [claim_of(name("POST /orders", f"{key}-{number}", principal), content, **terms) for number in (1, 2, 3)]

    def duplicates(self, key, principal, state):
        first, second, unseen = self.clicks(key, principal, WINDOW_S, **self.terms(state))
        answer, retry = self.reach(first, state)
        within(answer, digested(self.node.call("claim", second | METHODS["hold"])))
        # Without the window, only the reservation that the duplicate made leads to the record.
        steps = [step(claim_of(second["record"]), answer), step(unseen | METHODS["hold"], answer), retry(second)]
        of_another_user = self.clicks(key, "user-8", WINDOW_S)[0]
        self.add(key, get(first["record"]), *steps, step(of_another_user, {"answer": "new", "attempt": 1}))

    def closed_window(self, key):
        first, second, unseen = self.clicks(key, HASHED, 1)
        grant = self.grant(first)
        within({"answer": "in_progress"}, self.node.call("claim", second))
        replay = self.complete(first, grant)
        self.add(key, step(first, replay), step(second, replay), step(unseen, {"answer": "new", "attempt": 1}))

    def former_fingerprint(self, key):
        weak, strong = ({"fingerprints": [{"scheme": scheme, "digest": sha(bytes([scheme]))}]} for scheme in (1, 2))
        own, old = name("POST /orders", f"{key}@scope", READABLE), name("POST /Orders/", key, READABLE)
        claim = claim_of(own, old | weak | {"keep_fingerprints": True}, service="shop", **strong)
        replay, retry = self.reach(claim, "completed")
        self.add(key, get(own), step(claim_of(old, **weak), replay), retry(claim))

    def shared_name(self, key):
        """Two subscribers of one event, for which old code had one name."""
        old = name("POST /hook", key)
        claims = [claim_of(name("POST /hook", f"{key}@{scope}"), old | {"shared": True}) for scope in "ab"]
        steps = [self.reach(claim, "completed")[1](claim) for claim in claims]
        self.add(key, step(claim_of(old), None), *steps)

    def crowded_name(self, key):
        """More records have reserved a name than it can list, and only the one that it has dropped has run."""
        old = name("POST /hook", key)
        first, *others = (claim_of(name("POST /hook", f"{key}@{n}"), old | {"shared": True}) for n in range(17))
        _, retry = self.reach(first, "completed")
        for claim, grant in [(claim, self.grant(claim)) for claim in others]:
            self.report("release", claim, grant, evidence="nothing was sent")
        self.add(key, step(claim_of(old), None), retry(first))
