#!/usr/bin/env python3
"""Reads scripts/paths.txt, which says what a change to each path can break.

scripts/paths.py since COMMIT        each part that the changes can break, its extent, and a path that asks for it
scripts/paths.py long-since COMMIT   the same, with the extents for scripts/test-long
scripts/paths.py hash PART           a hash of the files that can break the part
"""

from __future__ import annotations

import enum
import fnmatch
import hashlib
import os
import re
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
TABLE = ROOT / "scripts/paths.txt"
#: The group of the parts that every change can break.
ALWAYS = "@always"


class Extent(enum.IntEnum):
    """How much of a part `--since` runs. A hash covers a part's files at every extent."""

    NONE = 0
    #: A sample of the middleware's tests, and all the rest.
    SAMPLE = 1
    WHOLE = 2


@dataclass(frozen=True)
class Row:
    patterns: list[str]
    parts: dict[str, Extent]
    #: The same parts, with their extents in scripts/test-long.
    long_parts: dict[str, Extent]


class Table:
    def __init__(self, text: str) -> None:
        self.groups: dict[str, list[str]] = {}
        self.rows: list[Row] = []
        # An indented line continues the one before it.
        for line in re.sub(r"\n[ \t]+(?=\S)", " ", re.sub(r"#.*", "", text)).splitlines():
            left, colon, right = line.partition(":")
            if not line.strip():
                continue
            if not (colon and left.split()):
                raise ValueError(f"write `PATTERN…: PART…` or `@GROUP: PART…`, not {line.strip()!r}")
            if left.startswith("@"):
                self.groups[left.strip()] = list(self._expand(right.split()))
            else:
                self.rows.append(self._row(left.split(), right))
        self.parts = {part for row in self.rows for part in row.parts}
        self._matchers = [re.compile("|".join(map(fnmatch.translate, row.patterns))) for row in self.rows]

    def _row(self, patterns: list[str], text: str) -> Row:
        words, bar, long_words = text.partition("|")
        parts = self._expand([ALWAYS, *words.split()])
        long = self._expand(long_words.split()) if bar else parts
        if unknown := sorted(long.keys() - parts.keys()):
            raise ValueError(f"name {unknown[0]} also before the `|` in the row of {patterns[0]}")
        return Row(patterns, parts, dict.fromkeys(parts, Extent.NONE) | long)

    def _expand(self, words: list[str]) -> dict[str, Extent]:
        names = [word for word in words if not word.startswith("~")]
        seldom = [word[1:] for word in words if word.startswith("~")]
        groups = [name for name in names if name.startswith("@")]
        if unknown := [name for name in groups if name not in self.groups]:
            raise ValueError(f"define {unknown[0]} above the line that uses it")
        sampled = {part: Extent.SAMPLE for name in groups for part in self.groups[name]}
        whole = {name: Extent.WHOLE for name in names if name not in groups}
        return sampled | whole | (dict.fromkeys(self._expand(seldom), Extent.NONE) if seldom else {})

    def row(self, path: str) -> Row | None:
        return next((row for row, matcher in zip(self.rows, self._matchers, strict=True) if matcher.match(path)), None)

    def broken_by(self, path: str, *, is_long: bool = False) -> dict[str, Extent]:
        if row := self.row(path):
            return row.long_parts if is_long else row.parts
        return dict.fromkeys(self.parts, Extent.WHOLE)


def git(*arguments: str) -> list[str]:
    done = subprocess.run(["git", *arguments], cwd=ROOT, stdout=subprocess.PIPE, check=True)
    return [os.fsdecode(name) for name in done.stdout.split(b"\0") if name]


def changed_since(commit: str) -> list[str]:
    """Committed or not. A file that has moved counts under both of its names."""
    try:
        found = git("rev-parse", "--quiet", "--verify", "--end-of-options", f"{commit}^{{commit}}")[0].strip()
    except subprocess.CalledProcessError:
        sys.exit(f"{commit!r} is not a commit of this repository: name one, such as HEAD or origin/main")
    tracked = git("diff", "-z", "--name-only", "--no-renames", found, "--")
    return sorted({*tracked, *git("ls-files", "-z", "--others", "--exclude-standard")})


def print_parts(table: Table, commit: str, *, is_long: bool) -> None:
    chosen: dict[str, tuple[Extent, str]] = {}
    for path in changed_since(commit):
        for part, extent in table.broken_by(path, is_long=is_long).items():
            if part not in chosen or extent > chosen[part][0]:
                chosen[part] = extent, path
    for part, (extent, path) in sorted(chosen.items()):
        # Quoted, because a name can contain a line break or a terminal's control characters.
        print(part, extent.name.lower(), repr(path))


def hash_inputs(table: Table, part: str) -> str:
    if part not in table.parts:
        sys.exit(f"no row of scripts/paths.txt names the part {part!r}: add it to the rows of the files that it reads")
    digest = hashlib.sha256()
    # scripts/test is left out, because no part of scripts/test-long runs it.
    for name in sorted(set(git("ls-files", "-z", "--cached", "--others", "--exclude-standard")) - {"scripts/test"}):
        path = ROOT / name
        if part in table.broken_by(name) and path.is_file():
            is_executable = bool(path.stat().st_mode & 0o100)
            digest.update(b"%s\0%d%s" % (os.fsencode(name), is_executable, hashlib.sha256(path.read_bytes()).digest()))
    return digest.hexdigest()


def main() -> None:
    try:
        table = Table(TABLE.read_text("utf-8-sig"))
    except ValueError as error:
        sys.exit(f"scripts/paths.txt: {error}")
    if len(sys.argv) != 3 or sys.argv[1] not in ("since", "long-since", "hash"):
        sys.exit(__doc__)
    try:
        if sys.argv[1] == "hash":
            print(hash_inputs(table, sys.argv[2]))
        else:
            print_parts(table, sys.argv[2], is_long=sys.argv[1] == "long-since")
    except (subprocess.CalledProcessError, FileNotFoundError) as error:
        sys.exit(f"could not list the files; this needs Git and a clone of the repository: {error}")


if __name__ == "__main__":
    main()
