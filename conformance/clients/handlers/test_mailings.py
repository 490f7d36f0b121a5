"""The judge of mailings accepts a sending that is right, and names the rule that a single other fact breaks."""

from dataclasses import replace
from typing import Any

import pytest

from .mailings import FAULTS, Mailing, Sending, Try, Version, generate_mailing, judge_mailing

MAILING = Mailing(0, (Version("aba", 2),))
A, B = Try("a", "key-a", "done", limit=2), Try("b", "key-b", "declined", limit=2, running=2)
TRIES = [replace(A, outcome=None), A, B]
RIGHT = Sending(MAILING, TRIES, kills=[(2, ["a", "b"])], results=["1/1"], is_completed=True)
RESENT, CONFLICT = replace(MAILING, is_resent=True), Mailing(0, (Version("abA", 2),))


@pytest.mark.parametrize(
    ("facts", "rule"),
    [
        ({}, None),
        ({"tries": [*TRIES, A]}, "once"),
        ({"tries": [*TRIES, B]}, "once"),
        ({"tries": [*TRIES, A], "mailing": RESENT}, None),
        ({"tries": [*TRIES, replace(A, key="other")], "mailing": RESENT}, "once"),
        ({"tries": [A, replace(B, key=A.key)]}, "once"),
        ({"tries": [A, replace(B, running=3)]}, "limit"),
        ({"kills": [(1, ["a", "b"])]}, "kill"),
        ({"tries": [TRIES[0], B], "results": ["0/1"]}, "counts"),
        ({"left_open": ["a"]}, "counts"),
        ({"results": ["1/1", "2/0"]}, "counts"),
        ({"mailing": CONFLICT}, "counts"),
        ({"mailing": CONFLICT, "is_continued": True}, None),
        ({"is_completed": False}, "ends"),
    ],
)
def test_the_rules(facts: dict[str, Any], rule: str | None) -> None:
    finding = judge_mailing(replace(RIGHT, **facts))
    assert (finding and finding.rule) == rule, finding


def test_a_hundred_seeds_have_every_variant() -> None:
    mailings = [generate_mailing(seed) for seed in range(100)]
    assert mailings[7] == generate_mailing(7)
    assert {fault for one in mailings for _, fault in one.faults} == set(FAULTS)
    assert {len(one.versions) for one in mailings} == {1, 2, 3}
    assert all(sorted(version.items) == sorted(one.versions[0].items) for one in mailings for version in one.versions)
    for fact in ("is_resent", "is_started", "is_settled_early", "has_conflict", "pause_at"):
        assert {bool(getattr(one, fact)) for one in mailings} == {False, True}, fact
