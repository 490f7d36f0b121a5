#!/usr/bin/env python3
"""Writes ../vectors/names/ from the records in the releases' fixtures. It runs no SDK, and computes no name."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from string import ascii_uppercase

from harness import HERE, need, scratch
from kit import Sandbox
from kit.releases import COMMITS
from names import RANDOM_KEY, Store, derived
from recordings import RECORDINGS, Nodes, body_of, describe, stem_of, stored_records

DIRECTORY = HERE.parent / "vectors/names"
HEADER = "# From the releases' fixtures, by tests/compat/vectors.py. tests/compat/README.md explains the format.\n"
HASH = re.compile(r"(?<![0-9a-f])([0-9a-f]{8})[0-9a-f]{8,56}(?![0-9a-f])")
SHORT_HASH = re.compile(r"[0-9a-f]{8}…")
ORDER = list(COMMITS)


@dataclass
class Vector:
    """What the releases have derived from one request at one entry point."""

    entry: str
    key: str = ""
    #: Whether the key counts in the digests.
    has_key_in_body: bool = False
    releases: set[str] = field(default_factory=set)
    releases_of_line: dict[str, set[str]] = field(default_factory=lambda: defaultdict(set))

    def masked(self, line: str, shared: set[str]) -> str:
        """Without the hashes that the key explains. It explains none that another key has too."""
        name, _, digests = line.rpartition(" |")
        name, _, key = name.rpartition(" | ")
        key, own = (SHORT_HASH.sub(lambda one: one[0] * (one[0] in shared), part) for part in (key, digests))
        return f"{name} | {key} |{own if self.has_key_in_body else digests}"


@dataclass
class Row:
    """One line, with the entry points that have it."""

    masked: str
    text: str
    releases: set[str]
    entries: set[str] = field(default_factory=set)


def shortened(text: str, key: str) -> str:
    text = re.sub(r"(.)\1{19,}", lambda run: f"<<{len(run[0])}*{run[1]}>>", text.replace(key, "KEY"))
    return HASH.sub(r"\1…", text)


def collect(nodes: Nodes) -> dict[str, dict[str, dict[str, Vector]]]:
    """By file, request and entry point."""
    files: dict[str, dict[str, dict[str, Vector]]] = defaultdict(lambda: defaultdict(dict))
    stores: dict[Path, Store] = {}
    for name, releases in RECORDINGS.items():
        nodes.keep_only([])  # A store is read once.
        for release, recording in releases.items():
            if recording.archive not in stores:
                stores[recording.archive] = Store(nodes.of(recording).ports["client"])
            made = stored_records(recording, stores[recording.archive])
            for (entry, case), records in zip(recording.cases(), made, strict=True):
                is_same = "claims" not in case or case.get("records", []) == records
                need(is_same, f"today's node has {records} for {case}")
                if not records:
                    continue
                key, who = stem_of(sent := case["request"]), f"{name}:{sent.get('entry', entry)}"
                file = "calls" if "path" not in sent else "options" if "/" in entry or "options" in name else "routes"
                vector = files[file][shortened(describe(sent), key)].setdefault(who, Vector(who))
                if release not in vector.releases:  # Some cases differ only in their key and their retries.
                    vector.key, vector.has_key_in_body = key, key in body_of(sent)
                    vector.releases.add(release)
                    for line in derived(records, case.get("claims", ())):
                        vector.releases_of_line[shortened(line, key)].add(release)
    for archive, store in stores.items():
        left = [name for name in store.left if not RANDOM_KEY.fullmatch(name[3])]
        need(not left, f"no request explains {len(left)} records of {archive}: {left[:5]}")
    return files


def rows_of(vectors: list[Vector]) -> list[Row]:
    keys = defaultdict(set)
    for vector in vectors:
        for found in SHORT_HASH.findall(" ".join(vector.releases_of_line)):
            keys[found].add(vector.key)
    shared = {found for found, its in keys.items() if len(its) > 1}
    rows: list[Row] = []
    for vector in sorted(vectors, key=lambda one: -len(one.releases)):
        for line, releases in vector.releases_of_line.items():
            masked = vector.masked(line, shared)
            row = next(
                (one for one in rows if one.masked == masked and one.releases & vector.releases == releases), None
            )
            if not row:
                rows.append(row := Row(masked, line if masked == line else f"{line} KEY={vector.key}", releases))
            row.entries.add(vector.entry)
    return sorted(rows, key=lambda row: row.text.startswith("former"))


def span(releases: set[str]) -> str:
    first, *later = indexes = sorted(map(ORDER.index, releases))
    if later and later[-1] - first == len(later):
        return f"{ORDER[first]}-{ORDER[later[-1]]}"
    return ",".join(ORDER[index] for index in indexes)


def lines_of(requests: dict[str, dict[str, Vector]]) -> Iterator[str]:
    """Entry points that have all the same lines are a group, which is named by a letter or two."""
    blocks = {request: rows_of(list(vectors.values())) for request, vectors in requests.items()}
    places, groups, first_release = defaultdict(list), defaultdict(list), defaultdict(lambda: ORDER[-1])
    for number, row in enumerate(row for rows in blocks.values() for row in rows):
        for entry in row.entries:
            places[entry].append(number)
    for vector in (vector for vectors in requests.values() for vector in vectors.values()):
        first_release[vector.entry] = min(first_release[vector.entry], *vector.releases, key=ORDER.index)
    for entry in sorted(places):
        groups[(first_release[entry], *places[entry])].append(entry)
    letters = (start + end for start in ("", *ascii_uppercase) for end in ascii_uppercase)
    named = dict(zip(letters, groups.values(), strict=False))
    yield HEADER
    yield from (f"{name} from {first_release[entries[0]]}: {' '.join(entries)}" for name, entries in named.items())
    for request, rows in blocks.items():
        yield f"\n{request}"
        for row in rows:
            holders = " ".join(name for name, entries in named.items() if entries[0] in row.entries)
            yield f"  {span(row.releases)} {row.text} @ {holders}"


def texts(nodes: Nodes) -> dict[Path, str]:
    return {DIRECTORY / f"{name}.txt": "\n".join(lines_of(its)) + "\n" for name, its in collect(nodes).items()}


if __name__ == "__main__":
    with scratch() as root, Sandbox(root) as box:
        DIRECTORY.mkdir(exist_ok=True)
        for path, text in texts(Nodes(box)).items():
            path.write_text(text, encoding="utf-8")
