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
from checkout import OUTLINE, QUICK, Reader, blocks
from kit import ROOT, Sandbox, start_postgres
from manual import RELEASE, VERSION, Manual, Page

#: The exit status of each command that a page shows failing. All others must succeed.
STATUSES = {
    "charge 2> /dev/null": 1,
    "semel claim 'POST /v1/charges' order-7 --token @acme.token": 1,
    "semel claim 'POST /v2/charges' order-7 --token @acme.token": 1,
    "sed s/token_created/token_revoked/ acme.audit > changed.audit; semel verify audit changed.audit": 1,
    "semel verify damaged": 1,
    "semel dev --sealed 2>&1": 2,
    "SEMEL_SEAL_KEYFILE=seal.keys semel serve --print-config 2>&1": 2,
}
#: Members of a problem that are for people.
WORDING = ("title", "detail")
#: For the Rust examples of other pages. With them, all Rust projects share one build.
RUST_DEPENDENCIES = (
    "futures-util prost@0.14 thiserror@2 tokio-postgres@0.7 tokio-stream tonic@0.14 tonic-prost@0.14 tower@0.5"
    " --features tokio-stream/net"
)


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


def follow_console(_: Sandbox, page: Page) -> None:
    with closing(Session(page.path)) as session:
        for example in page:
            for commands in console.blocks(f"```{example.language}\n{example.text}```"):
                for command, expected in commands:
                    session.status = 0
                    session.compare(command, expected, printed := session.run(command))
                    assert session.status == STATUSES.get(command, 0), f"$ {command}\nexits {session.status}: {printed}"


def install(box: Sandbox, manual: Manual, name: str) -> Reader:
    """Follows the first section of a checkout page, which installs today's SDK."""
    reader, path = Reader(box), manual.dir / name
    make_directory, *rest = (block for block in blocks(path) if block.section == OUTLINE[0])
    reader.follow(make_directory)
    if QUICK in path.read_text():
        reader.run(f"export PYTHONPATH='{ROOT}/clients/python/src'")
        return reader
    for block in rest:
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
    reader = install(box, page.manual, page.name)
    if "`DATABASE_URL`" in page.path.read_text():
        reader.run(f"export DATABASE_URL={start_postgres(box)}")
    for block in blocks(page.path):
        if block.text.startswith("$ semel crash-test"):
            # One scenario shows that the page's configuration still works. All of them take minutes.
            reader.run(f"{block.text[2:].splitlines()[0]} --only lost-response")
        elif block.section != OUTLINE[0]:
            block.text = block.text.replace(RELEASE, VERSION)
            reader.follow(block)


def find_quotation(_: Sandbox, page: Page) -> None:
    for example in page:
        assert example.text in (page.manual.dir / "docs/start/python.md").read_text("utf-8")
