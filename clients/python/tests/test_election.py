"""A claim rides out an election. The retry loop runs against three scripted nodes, on a simulated clock."""

import asyncio
import random
from types import SimpleNamespace

import pytest
from semel._transport import outage, retry
from semel._transport.nodes import Nodes
from semel.errors import Refused, SemelError, Unreachable

ENDPOINTS = [f"http://127.0.0.1:{port}" for port in (1, 2, 3)]


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=0.0)
    for module in (outage, retry):
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: clock.now))
    monkeypatch.setattr(retry, "random", random.Random(1))
    return clock


def claim(clock, draw, elected_at):
    """The leader dies at time 0. Its followers name it for a while, and then nobody until `elected_at`."""
    dead, elected = draw.sample(ENDPOINTS, 2)
    clock.now, noticed_at = 0.0, draw.uniform(0, min(elected_at, outage.DOWN_AFTER_S))
    nodes = Nodes(ENDPOINTS, False, None)
    breaker = outage.Outage(nodes, lambda: outage.USUAL_DEADLINE_S)

    def attempt():
        with breaker.observing():
            node = nodes.current()
            leader = dead if clock.now < noticed_at else elected if clock.now >= elected_at else None
            if node.endpoint == dead:
                nodes.unreachable(node)
                raise Unreachable(dead, "connection refused")
            if node.endpoint == leader:
                return "new"
            problem = {"code": "unavailable", "effect": "none", "retryable": True}
            if leader is None:
                nodes.failed(node)
                raise Refused(problem)
            nodes.follow(leader)
            raise Refused({**problem, "leader": {"id": 1, "endpoint": leader}})

    def sleep(seconds):
        clock.now += seconds

    return asyncio.run(retry.repeat(retry.Budget(), False, outage.USUAL_DEADLINE_S, attempt, sleep, outage=breaker))


def test_a_claim_succeeds_if_a_leader_is_elected_before_the_store_counts_as_down(clock):
    draw = random.Random(2)
    for _ in range(500):
        assert claim(clock, draw, draw.uniform(1, outage.DOWN_AFTER_S)) == "new"


def test_a_claim_still_ends_early_without_a_leader(clock):
    draw = random.Random(3)
    for _ in range(100):
        with pytest.raises(SemelError):
            claim(clock, draw, float("inf"))
        assert clock.now < outage.DOWN_AFTER_S + retry.BACKOFF_S_MAX + 0.1
