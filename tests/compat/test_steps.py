"""The upgrade from routes and runs with steps, on the checkouts that a release left at each step."""

import json
from collections import Counter

import pytest
from checkouts import (
    EFFECTS,
    OPERATIONS,
    SCHEMES,
    USER,
    Case,
    Checkout,
    about,
    fingerprints,
    record_of,
)
from databases import Postgres
from harness import HERE, scratch
from kit import ROOT, Sandbox, start_dev, until

# For scripts/test.
QUICK = ("3df070fd-python",)
ONCE = Counter(EFFECTS)
#: The status of a retry by the state of its key, where the function lists the key's operation in `formerly`...
AT_THE_FUNCTION = {"completed": 422, "indeterminate": 422, "cancelled": 410}
#: ...at middleware, alone or in front of the function...
AT_MIDDLEWARE = {"completed": 200, "indeterminate": 409, "cancelled": 410}
#: ...and at a `run`, whose errors the programs don't handle.
AT_A_RUN = {"completed": 200, "indeterminate": 500, "cancelled": 500}


def recordings():
    for archive in sorted(HERE.glob("*/steps-*.tar.xz")):
        sdk = archive.name.removeprefix("steps-").removesuffix(".tar.xz")
        name = f"{archive.parent.name}-{sdk}"
        yield pytest.param((archive, sdk), marks=[] if name in QUICK else pytest.mark.slow, id=name)


def effects(calls):
    return [call for call in calls if call["point"] in EFFECTS]


def counts(calls):
    """The provider recognizes a charge that comes with the same key again."""
    return Counter({call["argument"] or call["result"]: call["point"] for call in effects(calls)}.values())


def is_free(case):
    """Its first step was rolled back, so it has had no effect."""
    return (case["ending"], case["point"]) == ("failed", "order")


def state_of(case):
    """As the release left it. An optional step that fails doesn't keep its request open."""
    if case["ending"] == "cancelled":
        return "cancelled"
    return "completed" if (case["ending"], case["point"]) in (("finished", ""), ("failed", "mail")) else "indeterminate"


def results_of(case):
    results = {call["point"]: call["result"] for call in effects(case["calls"])}
    return results | ({"mail": ""} if case["point"] == "mail" else {})


class Shop:
    """Today's server on a release's store and receipts."""

    def __init__(self, box, sdk):
        self.box, self.sdk, self.database = box, sdk, Postgres(box)
        self.node = start_dev(box, name="data", confirms_time=True)
        self.database.load(box.dir / "keys/receipts.sql")
        cases = json.loads((box.dir / "keys/cases.json").read_text())
        self.free, self.cases = [*filter(is_free, cases)], [case for case in cases if not is_free(case)]
        self.entries = sorted({case["entry"] for case in cases})
        #: What each completed key replays.
        self.answers = {
            case["name"]: [results_of(case)[point] for point in EFFECTS]
            for case in self.cases
            if state_of(case) == "completed"
        }
        self.open = [case for case in self.cases if state_of(case) == "indeterminate"]
        assert self.free and self.answers and self.open

    def start(self, form):
        return Checkout(self.box, self.sdk, ROOT / "clients", self.node, self.database.url, UPGRADE=form)

    def semel(self, *arguments):
        return self.box.run(*arguments, f"--endpoint={self.node.url}").stdout

    def assert_no_key_runs(self, checkout, form):
        for case in self.cases * 2:
            response, state = checkout.send(case), "completed" if case["name"] in self.answers else state_of(case)
            assert not checkout.calls[case["name"]], f"RAN AGAIN: {case}"
            if case["entry"] == "path" or (form, case["entry"]) == ("plain", "route"):
                statuses = AT_MIDDLEWARE
            else:
                statuses = AT_A_RUN if form == "plain" else AT_THE_FUNCTION
            assert response.status == statuses[state], (case, response)
            assert response.status != 200 or response.json() == self.answers[case["name"]], (case, response)
            assert about(self.node, "key-status", case)["state"] == state, case

    def assert_new_keys_run_once(self, checkout):
        cases = self.free + [new_case("new", entry) for entry in self.entries]
        for case in cases:
            first, second = checkout.send(case), checkout.send(case)
            assert [call["point"] for call in effects(checkout.calls[case["name"]])] == EFFECTS, (case, first)
            assert (first.status, second.status, second.json()) == (200, 200, first.json()), (case, first, second)
        return cases


def new_case(name, entry):
    return Case(name=f"{entry}-{name}", entry=entry, ending="", point="", calls=[])


@pytest.fixture(params=list(recordings()))
def shop(request):
    archive, sdk = request.param
    with scratch(archive) as root, Sandbox(root) as box:
        yield Shop(box, sdk)


def name_of(step):
    """As the CLI shows it, with the start of its item's hash."""
    item = step["record"]["key"].partition("/")[2]
    return f"{step['record']['operation']}/{item[:8]}".rstrip("/")


def settle_with_the_cli(shop):
    """As an operator does who has done the remaining work by hand."""
    for case in shop.cases:
        if case["ending"] in ("finished", "cancelled"):
            continue
        name = [OPERATIONS[case["entry"]].format(name=case["name"]), case["name"], f"--principal={USER}"]
        resolve = ["resolve", *name, "--evidence=done by hand", "--content-type=application/json"]
        if case in shop.open:
            refused = shop.box.run(*resolve[:-1], "--no-effect", f"--endpoint={shop.node.url}", status=None)
            assert refused.returncode and "may have taken effect" in refused.stderr, (case, refused)
        if (step := record_of(shop.node, case)["steps"][-1])["state"] != "completed":
            result = shop.box.file("result.json", json.dumps(case["calls"][-1]["result"]))
            shop.semel(*resolve, f"--step={name_of(step)}", f"--completed={result}")
        if case in shop.open:
            shop.answers[case["name"]] = [results_of(case).get(point, "by hand") for point in EFFECTS]
            response = shop.box.file("response.json", json.dumps(shop.answers[case["name"]]))
            # Without this header, Python's `run` replays an `Outcome` instead of its value.
            headers = ["--header=semel-python-value=1"] if shop.sdk == "python" else []
            shop.semel(*resolve, *headers, f"--completed={response}")


def leave_pending(shop, checkout):
    """Returns new calls whose charge has failed."""
    cases = [new_case("pending", entry) for entry in shop.entries]
    for case in cases:
        checkout.failing.add((case["name"], "charge"))
        assert checkout.send(case).status == 503, case
    checkout.failing.clear()
    return cases


def assert_pending_calls_finish(shop, checkout, cases):
    # Middleware in front may take the 503 for a failure that is still in flight, and make a retry wait this long.
    shop.semel("policy", "set", "effect_ms_max=0")
    for case in cases:
        until(lambda: checkout.send(case).status == 200, case["name"])  # noqa: B023
        assert counts(checkout.calls[case["name"]]) == ONCE, case


def test_a_move_to_durable_functions(shop):
    """It is deployed before anybody has settled the open requests."""
    today = shop.start("durable")
    shop.assert_no_key_runs(today, "durable")
    new, pending = shop.assert_new_keys_run_once(today), leave_pending(shop, today)

    settle_with_the_cli(shop)
    shop.assert_no_key_runs(today, "durable")
    assert_pending_calls_finish(shop, today, pending)

    # Once the middleware has been removed, the function knows the keys that came through it.
    for case in (case for case in new if case["entry"] == "path"):
        assert today.send(case | {"entry": "place"}).json() == today.send(case).json()
        assert counts(today.calls[case["name"]]) == ONCE, case


def test_deleting_only_the_option(shop):
    today = shop.start("plain")
    shop.assert_no_key_runs(today, "plain")
    shop.assert_new_keys_run_once(today)
    settle_with_the_cli(shop)
    for state in ("indeterminate", "in_progress"):
        assert json.loads(shop.semel("list", f"--state={state}", "--json"))["records"] == []
    shop.assert_no_key_runs(today, "plain")

    # A claim that matches in one scheme hides a change to another, so this compares them under a new key.
    for case in (case for case in shop.cases if case["ending"] == "finished"):
        assert today.send(case, "new-key").status == 200
        assert counts(today.calls[case["name"]]) == ONCE
        released, current = fingerprints(shop.node, case), fingerprints(shop.node, case, "new-key")
        assert SCHEMES[shop.sdk][case["entry"]] <= released.keys(), case
        assert released.items() <= current.items(), case
