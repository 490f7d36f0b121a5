"""Updates the links to a reworded heading, and the tests that look for it."""

import posixpath
import re
from collections.abc import Iterator
from difflib import SequenceMatcher

from . import layout
from .pairing import SIMILAR_IN_FILE, best_pairs, likeness

_LINK = re.compile(r"(?:(?<![\w./-])(?P<page>[\w./-]+\.md)|(?<=\]\()|(?<=\]: ))#(?P<anchor>[\w-]+)")


def anchor(heading: str) -> str:
    return re.sub(r"[^\w\- ]", "", heading.lstrip("#").lower()).strip().replace(" ", "-")


def _sections(page: str) -> dict[str, str]:
    """Each heading with the text below it. Of two equal headings, links lead to the first."""
    _, *parts = re.split(r"^(#+ .*)", re.sub(r"^ *```.*?^ *```$", "", page, flags=re.S | re.M), flags=re.M)
    sections: dict[str, str] = {}
    for heading, text in zip(parts[::2], parts[1::2], strict=True):
        sections.setdefault(heading, text)
    return sections


def _reworded(old: dict[str, str], new: dict[str, str]) -> dict[str, str | None]:
    """The headings that a page has lost, each with the new one that has its place, its section or its words."""
    olds, news = list(old), list(new)
    in_place = {
        pair
        for _, i, j, k, m in SequenceMatcher(None, olds, news, autojunk=False).get_opcodes()
        if j - i == m - k
        for pair in zip(olds[i:j], news[k:m], strict=True)
    }
    lost = [one for one in old if one not in new]
    candidates = [
        (likeness(old[one], new[other]) + (likeness(one, other) + ((one, other) in in_place)) / 2, one, other)
        for one in lost
        for other in new
        if other not in old
    ]
    pairs = best_pairs(candidate for candidate in candidates if candidate[0] >= SIMILAR_IN_FILE)
    return {one: pairs.get(one) for one in lost}


class Headings:
    def __init__(self, old: dict[str, str], new: dict[str, str]) -> None:
        """`old` has the changed files as they were, and `new` every file."""
        self._files = new
        self._headings: dict[str, dict[str, str | None]] = {}
        self._anchors: dict[tuple[str, str], str | None] = {}
        for page in (path for path in old if path.endswith(".md") and path in new):
            sections = _sections(new[page])
            self._headings[page] = _reworded(_sections(old[page]), sections)
            for was, now in self._headings[page].items():
                if anchor(was) not in map(anchor, sections):
                    self._anchors.setdefault((page, anchor(was)), now and anchor(now))

    def _page(self, path: str, link: str | None) -> str:
        """A link starts at its file, at the repository's root, or at a URL of that root."""
        if not link:
            return path
        beside = posixpath.normpath(posixpath.join(posixpath.dirname(path), link))
        if beside in self._files:
            return beside
        return max((page for page in self._files if f"/{link}".endswith(f"/{page}")), key=len, default="")

    def changes(self, path: str, source: str) -> Iterator[tuple[int, int, str | None]]:
        """The stretches to replace in a file. None stands for a heading that is gone."""
        for link in _LINK.finditer(source) if self._anchors and "#" in source else ():
            if (target := (self._page(path, link["page"]), link["anchor"])) in self._anchors:
                yield *link.span("anchor"), self._anchors[target]
        if (layout.is_test(path) or path.endswith(".rs")) and not path.endswith(".md"):
            for page, headings in self._headings.items():
                for old, new in headings.items() if posixpath.basename(page) in source else ():
                    for quote in re.finditer(rf"(?<!#){re.escape(old)}(?=\\n|[\"'])", source):
                        yield *quote.span(), new if new and not re.search(r"""["'\\(){}?*+]""", new) else None
