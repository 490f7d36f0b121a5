"""The examples of the last release's manual, and the changelog's breaks that apply to them."""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from kit import ROOT
from kit.manual import pages
from kit.releases import COMMITS, extract_release
from markers import add_markers

RELEASE = [*COMMITS][-1]
VERSION: str = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
#: The applications with protected routes, each with its programs (see `entry_points`) and their adapters.
APPLICATIONS = {
    "tests/compat/programs/shop.py": {"asgi": ["fastapi", "django"], "wsgi": ["flask", "django"]},
    "tests/compat/programs/adapters.py": {"python-adapters": ["fastapi", "starlette", "drf"]},
    "tests/compat/programs/shop.mjs": {"typescript": ["express", "fastify", "hono"]},
    "tests/compat/programs/adapters.mjs": {"typescript-adapters": ["nestjs"]},
    "tests/compat/programs/shop.go": {"go": ["http"]},
    "tests/compat/programs/adapters.go": {"go-adapters": ["gin", "echo", "echo5"]},
    "tests/compat/programs/Shop.java": {"java": ["servlet", "spring"]},
    "tests/compat/programs/Adapters.java": {"java-adapters": ["security"]},
    "examples/orders.rs": {},
    "examples/orders_grpc.rs": {},
}
BLOCK = re.compile(
    r"^(?:<!-- excerpt: (?P<excerpt>\S+) -->\n| *<!-- test: (?P<marker>[\w-]+)[^\n]*\n)?"
    r"(?P<fence> *```)(?P<language>\w*)\n(?P<text>.*?)^ *```\n"
    r"(?:\n```text\n(?P<output>.*?)^```\n)?",
    re.M | re.S,
)
REMOVED = "removed"


@dataclass(frozen=True)
class Example:
    """A fenced block, or a whole application."""

    page: str
    line: int
    language: str
    text: str
    #: What the page says that it prints.
    output: str = ""
    #: The file that it quotes.
    excerpt: str = ""
    #: The name in its marker.
    marker: str = ""

    def __str__(self) -> str:
        return f"{self.page}:{self.line}" if self.line else self.page


@dataclass(frozen=True)
class Break:
    row: str
    example: str
    #: Replacements in the example, or `REMOVED`.
    step: dict[str, str] | str

    @property
    def page(self) -> str:
        return self.example.partition(":")[0]


def listed_breaks(listing: str, changelog: str) -> list[Break]:
    unreleased = changelog.partition(f"\n## {RELEASE}\n")[0]
    section = re.split(r"\n#{2,3} ", unreleased.partition("\n### Breaks\n")[2])[0]
    rows = {title.rstrip(".") for title in re.findall(r"^- \*\*(.+?)\*\*", section, re.M)}
    breaks = [Break(row, *entry) for row, entries in tomllib.loads(listing).items() for entry in entries.items()]
    for one in breaks:
        assert one.row in rows, f"the changelog has no break **{one.row}** since {RELEASE}, only {sorted(rows)}"
        is_block = one.page != one.example
        assert is_block or one.page in APPLICATIONS, f"{one.example}: name one example, as PAGE:LINE"
        assert isinstance(one.step, dict) or is_block and one.step == REMOVED, f"{one.example}: give its replacements"
    return breaks


class Manual:
    """A copy of the release in which a reader has taken the steps of `breaks`."""

    def __init__(self, directory: Path, breaks: list[Break]) -> None:
        self.dir = extract_release(RELEASE, directory, ".", ":!tests/compat/*xz", ":!conformance", ":!simulation")
        self._breaks = breaks
        self.examples: list[Example] = []
        for path in pages(directory):
            self._read_page(path)
        for name in APPLICATIONS:
            for example in self._upgraded(Example(name, 0, "application", (directory / name).read_text("utf-8"))):
                (directory / name).write_text(example.text, "utf-8")
                self.examples.append(example)

    def _read_page(self, path: Path) -> None:
        def upgrade(block: re.Match[str]) -> str:
            line = block.string.count("\n", 0, block.start("fence")) + 1
            parts = block.groupdict("")
            del parts["fence"]
            for example in self._upgraded(Example(path.relative_to(self.dir).as_posix(), line, **parts)):
                self.examples.append(example)
                return block[0].replace(block["text"], example.text, 1)
            return ""

        path.write_text(BLOCK.sub(upgrade, add_markers(path.read_text("utf-8"))), "utf-8")

    def _upgraded(self, example: Example) -> Iterator[Example]:
        """Yields the example after its steps, unless one removes it."""
        for step in (one.step for one in self._breaks if one.example == str(example)):
            if isinstance(step, str):
                return
            for old, new in step.items():
                assert old in example.text, f"{example} does not contain {old!r}"
                example = replace(example, text=example.text.replace(old, new))
                if example.excerpt:
                    source = self.dir / example.excerpt
                    source.write_text(source.read_text("utf-8").replace(old, new), "utf-8")
        yield example


@dataclass(frozen=True)
class Page:
    """The examples of one page that one check runs."""

    manual: Manual
    name: str
    examples: list[Example]

    @property
    def path(self) -> Path:
        return self.manual.dir / self.name

    def __iter__(self) -> Iterator[Example]:
        for example in self.examples:
            print(f"--- {example}")  # A failure's output then ends with the example that failed.
            yield example
