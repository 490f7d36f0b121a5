"""Updates the links to a reworded heading, and the tests that look for it."""

import posixpath
import re
from collections.abc import Iterator

from . import layout
from .literals import Literal
from .pairing import pair

_LINK = re.compile(r"(?:(?P<page>[\w./-]+\.md)|(?<=\]\()|(?<=\]: ))#(?P<anchor>[\w-]+)")


def anchor(heading: str) -> str:
    return re.sub(r"[^\w\- ]", "", heading.lstrip("#").lower()).strip().replace(" ", "-")


def _headings(path: str, page: str) -> list[Literal]:
    """Each stands in front of its section's first words, which tell it from its neighbours after a rewrite."""
    prose = re.sub(r"^ *```.*?^ *```$", "", page, flags=re.S | re.M)
    found = re.finditer(r"^(#+ .*)(?=\s*((?!\s*#).{0,40}))", prose + "\n.", re.M)
    return [Literal(path, 0, one[1], [], before=one[2]) for one in found]


class Headings:
    def __init__(self, old: dict[str, str], new: dict[str, str]) -> None:
        """`old` has the changed files as they were, and `new` every file."""
        self._files = new
        #: For each page, the headings that it has lost, each with its new wording if there is one.
        self._lost: dict[str, dict[str, str | None]] = {}
        for path in (path for path in old if path.endswith(".md") and path in new):
            olds, news = _headings(path, old[path]), _headings(path, new[path])
            pairs, kept = pair(olds, news), {one.text for one in news}
            self._lost[path] = {
                one.text: pairs[one].text if one in pairs else None for one in olds if one.text not in kept
            }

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
        for link in _LINK.finditer(source) if any(self._lost.values()) else ():
            page = self._page(path, link["page"])
            lost = {anchor(old): new for old, new in self._lost.get(page, {}).items()}
            if link["anchor"] in lost.keys() - {anchor(one.text) for one in _headings(page, self._files.get(page, ""))}:
                new = lost[link["anchor"]]
                yield *link.span("anchor"), new and anchor(new)
        if (layout.is_test(path) or path.endswith(".rs")) and not path.endswith(".md"):
            for page, headings in self._lost.items():
                for old, new in headings.items() if posixpath.basename(page) in source else ():
                    for quote in re.finditer(rf"(?<!#){re.escape(old)}(?=\\n|[\"'])", source):
                        yield *quote.span(), new if new and not re.search(r"""["'\\(){}?*+]""", new) else None
