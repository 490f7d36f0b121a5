"""Reads the names and fingerprints that a store holds, and writes those of a request as lines of text."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Any

from harness import need, post
from key_cases import TENANT

Json = dict[str, Any]
Name = tuple[str, str, str, str]
TENANTS = ("default", TENANT)
#: How every key of key_cases.py starts: the entry point, the program and the case.
STEM = re.compile(r"[\w/-]+\.[a-z-]+\.(\d+|\w+)")
#: Under `duplicate_window`, a request without a key gets one of these.
RANDOM_KEY = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
#: The flags of a former identity: their default, and the word for the other value.
FLAGS = {
    "reserve": (True, "unreserved"),
    "shared": (False, "shared"),
    "keep_fingerprints": (False, "kept"),
    "optional": (False, "optional"),
}


def name_of(identity: Json, tenant: str = "default") -> Name:
    return identity.get("tenant") or tenant, identity["operation"], identity.get("principal") or "", identity["key"]


def names_in(claim: Json) -> list[Name]:
    own = name_of(claim["record"])
    return [own, *(name_of(former, own[0]) for former in claim.get("formerly") or ())]


def listing(port: int, tenant: str) -> Iterator[Json]:
    page: Json = {}
    while True:
        answer = post(port, "/v1/list", {"tenant": tenant, "page_size": 1000, **page})
        need("records" in answer, f"list: {answer}")
        yield from answer["records"]
        if not answer.get("cursor"):
            return
        page = {"cursor": answer["cursor"]}


class Store:
    """The records of a node that are not yet assigned to the request that made them."""

    def __init__(self, port: int) -> None:
        self.left = {name_of(one["record"]): one for tenant in TENANTS for one in listing(port, tenant)}
        #: Names by the start of their key, which for a step is its request's downstream key.
        self._by_start: dict[str, list[Name]] = {}
        for name in self.left:
            if start := STEM.search(name[3]) or re.match(r"[\w-]+", name[3]):
                self._by_start.setdefault(start[0], []).append(name)

    def take_each(self, cases: list[Json]) -> list[list[Json]]:
        """The records of each case. One without an effect may have a record too, such as a 404."""
        taken = [self.take(case["claims"]) if case["effects"] else [] for case in cases]
        return [records or self.take(case["claims"]) for records, case in zip(taken, cases, strict=True)]

    def take(self, claims: Iterable[Json], stem: str = "") -> list[Json]:
        """The oldest record that the claims name or whose key has this stem, followed by its aliases and steps."""
        names = [name for claim in claims for name in names_in(claim)] + self._by_start.get(stem, [])
        found = [self.left[name] for name in names if name in self.left and "alias_of" not in self.left[name]["labels"]]
        if not found:
            return []
        first = min(found, key=lambda one: int(one["fence"]))
        _, operation, principal, key = name_of(first["record"])
        start = STEM.search(key)
        aliases = [
            name
            for name in self._by_start.get(start[0] if start else "", [])
            if name in self.left and name[2] == principal and self.left[name]["labels"].get("alias_of") == operation
        ]
        steps = self._by_start.get(first["downstream_key"], [])
        taken = [self.left.pop(name) for name in (name_of(first["record"]), *sorted(aliases), *sorted(steps))]
        return [{part: one[part] for part in ("record", "fingerprints", "downstream_key")} for one in taken]


def line(kind: str, name: Name, holder: Json, *notes: str) -> str:
    found = {one["scheme"]: one["digest"] for one in holder.get("fingerprints") or ()}
    # With Python's scheme 102, the request has a generated field, which these schemes include.
    found |= {scheme: "random" for scheme in (1, 101) if scheme in found and 102 in found}
    digests = [f"{scheme}:{digest}" for scheme, digest in sorted(found.items())]
    return f"{kind} {' | '.join(name)} | {' '.join([*digests, *notes])}".rstrip()


def claim_lines(claims: Iterable[Json]) -> list[str]:
    """The name that each claim asks for, and its former names. Their order has no effect on a new key."""
    lines = []
    for claim in claims:
        own, *names = names_in(claim)
        formers = [
            line("former", name, former, *words_of(former))
            for name, former in zip(names, claim.get("formerly") or (), strict=True)
        ]
        lines += [line("claim", own, claim), *sorted(formers)]
    return list(dict.fromkeys(lines))


def words_of(former: Json) -> list[str]:
    words = [word for flag, (default, word) in FLAGS.items() if former.get(flag) not in (None, default)]
    return words + ([f"window_s={former['window_s']}"] if former.get("window_s") else [])


def derived(records: list[Json], claims: Iterable[Json] = ()) -> list[str]:
    """What is stored for a request, and its former names. Keys that differ in every run are masked."""
    lines = [line("record", name_of(one["record"]), one) for one in records]
    lines += [one for one in claim_lines(claims) if one.startswith("former")]
    for record in records[:1]:
        lines = [one.replace(record["downstream_key"], "DOWNSTREAM_KEY") for one in lines]
        if RANDOM_KEY.fullmatch(key := record["record"]["key"]):
            lines = [one.replace(key, "RANDOM") for one in lines]
    return lines
