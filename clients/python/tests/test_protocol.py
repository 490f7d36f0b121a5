"""The protocol of an attempt, without a server."""

import pytest

from .support import PACKAGE
from .traces import PlainWalk, Trace, Walk

FILES = sorted((PACKAGE.parents[1] / "conformance/traces").glob("*.txt"))
TRACES = [text.strip().splitlines() for path in FILES for text in path.read_text().split("## ")[1:]]
assert TRACES


@pytest.mark.parametrize("lines", TRACES, ids=lambda lines: lines[0])
def test_a_shared_trace_is_replayed(lines):
    trace = Trace(lines[1])
    for line in lines[2:]:
        trace.apply(line.partition(" -> ")[0])
        assert trace.lines[-1] == line


@pytest.mark.parametrize("count", [2000, pytest.param(50_000, marks=pytest.mark.slow)])
@pytest.mark.parametrize("has_holds", [False, True])
@pytest.mark.parametrize("has_replays", [False, True])
def test_random_attempts_end_and_keep_the_rules(count, has_holds, has_replays):
    assert {Walk(seed, has_holds, has_replays).ending for seed in range(count)} == {"result", "pending", "unknown"}


def test_random_attempts_without_steps_end_and_keep_the_rules():
    assert {PlainWalk(seed).ending for seed in range(2000)} == {"result", "freed", "pending", "unknown"}
