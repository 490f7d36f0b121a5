"""Finds code in the manual by invisible markers, so that no test depends on a heading or a sentence.

A marker stands on the line above a block's opening fence, and gives the block a name:

    <!-- test: helm-upgrade -->
    ```sh
    helm upgrade semel deploy/helm/semel
    ```

`code_of("helm-upgrade")` returns that block, on whichever page it is. If the reader saves a block as a file, its marker
names the file too: `<!-- test: route orders.py -->`. A marker without a block names a place in the text.

Pass names as string literals, so that tests/docs/test_markers.py can check them without running your test.
"""

import re
import textwrap
from dataclasses import dataclass
from pathlib import Path

from .sandbox import ROOT

PAGE_PATTERNS = ("README.md", "docs/**/*.md", "clients/*/README.md")
MARKER = re.compile(r"<!-- test: ([\w-]+)(?: (\S+))? -->")
BLOCK = re.compile(rf"^(?: *{MARKER.pattern}\n)? *```(\w*)\n(.*?)^ *```$", re.M | re.S)


class MarkerError(LookupError):
    """The manual lacks a marker that a test needs, or has it too often."""


@dataclass
class Block:
    #: These two are from the marker, and empty without one.
    name: str
    file: str
    language: str
    text: str


def pages(root: Path = ROOT) -> list[Path]:
    return sorted(page for pattern in PAGE_PATTERNS for page in root.glob(pattern))


def blocks(page: Path) -> list[Block]:
    """All blocks of a page. One in a list item loses that item's indentation."""
    found = []
    for block in BLOCK.finditer(page.read_text("utf-8")):
        name, file, language, text = block.groups("")
        found.append(Block(name, file, language, textwrap.dedent(text) if block[0].startswith(" ") else text))
    return found


def marked(name: str, page: Path | None = None) -> list[Block]:
    """The blocks with this name, in one page or in the whole manual."""
    found = [block for one in ([page] if page else pages()) for block in blocks(one) if block.name == name]
    if not found:
        raise MarkerError(f"{page or 'the manual'} needs <!-- test: {name} --> on the line above a block of code")
    return found


def code_of(name: str) -> str:
    """The text of the manual's only block with this name."""
    first, *others = marked(name)
    if others:
        raise MarkerError(f"the manual has <!-- test: {name} --> {len(others) + 1} times: rename all but one")
    return first.text


def split_at(name: str, page: Path) -> tuple[str, str]:
    """The text of a page before and after a marker."""
    before, marker, after = page.read_text("utf-8").partition(f"<!-- test: {name} -->")
    if not marker:
        raise MarkerError(f"{page} needs <!-- test: {name} -->")
    return before, after
