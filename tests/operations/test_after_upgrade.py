"""What earlier releases have stored and today's refuses to make: `on_lapse = retake`, and requests with steps."""

import re
import shlex
from urllib.parse import urlencode

import pytest
from kit import SEMEL, request, start_dev, until
from kit.releases import release_binary

pytestmark = pytest.mark.slow
GOES_ON_ALONE = re.compile(r"\ba worker|by itself", re.IGNORECASE)


class Store:
    """One node with encryption at rest, which starts on an earlier release."""

    def __init__(self, box, release):
        self.box, self.node = box, start_dev(box, "--sealed", binary=release_binary(release))
        box.env |= {"SEMEL_ENDPOINT": self.node.url, "SEMEL_ADMIN_ENDPOINT": self.node.admin}
        self.post("policy/set", policy={"effect_ms_max": 0})

    def upgrade(self):
        self.node.stop().binary = SEMEL
        self.node.start().wait_ready()

    def post(self, method, **body):
        return request(f"{self.node.url}/v1/{method}", body).json()

    def call(self, method, operation, key, **body):
        return self.post(method, record={"operation": operation, "key": key}, **body)

    def claim(self, operation, key, **body):
        return self.call("claim", operation, key, request={}, **body)

    def findings(self):
        report = self.box.json("doctor", status=None)
        return [one for one in report["findings"] if one["check"] == "upgrade"]

    def commands(self):
        """The arguments of the commands in the summaries."""
        found = (re.search("`semel (.*)`", one["summary"]) for one in self.findings())
        return [shlex.split(command[1]) for command in found if command]

    def statuses(self):
        return [one["status"] for one in self.findings()]


def test_a_policy_with_retake_acts_as_hold(box):
    store = Store(box, "0.6.0")
    store.post("policy/set", policy={"on_lapse": "retake"})
    store.upgrade()

    store.claim("pay", "k", lease_ms=100)
    assert store.claim("pay", "k", wait_ms=30_000)["answer"] == "indeterminate"
    assert "on_failure=retry" in box.run("policy", "set", "on_lapse=retake", status=1).stderr
    edited = box.json("policy", "set", "replay_s=60")
    assert (edited["policy"]["on_lapse"], edited["overrides"]["on_lapse"]) == ("hold", "retake")
    assert box.json("policy", "set", "on_lapse=null")["overrides"]["on_lapse"] is None


def test_a_lapsed_record_with_retake_runs_on_no_path_and_needs_a_verdict(box):
    store = Store(box, "0.6.0")
    store.claim("pay", "k", on_lapse="retake", lease_ms=100, formerly=[{"operation": "former", "key": "k"}])
    until(lambda: store.call("get", "pay", "k")["reason"] == "abandoned", "the lease to lapse")
    store.upgrade()

    claim = {"record": {"operation": "pay", "key": "k"}, "request": {}, "on_lapse": "retake"}
    answers = [
        store.post("claim", **claim),
        store.post("claim", **claim, wait_ms=30_000),
        store.post("batch", items=[{"claim": claim}])["items"][0]["claim"],
        store.claim("pay", "k", on_failure="retry"),
        store.claim("renamed", "k", formerly=[claim["record"]]),
        # The record has reserved this name, and this caller can't follow an answer to another record.
        store.claim("former", "k"),
    ]
    assert [(one["answer"], one["reason"]) for one in answers] == [("indeterminate", "lease_lapsed")] * len(answers)
    for flag in ("--needs-person", "--state=indeterminate"):
        assert re.search(r" pay +k +resolve +abandoned", box.run("list", flag).stdout)
    queue = request(f"{store.node.admin}/console/queue").text
    assert 'data-state="needs_a_person"' in queue and "Its process stopped responding" in queue
    box.run("resolve", "pay", "k", "--no-effect", "--evidence=no such charge")
    assert box.json("list", "--needs-person")["records"] == []
    assert store.claim("pay", "k")["answer"] == "new"


def test_open_requests_with_steps_are_listed_and_can_be_settled(box):
    def start(key, **options):
        """A request whose step `charge` has failed."""
        grant = store.claim("POST /orders", key, steps=True, lease_ms=600_000, **options)
        step_of = {"record": {"operation": "POST /orders", "key": key}, "fence": grant["fence"]}
        step = store.claim("charge", grant["downstream_key"], on_failure="hold", step_of=step_of)
        store.call("suspend", "charge", grant["downstream_key"], fence=step["fence"])
        store.call("suspend", "POST /orders", key, fence=grant["fence"])

    def advice(key):
        """What `semel list`, `semel get` and the console say about a request."""
        [row] = re.findall(rf"POST /orders +{key} .*", box.run("list").stdout)
        page = request(f"{store.node.admin}/console/record?{urlencode({'operation': 'POST /orders', 'key': key})}")
        return [" ".join(text.split()) for text in (row, box.run("get", "POST /orders", key).stdout, page.text)]

    def resolve(key, *flags):
        box.run("resolve", "POST /orders", key, *flags, f"--completed={box.file('result.json', '{}')}", "--evidence=e")

    store = Store(box, "0.7.0")
    start("a")
    start("b")
    start("call", durable=True, kept_request="[]")
    running = store.claim("refund", "running", steps=True, lease_ms=600_000)
    store.claim("refund", "never-begun", steps=True, lease_ms=100)
    until(lambda: store.call("key-status", "refund", "never-begun")["state"] == "not_started", "the lease to lapse")
    store.upgrade()

    findings = store.findings()
    assert [re.search(r"\d+", one["summary"])[0] for one in findings] == ["3", "2", "1"]
    assert all(one["status"] == "warning" for one in findings)
    listed = [{one["record"]["key"] for one in box.json(*command)["records"]} for command in store.commands()]
    assert listed[0] >= {"a", "b"} and "running" in listed[1]

    store.call("complete", "refund", "running", fence=running["fence"], outcome={"status": 200})
    assert store.claim("refund", "new", steps=True)["code"] == "invalid_argument"
    # No worker takes them, so nobody may be told to wait for one, as for the call.
    resolve("call", "--step=charge")
    assert all(map(GOES_ON_ALONE.search, advice("call")))
    for key in "ab":
        plain = store.claim("POST /orders", key, on_failure="retry")
        assert (plain["answer"], plain["held"]) == ("indeterminate", "method_changed")
        with_held_step = advice(key)
        resolve(key, "--step=charge")
        refused = box.run("resolve", "POST /orders", key, "--no-effect", "--evidence=none", status=1)
        between_steps = [*advice(key), " ".join(refused.stderr.split())]
        assert all("by hand" in text for text in between_steps)
        texts = [*with_held_step, *between_steps, *(one["advice"] for one in findings)]
        assert list(filter(GOES_ON_ALONE.search, texts)) == []
        resolve(key)
        assert store.claim("POST /orders", key)["answer"] == "completed"
    assert store.statuses() == ["ok"]
