"""Follows the release's pages in a shell, with the readers of today's pages."""

from __future__ import annotations

import json
import os
import re
import sys
from collections import Counter
from contextlib import closing, suppress
from typing import Any

import console
from checkout import OUTLINE, QUICK, Reader
from kit import ROOT, Sandbox
from kit.manual import Block, blocks
from manual import RELEASE, VERSION, Page

#: The exit status of each command that a page shows failing. All others must succeed.
STATUSES = {"charge 2> /dev/null": 1}
#: The same, by the start of the output that the page shows, because the tutorial repeats a command until it succeeds.
STATUSES_BY_OUTPUT = {
    "semel: not run: conflict": 65,
    "semel: not run: an earlier run is indeterminate": 69,
    "semel: the command was killed by signal 9": 137,
}
#: Members of a problem that are for people.
WORDING = ("title", "detail")
#: For the Rust examples of other pages. With them, all Rust projects share one build.
RUST_DEPENDENCIES = "futures-util prost@0.14 tokio-stream tonic@0.14 tonic-prost@0.14 tower@0.5 -F tokio-stream/net"


def includes(printed: Any, shown: Any) -> bool:
    if isinstance(shown, dict) and isinstance(printed, dict):
        return all(name in printed and (name in WORDING or includes(printed[name], shown[name])) for name in shown)
    return bool(printed == shown)


def facts(line: str) -> list[str]:
    """The words of a line, but of a sentence only its error code, or else its numbers."""
    found = []
    for column in re.split(r" {2,}", line.strip()):
        if column.startswith("semel: "):
            found += re.findall(r"^semel: ([a-z_]+):", column)
        elif len(words := words_of(column)) > 3:
            found += [word for word in words if word.isdigit()]
        else:
            found += words
    return found


def words_of(text: str) -> list[str]:
    return [word.strip(".,:;()") for word in console.plain(text).split()]


class Session(console.Page):
    """Accepts other wording and further fields."""

    is_from_semel = False

    def compare(self, command: str, expected: list[str], printed: list[str]) -> None:
        # Anything else is the output of the reader's own program or filter, in which a further line is an effect.
        self.is_from_semel = bool(re.match(r"(.*; |\w+=\S+ )?semel (?!run)(?!.* \| (grep|jq))", command))
        if self.is_from_semel:
            expected = ["…", *(each for line in expected if facts(line) for each in (line, "…"))]
        super().compare(command, expected, printed)

    def alike(self, expected: str, printed: str, bind: bool) -> bool:
        if super().alike(expected, printed, bind):
            return True
        if expected.startswith("{"):
            with suppress(ValueError):
                return includes(json.loads(console.plain(printed)), json.loads(console.plain(expected)))
        is_wording = self.is_from_semel or expected.startswith("semel: ")
        return is_wording and Counter(facts(expected)) <= Counter(words_of(printed))


def status_of(command: str, expected: list[str]) -> int:
    """The exit status that a command must have, if its page shows this output."""
    shown = "\n".join(expected)
    statuses = (status for start, status in STATUSES_BY_OUTPUT.items() if shown.startswith(start))
    return STATUSES.get(command, next(statuses, 0))


def follow_console(_: Sandbox, page: Page) -> None:
    with closing(Session(page.path)) as session:
        for example in page:
            for commands in console.blocks(f"```{example.language}\n{example.text}```"):
                for command, expected in commands:
                    session.status = 0
                    session.compare(command, expected, printed := session.run(command))
                    status = status_of(command, expected)
                    assert session.status == status, f"$ {command}\nexits {session.status}: {printed}"


def follow(box: Sandbox, followed: list[Block]) -> Reader:
    """Follows blocks of a language's page, which then install today's SDK."""
    reader = Reader(box)
    reader.provide_database(followed)
    for block in followed:
        # The tests' own packages have the mail server. Cargo keeps a build only while its sources stay at one path.
        text = re.sub(r"python3 -m venv .* aiosmtpd", f"ln -s '{sys.prefix}' .venv", block.text)
        block.text = text.replace('--path "$REPO"', f"--path '{ROOT}'").replace(RELEASE, VERSION)
        if "cargo init" in text:
            builds = os.environ.get("CARGO_BUILD_BUILD_DIR") or ROOT / "target/released"
            reader.run(f"export CARGO_BUILD_BUILD_DIR='{builds}' CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0")
            block.text += f"cp '{ROOT}/Cargo.lock' .\ncargo add {RUST_DEPENDENCIES}\n"
        reader.follow(block)
    return reader


def follow_checkout(box: Sandbox, page: Page) -> None:
    followed = [block for block in blocks(page.path) if block.name in OUTLINE]
    for block in followed:
        if block.text.startswith("$ semel crash-test"):
            # One scenario shows that the page's configuration still works. All of them take minutes.
            block.language, block.text = "sh", f"{block.text[2:].splitlines()[0]} --only lost-response\n"
    if QUICK in page.path.read_text():
        Reader(box).follow_without_installing(followed)
    else:
        follow(box, followed)


def follow_readme(box: Sandbox, page: Page) -> None:
    reader = Reader(box)
    reader.start_node()
    for example in page:
        reader.follow(Block("", "", example.language, example.text))


def find_quotation(_: Sandbox, page: Page) -> None:
    for example in page:
        assert example.text in (page.manual.dir / "clients/python/README.md").read_text("utf-8")
