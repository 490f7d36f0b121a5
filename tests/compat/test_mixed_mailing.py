"""A worker of release 0.7.0 and one of today take turns at one mailing, and every user gets one mail."""

from __future__ import annotations

import base64
import json
import sys
import threading
import time
from collections import Counter, defaultdict
from dataclasses import dataclass
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler
from typing import Any

import pytest
from harness import HERE, clock, service
from kit import ROOT, WAIT_S, Sandbox, start_dev, until
from kit.releases import extract_release
from kit.sandbox import Process
from writing import good

SOURCE = "clients/python/src"
OLD, NEW = "0.7.0", "today"
LIMITS = {OLD: 1, NEW: 8}
USERS, MAILS_PER_TURN = 400, 40
CALL = {"operation": "newsletter", "key": "january", "principal": "ann"}
#: The node's clock is this late until the restore, so that nobody waits for the lost cluster's leases.
LATE_S = 600


@dataclass
class Worker:
    release: str
    process: Process
    #: Its mails that have reached the provider, and how many of them the provider answers.
    arrived: int = 0
    allowed: int = 0
    is_killed: bool = False


class Newsletter:
    """Today's node, the workers, and a provider that answers each of them only so many mails."""

    def __init__(self, box: Sandbox) -> None:
        self.box, self.node = box, start_dev(box, env=clock(time.time() - LATE_S))
        good(self.node.api("policy/set", {"policy": {"lease_ms_default": 5000, "effect_ms_max": 0}}))
        self.roots = {NEW: ROOT, OLD: extract_release(OLD, box.dir / "released", SOURCE)}
        self.workers, self.turn = list[Worker](), threading.Condition()
        self.sent, self.keys = Counter[int](), defaultdict[int, set[str]](set)
        self.port = box.enter_context(service(self._send)).server_port

    def _send(self, handler: BaseHTTPRequestHandler, key: bytes) -> tuple[int, dict[str, str], bytes]:
        """A kill finds the mail of an odd user sent, and that of an even one unsent."""
        number, user = map(int, handler.path.split("/")[1:])
        with self.turn:
            worker = self.workers[number]
            place = worker.arrived = worker.arrived + 1
            self.keys[user].add(key.decode())
            self.sent[user] += user % 2
            self.turn.wait_for(lambda: place <= worker.allowed or worker.is_killed, 5 * WAIT_S)
            self.sent[user] += user % 2 == 0 and place <= worker.allowed
        return 200, {}, b""

    def start(self, release: str) -> Worker:
        env = {"SEMEL_ENDPOINT": self.node.url, "PYTHONPATH": str(self.roots[release] / SOURCE)}
        number, limit = len(self.workers), [LIMITS[NEW]] * (release == NEW)
        command = [HERE / "programs/newsletter.py", f"http://127.0.0.1:{self.port}/{number}", USERS, *limit]
        with self.turn:
            self.workers.append(Worker(release, self.box.spawn(f"worker-{number}", sys.executable, *command, env=env)))
        self.box.callback(self.kill, self.workers[-1])
        return self.workers[-1]

    def allow(self, worker: Worker, count: int) -> None:
        with self.turn:
            worker.allowed += count
            self.turn.notify_all()

    def advance(self, worker: Worker, count: int) -> None:
        """Lets it send so many mails, and waits until each of its lanes is at the provider with the next."""
        self.allow(worker, count)
        expected = worker.allowed + LIMITS[worker.release]
        worker.process.until(lambda: worker.arrived >= expected, f"the mails of {worker.release}")
        assert worker.arrived == expected

    def kill(self, worker: Worker) -> None:
        worker.process.close()
        with self.turn:
            worker.is_killed = True
            self.turn.notify_all()

    def hand_over(self, worker: Worker) -> None:
        def has_exited() -> bool:
            self.allow(worker, worker.arrived - worker.allowed)
            return worker.process.poll() is not None

        worker.process.terminate()
        until(has_exited, f"the hand-over of {worker.release}")
        assert worker.process.returncode == 0, worker.process.log.read_text()

    def restore(self) -> None:
        def moment(ago_s: int) -> str:
            return datetime.fromtimestamp(time.time() - ago_s, UTC).isoformat()

        times = [f"--gap-end={moment(LATE_S // 2)}", f"--confirm-time={moment(0)}"]
        self.box.run("restore", "backup", "--data-dir=restored", *times)
        self.node.name, self.node.env = "restored", {}
        self.node.launch().wait_ready()

    def call(self) -> Any:
        return self.node.api("key-status", {"record": CALL})["record"]

    def held(self) -> dict[int, Any]:
        """The items that need a person, by their user."""
        records = self.node.api("list", {"operation": "mail", "state": "indeterminate", "page_size": 1000})["records"]
        return {int(one["labels"]["id"]): one for one in records if one["labels"] and one.get("next") == "resolve"}

    def settle(self) -> set[int]:
        """Gives each held item the provider's verdict. Returns their users."""
        sent = {"verdict": "completed", "outcome": {"status": 200, "body_text": "null"}}
        for user, one in (held := self.held()).items():
            verdict = sent if self.sent[user] else {"verdict": "no_effect"}
            name = {"record": one["record"], "version": one["version"]}
            good(self.node.api("resolve", {**name, **verdict, "evidence": "the provider's log"}))
        return set(held)

    def finish(self, worker: Worker) -> set[int]:
        """Returns the users whose mails have needed a verdict."""

        def has_ended() -> bool:
            settled.update(self.settle())
            return bool(self.call()["state"] == "completed")

        settled = set[int]()
        self.allow(worker, USERS)
        worker.process.until(has_ended, "the mailing")
        assert self.sent == Counter(range(USERS))
        outcome = self.node.api("get", {"record": self.call()["record"], "with_outcome": True})["outcome"]
        assert json.loads(base64.b64decode(outcome["body"])) == USERS
        return settled


@pytest.mark.slow
def test_the_workers_take_turns_through_kills_and_hand_overs(box: Sandbox) -> None:
    news = Newsletter(box)
    worker, in_doubt = news.start(OLD), 0
    for end in (news.kill, news.kill, news.hand_over, news.hand_over, news.kill, news.hand_over):
        news.advance(worker, 0)
        other = news.start(NEW if worker.release == OLD else OLD)
        news.advance(worker, MAILS_PER_TURN)
        assert other.arrived == 0
        in_doubt += LIMITS[worker.release] * (end == news.kill)
        end(worker)
        worker = other
    assert len(news.finish(worker)) == in_doubt
    assert {len(keys) for keys in news.keys.values()} == {1}


@pytest.mark.slow
def test_after_a_restore_the_old_worker_gets_no_item_before_the_decision(box: Sandbox) -> None:
    news = Newsletter(box)
    news.advance(worker := news.start(NEW), USERS - 2 * MAILS_PER_TURN)
    box.run("backup", "--out=backup", *news.node.admin_flags())
    news.advance(worker, MAILS_PER_TURN)
    news.kill(worker)
    news.node.kill()
    news.restore()

    worker = news.start(OLD)
    worker.process.until(lambda: news.call().get("held") == "restored", "the question")
    steering = {"record": news.call()["record"], "reason": "the provider has a log"}
    assert news.node.api("continue", steering).get("code") == "wrong_state"
    assert worker.arrived == 0 and len(news.held()) <= LIMITS[NEW]
    good(news.node.api("continue", {**steering, "unknown_items": "hold"}))
    assert len(news.finish(worker)) == 2 * MAILS_PER_TURN
