"""R39 and R40 for every call that takes a name, by every kind of principal, spelling, former name and window."""

import itertools
import json
import secrets
import time
import uuid
from datetime import datetime
from hashlib import sha256

import pytest
import requests
from kit import ROOT, WAIT_S, start_dev, until

DOCUMENT = json.loads((ROOT / "crates/api/openapi.json").read_text("utf-8"))
PRINTS = [{"scheme": 2, "digest": "ab" * 32}]
CALL = {"steps": True, "durable": True, "kept_request": "[]"}
OUTCOME = {"status": 201, "body": "c2VjcmV0"}


def hashed(text):
    return sha256(text.encode()).hexdigest()


#: The body of each call, from a name and the record that it aims at. The calls that can take a name come last.
CALLS = {
    "get": lambda name, _: {"record": name, "with_outcome": True},
    "history": lambda name, _: {"record": name},
    "describe": lambda name, _: {"records": [name], "detailed": True},
    "key-status": lambda name, _: {"record": name},
    "batch": lambda name, _: {"items": [{"get": {"record": name, "with_outcome": True}}]},
    "begin": lambda name, aim: {"record": name, "fence": aim["fence"]},
    "renew": lambda name, aim: {"record": name, "fence": aim["fence"]},
    "checkpoint": lambda name, aim: {"record": name, "fence": aim["fence"], "name": "x"},
    "complete": lambda name, aim: {"record": name, "fence": aim["fence"], "outcome": {"status": 200}},
    "release": lambda name, aim: {"record": name, "fence": aim["fence"], "evidence": "none"},
    "suspend": lambda name, aim: {"record": name, "fence": aim["fence"]},
    "investigate": lambda name, _: {"record": name},
    "resolve": lambda name, aim: {"record": name, "version": aim["version"], "verdict": "no_effect", "evidence": "x"},
    "continue": lambda name, _: {"record": name, "reason": "x"},
    "stop": lambda name, _: {"record": name, "reason": "x"},
    "wake": lambda name, _: {"record": name},
    "result": lambda name, _: {"record": name},
    "forget": lambda name, _: {"record": name},
    "cancel": lambda name, _: {"record": name},
    "claim": lambda name, _: {"record": name, "fingerprints": PRINTS, "staged": True, "never_retake": True},
}
#: These show every user's records, to callers with the permission for that.
TENANT_WIDE = {"find", "list"}

#: A user's id, the principal of the record, and the other principals that its claim lists.
USERS = {
    "guest": ("", "", []),
    "plain": ("ann", "ann", []),
    "hashed": ("ann", hashed("ann"), ["ann"]),
    "readable": ("ann", "ann", [hashed("ann")]),
    "formerly a guest": ("ann", "ann", [""]),
    "readable lookalike": (hashed("bob"), hashed("bob"), [hashed(hashed("bob"))]),
    "hashed lookalike": (hashed("bob"), hashed(hashed("bob")), [hashed("bob")]),
}
SOME_USERS = [one if one in ["guest", "hashed"] else pytest.param(one, marks=pytest.mark.slow) for one in USERS]
ALIASES = ["none", "renamed", "route", "window"]
STATES = ["in_progress", "indeterminate", "completed"]
#: Makers of keys, and the ways in which people miscopy one.
KEYS = {
    "uuid": lambda: str(uuid.uuid4()),
    "token": lambda: f"pay_Zq{secrets.token_hex(8)}Xw{secrets.token_hex(8)}",
    "words": lambda: f"{secrets.randbelow(10**6):06}-Spring-Invoice",
}
SLIPS = [lambda key: key[:-1], lambda key: key[:11], lambda key: f"{key[:11]}...", str.lower, str.upper, str.swapcase]


@pytest.fixture
def post(box):
    url, session = start_dev(box).url, requests.Session()
    session.trust_env = False
    return lambda call, body: session.post(f"{url}/v1/{call}", json=body, timeout=WAIT_S).json()


class Order:
    """A request in one of `STATES`. In progress, it has not begun."""

    def __init__(self, post, user, alias, state, case=str.lower, new_key=lambda: str(uuid.uuid4())):
        self.user, principal, others = USERS[user]
        key, self.number = case(new_key()), str(uuid.uuid4().int)[:12]
        operation, former = {"renamed": ("buy", "order"), "route": ("POST /Carts/", "POST /carts")}.get(
            alias, ("checkout", "checkout")
        )
        #: Each operation and key that the store knows it by.
        self.names = list(dict.fromkeys([(operation, key), (former, key)]))
        if alias == "window":
            self.names.append((operation, case(str(uuid.uuid4()))))
        self.claims = []
        for sent in dict.fromkeys(key for _, key in self.names):
            own, *formerly = [
                {"principal": who, "operation": what, "key": sent}
                for who in [principal, *others]
                for what in dict.fromkeys([operation, former])
            ]
            if alias == "window":
                formerly.append({**own, "key": f"content-{key}", "window_s": 600})
            claim = {"record": own, "formerly": formerly, "fingerprints": PRINTS, "lease_ms": 300_000}
            self.claims.append({**claim, "staged": state == "in_progress", "labels": {"order": self.number}})
        first, *_ = [post("claim", claim) for claim in self.claims]
        self.owner = {"record": self.claims[0]["record"], "fence": first["fence"]}
        if state == "completed":
            post("complete", {**self.owner, "outcome": OUTCOME})
        elif state == "indeterminate":
            post("suspend", {**self.owner, "reason": self.number})
        self.read = lambda: {**post("get", {"record": self.owner["record"], "with_outcome": True}), "index": None}
        assert self.read()["state"] == state


def takes_a_name(schema):
    if isinstance(schema, list):
        return any(map(takes_a_name, schema))
    if not isinstance(schema, dict):
        return False
    if "$ref" in schema:
        return takes_a_name(DOCUMENT["components"]["schemas"][schema["$ref"].rpartition("/")[2]])
    return bool({"key", "principal"} & schema.get("properties", {}).keys()) or takes_a_name(list(schema.values()))


def test_every_call_that_takes_a_name_is_in_the_table():
    named = {path for path, item in DOCUMENT["paths"].items() if takes_a_name(item.get("post", {}).get("requestBody"))}
    assert named == {f"/v1/{call}" for call in {*CALLS, *TENANT_WIDE}}


@pytest.mark.parametrize("user", USERS)
def test_no_call_shows_or_ends_the_request_of_another_user(post, user):
    for alias, state in itertools.product(ALIASES, STATES):
        order = Order(post, user, alias, state)
        before = order.read()
        strangers = [who for who in ["", "bob"] if who != order.user]
        for stranger, (operation, key), call in itertools.product(strangers, order.names, CALLS):
            name = {"principal": stranger, "operation": operation, "key": key}
            answer = post(call, CALLS[call](name, before))
            case = (alias, state, name, call, answer)
            assert answer.get("code") != "invalid_argument" or call in ["key-status", "cancel", "wake"], case
            for secret in [order.number, OUTCOME["body"], before["downstream_key"], before["attempt_id"], '"claimed"']:
                assert secret not in json.dumps(answer), case
        assert order.read() == before, (alias, state)


@pytest.mark.parametrize("user", USERS)
def test_no_spelling_says_that_nothing_happened(post, user):
    for alias, state, case in itertools.product(ALIASES, STATES[1:], [str.lower, str.upper]):
        order = Order(post, user, alias, state, case)
        for (operation, key), call in itertools.product(order.names, ["key-status", "cancel"]):
            understood = [key.lower(), key.upper(), f'"{key.swapcase()}"']
            mistaken = [key.replace("-", ""), f"{{{key}}}", order.number, order.read()["downstream_key"]]
            for typed in understood + mistaken:
                answer = post(call, {"record": {"principal": order.user, "operation": operation, "key": typed}})
                expected = state if typed in understood else "invalid_argument"
                assert answer.get("state", answer.get("code")) == expected, (alias, operation, key, typed, answer)


@pytest.mark.parametrize("user", USERS)
def test_nothing_runs_after_a_cancellation_under_any_name(post, user):
    for alias, place, case in itertools.product(ALIASES, [0, -1], [str.lower, str.upper]):
        order = Order(post, user, alias, "in_progress", case)
        operation, key = order.names[place]
        name = {"principal": order.user, "operation": operation, "key": key.lower()}
        assert post("cancel", {"record": name}).get("state") == "cancelled", (alias, name)
        assert post("begin", order.owner).get("code") == "stale_fence", (alias, name)
        for claim in order.claims:
            assert post("claim", claim).get("reason") == "cancelled", (alias, name, claim)


def test_a_label_that_names_another_key_does_not_stop_its_cancellation(post):
    name = {"operation": "checkout", "key": "order-7"}
    post("claim", {"record": name, "fingerprints": PRINTS, "labels": {"replaces": "order-6", "number": "1234"}})
    for other in [{"key": "order-6"}, {"operation": "refund", "key": "1234"}]:
        assert post("cancel", {"record": {**name, **other}}).get("state") == "cancelled", other


def test_a_number_is_not_taken_for_a_key_where_keys_are_uuids(post):
    for _ in range(3):
        Order(post, "guest", "none", "indeterminate")
    assert "keys are UUIDs" in post("cancel", {"record": {"operation": "checkout", "key": "73021"}}).get("detail", "")


def test_a_cancellation_that_omits_a_former_name_hides_no_record(post):
    early, late = [{"operation": "order", "key": str(uuid.uuid4())} for _ in range(2)]
    for name in [early, late]:
        fence = post("claim", {"record": name, "fingerprints": PRINTS})["fence"]
        post("complete", {"record": name, "fence": fence, "outcome": OUTCOME})
    # Before the new code's first request, nothing links the two operations.
    post("cancel", {"record": {**early, "operation": "buy"}})
    retry = {"record": {**early, "operation": "buy"}, "formerly": [early], "fingerprints": PRINTS}
    assert post("claim", retry)["answer"] == "completed"
    Order(post, "guest", "renamed", "completed")
    assert post("cancel", {"record": {**late, "operation": "buy"}}).get("state") == "completed"
    assert post("cancel", {"record": {**late, "operation": "refund"}})["state"] == "cancelled"


@pytest.mark.parametrize("user", ["hashed", "readable", "hashed lookalike", "readable lookalike"])
def test_a_record_that_may_have_a_hashed_id_is_refused_unless_that_is_given_as_stored(post, user):
    for alias, state in itertools.product(ALIASES, STATES):
        order = Order(post, user, alias, state)
        before = order.read()
        names = [{"principal": hashed(order.user), "operation": what, "key": key} for what, key in order.names]
        for name, call in itertools.product(names, ["key-status", "cancel"]):
            answer = post(call, {"record": name})
            assert "another principal" in answer.get("detail", ""), (alias, state, name, call, answer)
        assert order.read() == before, (alias, state)
        assert {post("key-status", {"record": name, "stored_principal": True})["state"] for name in names} == {state}


def sent_by(user, form, key):
    """The claim of an entry point that stores a user's id in this form."""
    name = {"operation": f"pay-{form}", "key": key}
    readable, digest = ({**name, "principal": text} for text in (user, hashed(user)))
    return {
        "fingerprints": PRINTS,
        **{
            "middleware": {"record": digest, "hashed_principal": True},
            "function": {
                "record": digest,
                "formerly": [readable | {"optional": True, "shared": True, "reserve": False}],
            },
            "readable route": {"record": readable, "formerly": [digest | {"optional": True}]},
            "run": {"record": readable, "fingerprints": [{**PRINTS[0], "scheme": 1}]},
        }[form],
    }


@pytest.mark.parametrize("form", ["middleware", "function", "readable route", "run"])
def test_a_user_whose_id_is_the_hash_of_another_is_another_user(post, form):
    ann, twin = "ann", hashed("ann")
    for events in itertools.permutations(itertools.product([ann, twin], ["claim", "cancel"])):
        key, states = str(uuid.uuid4()), {ann: "not_started", twin: "not_started"}
        names = {user: {"record": {"operation": f"pay-{form}", "key": key, "principal": user}} for user in states}
        for user, verb in events:
            is_first = states[user] == "not_started"
            answer = post(verb, sent_by(user, form, key) if verb == "claim" else names[user])
            if verb == "claim" and user == twin and form in ("readable route", "run"):
                # That record has the name of Ann's hashed id, so the two may collide. But no cancellation is broken.
                assert is_first or answer["answer"] != "new", (events, answer)
                break
            if is_first:
                states[user] = "in_progress" if verb == "claim" else "cancelled"
            if verb == "claim":
                assert answer.get("reason", answer["answer"]) == ("new" if is_first else "cancelled"), (events, answer)
            else:
                assert answer.get("state") == states[user], (events, user, answer)
            for asker, name in names.items():
                assert post("key-status", name).get("state") == states[asker], (events, user, verb, asker)


def test_a_cancellation_stops_a_claim_that_does_not_say_whether_its_id_is_hashed(post):
    for user in ["ann", hashed("ann")]:
        name = {"operation": "pay", "key": str(uuid.uuid4()), "principal": user}
        assert post("cancel", {"record": name})["state"] == "cancelled"
        unsaid = {"record": name | {"principal": hashed("ann")}}
        assert post("claim", unsaid | {"fingerprints": PRINTS}).get("reason") == "cancelled", user
        # An attempt that has lost its claim asks like this.
        assert post("key-status", unsaid | {"stored_principal": True})["state"] == "cancelled"


def test_a_records_principal_wakes_its_call_and_a_user_with_that_id_gets_no_result(post):
    call = sent_by("ann", "function", "k") | {"steps": True, "durable": True, "kept_request": "1"}
    assert post("claim", call)["answer"] == "new"
    for user, is_stored, woken in [("ann", None, 1), (hashed("ann"), None, 1), ("bob", True, 0)]:
        name = call["record"] | {"principal": user}
        assert post("wake", {"record": name, "stored_principal": is_stored}).get("woken") == woken, (user, is_stored)
    assert post("result", {"record": call["record"] | {"principal": hashed(hashed("ann"))}})["code"] == "not_found"


@pytest.mark.parametrize("schemes", [[2], [3], [2, 3], [6]], ids=str)
def test_the_hash_of_an_id_is_refused_with_each_scheme_of_routes_and_calls(post, schemes):
    name = {"principal": hashed("ann"), "operation": "checkout", "key": "k"}
    post("claim", {"record": name, "fingerprints": [{**PRINTS[0], "scheme": scheme} for scheme in schemes]})
    for call in ["key-status", "cancel"]:
        assert "another principal" in post(call, {"record": name}).get("detail", ""), call
    assert post("key-status", {"record": {**name, "principal": "ann"}})["state"] == "in_progress"


def test_an_id_that_the_application_has_hashed_itself_is_its_user(post):
    name = {"principal": hashed("ann"), "operation": "charge", "key": "k"}
    post("claim", {"record": name, "request": 1})
    assert post("key-status", {"record": name})["state"] == "in_progress"


def test_result_does_not_take_a_readable_id_for_the_user_with_that_hash(post):
    name = {"principal": hashed("bob"), "operation": "checkout", "key": "k"}
    formerly = [{**name, "principal": hashed(hashed("bob"))}]
    fence = post("claim", {"record": name, "formerly": formerly, "fingerprints": PRINTS} | CALL)["fence"]
    assert post("complete", {"record": name, "fence": fence, "outcome": OUTCOME})["state"] == "completed"
    assert post("result", {"record": name}).get("code") == "not_found"


@pytest.mark.parametrize("user", SOME_USERS)
def test_no_request_gets_the_step_of_another_that_is_named_like_it(post, user):
    _, principal, others = USERS[user]
    for state, has_steps, shared in itertools.product(STATES, [True, False], [True, False]):
        if not (principal or has_steps):
            continue  # That is how older code claims the same step.
        call = {"principal": "carol", "operation": "charge", "key": str(uuid.uuid4())}
        grant = post("claim", {"record": call, "fingerprints": PRINTS} | CALL)
        step = {"operation": "charge", "key": grant["downstream_key"]}
        own = {"record": step, "fingerprints": PRINTS, "step_of": {"record": call, "fence": grant["fence"]}}
        owner = {"record": step, "fence": post("claim", {**own, "on_failure": "hold"})["fence"]}
        if state == "completed":
            post("complete", {**owner, "outcome": OUTCOME})
        elif state == "indeterminate":
            post("suspend", owner)
        formerly = [{**step, "principal": who, "shared": shared} for who in {*others, ""} - {principal}]
        claim = {"record": {**step, "principal": principal}, "formerly": formerly, "fingerprints": PRINTS}
        answer = post("claim", claim | (CALL if has_steps else {}))
        assert answer["answer"] == "conflict", (state, has_steps, shared, answer)
        assert post("get", {"record": step})["state"] == state


@pytest.mark.parametrize("user", SOME_USERS)
@pytest.mark.parametrize("form", KEYS)
def test_a_miscopied_key_is_not_cancelled_and_an_unused_one_is(post, user, form):
    for alias, state in zip(ALIASES[:3], STATES, strict=True):
        order = Order(post, user, alias, state, str, KEYS[form])
        for (operation, key), call, slip in itertools.product(order.names, ["key-status", "cancel"], SLIPS):
            if (typed := slip(key)) != key and (form != "uuid" or len(typed) != len(key)):
                answer = post(call, {"record": {"principal": order.user, "operation": operation, "key": typed}})
                assert answer.get("code") == "invalid_argument", (alias, operation, key, typed, answer)
                assert key not in answer["detail"]
        unused = {"principal": order.user, "operation": order.names[0][0], "key": KEYS[form]()}
        assert post("cancel", {"record": unused}).get("state") == "cancelled", (alias, unused)


def test_keys_that_count_or_extend_each_other_are_not_near(post):
    for key in ["order-1000", "order-77-refund"]:
        post("claim", {"record": {"operation": "pay", "key": key}, "fingerprints": PRINTS})
    for key in ["order-100", "order-77", "order-10000"]:
        assert post("cancel", {"record": {"operation": "pay", "key": key}}).get("state") == "cancelled", key


def test_the_answers_do_not_spell_out_the_key_of_another_user_or_guest(post):
    for user, asker in [("guest", ""), ("plain", "bob")]:
        key = Order(post, user, "none", "completed", str, KEYS["token"]).names[0][1]
        names = [{"principal": asker, "operation": "checkout", "key": key[:30] + last} for last in [key[30], "z"]]
        right, wrong = [post("key-status", {"record": name}) for name in names]
        assert (right.get("state"), right.get("detail")) == (wrong.get("state"), wrong.get("detail")), user


def test_a_miscopied_key_is_noticed_among_more_records_than_are_compared(post):
    names = [{"principal": "ann", "operation": "pay", "key": KEYS["token"]()} for _ in range(1500)]
    for start in range(0, len(names), 100):
        items = [{"claim": {"record": name, "fingerprints": PRINTS}} for name in names[start : start + 100]]
        assert len(post("batch", {"items": items})["items"]) == 100
    for name, slip in zip(names[:50], itertools.cycle(SLIPS[:5])):
        assert post("cancel", {"record": {**name, "key": slip(name["key"])}}).get("code") == "invalid_argument", name
    assert post("cancel", {"record": {**names[0], "key": KEYS["token"]()}})["state"] == "cancelled"


def test_a_cancellation_outlasts_the_window_that_requests_ask_for(post):
    year_s, late = 365 * 86_400, []
    assert "code" not in post("policy/set", {"policy": {"replay_s": 1, "evidence_s": 1}})
    # What shows the window: nothing, the key's staged request, another key, or the same route with another id.
    for operation, seen_under, state in [
        ("unseen", None, None),
        ("staged", "staged", "own"),
        ("running", "running", "in_progress"),
        ("finished", "finished", "completed"),
        ("POST /orders/8/pay", "POST /orders/7/pay", "completed"),
    ]:
        name = {"operation": operation, "key": str(uuid.uuid4())}
        claim = {"record": name, "fingerprints": PRINTS, "evidence_s": year_s}
        if seen_under:
            seen = name if state == "own" else {"operation": seen_under, "key": str(uuid.uuid4())}
            fence = post("claim", {**claim, "record": seen, "staged": state == "own"})["fence"]
            if state == "completed":
                post("complete", {"record": seen, "fence": fence, "outcome": OUTCOME})
        end = datetime.fromisoformat(post("cancel", {"record": name})["record"]["evidence_until"][:19] + "+00:00")
        assert end.timestamp() - time.time() > (year_s if seen_under else 30 * 86_400) - 3600, operation
        late.append(claim)
    # Where requests are seen to take the policy's window, so does a cancellation.
    name = {"operation": "plain", "key": "k"}
    post("claim", {"record": {**name, "key": "other"}, "fingerprints": PRINTS})
    assert post("cancel", {"record": name})["state"] == "cancelled"
    until(lambda: post("key-status", {"record": name})["state"] == "not_started", "the policy's window to end")
    assert [post("claim", claim).get("reason") for claim in late] == ["cancelled"] * len(late)
