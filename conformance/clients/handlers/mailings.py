"""Generates mailings, which are calls with one `steps.each`, and judges what became of them."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass, field
from random import Random
from string import ascii_lowercase

from .judge import Finding

FORM = "each"
LIMITS = (1, 1, 2, 3, 4, 8)
KILLS = ("kill_before", "kill_after")
FAULTS = (*KILLS, "throw_before", "throw_after", "decline", "decline_and_kill", "no_effect", "retry_after")


@dataclass(frozen=True)
class Version:
    """The code of one deploy. An item is a letter, and its id is that letter in lower case."""

    items: str
    limit: int


@dataclass(frozen=True)
class Mailing:
    seed: int
    #: One for each attempt. Any further attempt has the last.
    versions: tuple[Version, ...]
    is_resent: bool = False
    #: Each try of an item takes the first fault that is left for its id.
    faults: tuple[tuple[str, str], ...] = ()
    #: The source pauses after so many items, until a webhook has come.
    pause_at: int | None = None
    #: Whether a worker makes the first attempt too.
    is_started: bool = False
    #: Whether the tries after a failure are so slow that its verdict comes during their pass.
    is_settled_early: bool = False

    @property
    def form(self) -> str:
        return FORM

    @property
    def ids(self) -> set[str]:
        return set(self.versions[0].items.lower())

    @property
    def has_conflict(self) -> bool:
        """Whether different items have one id."""
        return len(set(self.versions[0].items)) > len(self.ids)

    def version(self, attempt: int) -> Version:
        return self.versions[min(attempt, len(self.versions) - 1)]


def generate_mailing(seed: int) -> Mailing:
    random = Random(f"{FORM} {seed}")
    limit = random.choice(LIMITS)
    ids = ascii_lowercase[: limit + random.randint(2, 7)]
    items = list(ids)
    for one in random.sample(ids, random.choice((0, 0, 1, 2))):
        items.insert(random.randint(0, len(items)), one.upper() if random.random() < 0.3 else one)
    versions = [Version("".join(items), limit)]
    if random.random() < 0.5:
        deployed = Version("".join(random.sample(items, len(items))), random.choice(LIMITS))
        versions += [deployed, versions[0]] if random.random() < 0.3 else [deployed]
    return Mailing(
        seed,
        tuple(versions),
        is_resent=random.random() < 0.35,
        faults=tuple((random.choice(ids), random.choice(FAULTS)) for _ in range(random.randint(1, 4))),
        pause_at=random.randint(0, len(items)) if random.random() < 0.35 else None,
        is_started=random.random() < 0.5,
        is_settled_early=random.random() < 0.5,
    )


@dataclass(frozen=True)
class Try:
    """One call of the items' function."""

    id: str
    key: str
    #: `done` or `declined`, if the provider has decided, whether or not the function learned of it.
    outcome: str | None
    #: The limit of its attempt, and how many of that attempt's tries were running with it.
    limit: int = 1
    running: int = 1


@dataclass
class Sending:
    """What happened to a mailing."""

    mailing: Mailing
    tries: list[Try] = field(default_factory=list)
    #: For each kill, the limit of the attempt that it ended, and the ids that this left without an outcome.
    kills: list[tuple[int, list[str]]] = field(default_factory=list)
    #: The counts that an attempt or a caller got, as `DONE/DECLINED`.
    results: list[str] = field(default_factory=list)
    #: Whether an operator has accepted that different items have one id.
    is_continued: bool = False
    is_completed: bool = False
    #: The ids that the store has as running or held, after the call has completed.
    left_open: list[str] = field(default_factory=list)

    def outcome(self, id: str) -> str | None:
        return next((one.outcome for one in self.tries if one.id == id and one.outcome), None)


def judge_mailing(sending: Sending) -> Finding | None:
    mailing, tries = sending.mailing, defaultdict[str, list[Try]](list)
    for one in sending.tries:
        tries[one.id].append(one)
        if one.running > one.limit:
            return Finding("limit", f"{one.id} was one of {one.running} items that ran under the limit {one.limit}")
    for id, own in tries.items():
        if not mailing.is_resent and sum(bool(one.outcome) for one in own) > 1:
            return Finding("once", f"the provider got {id} again after it had decided")
        if len({one.key for one in own}) > 1:
            return Finding("once", f"the key of {id} has changed")
    if len({own[0].key for own in tries.values()}) < len(tries):
        return Finding("once", "two items have one key")
    for limit, ids in sending.kills:
        if len(ids) > limit:
            return Finding("kill", f"a kill has left {ids} open under the limit {limit}")
    if sending.results or sending.is_completed:
        outcomes = {id: sending.outcome(id) for id in sorted(mailing.ids)}
        if missing := [id for id, outcome in outcomes.items() if not outcome] + sending.left_open:
            return Finding("counts", f"the step has ended, but {missing} have no outcome")
        counts = "/".join(str([*outcomes.values()].count(one)) for one in ("done", "declined"))
        if wrong := set(sending.results) - {counts}:
            return Finding("counts", f"the step gave {sorted(wrong)}, but the provider has {counts}")
        if mailing.has_conflict and not sending.is_continued:
            return Finding("counts", "different items have one id, and the step has ended without asking a person")
    return None if sending.is_completed else Finding("ends", "the call has not completed")
