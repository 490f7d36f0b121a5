"""Decides which quotes of one file are safe to change."""

from collections.abc import Iterator
from contextlib import suppress

from . import layout
from .literals import Edit, Literal, Unsure, shown
from .pairing import pair
from .quotes import Rewording


class Editor:
    def __init__(self, rewording: Rewording, codes: set[str], path: str, source: str, file: list[Literal]) -> None:
        """`codes` are the product's strings. A single word among them is data, and no quote of a message."""
        self._rewording, self._codes, self._path, self._source, self._file = rewording, codes, path, source, file
        self._scope = layout.Scope(path, source)
        self._tests = [one for one in file if layout.may_quote(one, source)]
        #: Whether this is a page of the manual whose `console` blocks show a changed message.
        self.is_stale_page = False
        self.doubts: list[str] = []

    def edits(self, was: list[Literal]) -> Iterator[Edit]:
        """`was` are the file's literals at the commit."""
        old_texts = {one.text for one in was}
        is_page = self._path.endswith(".md") and "<!-- console:" in self._source
        self.is_stale_page = is_page and any(map(self._quotes_changed, was))
        for literal in self._file:
            is_test = layout.may_quote(literal, self._source)
            if not (is_test or self._is_comparison(literal)) or not self._quotes_changed(literal):
                continue
            is_data = " " not in literal.text and (literal.text in self._codes or self._is_input(literal))
            if is_data or literal.text not in old_texts and self._rewording.is_current(self._scope, literal):
                continue
            try:
                yield from self._edit(literal, is_test)
            except Unsure as why:
                if not self.is_stale_page:
                    self._doubt(literal, str(why))
        self._check_edited(was)

    def _edit(self, literal: Literal, is_test: bool) -> list[Edit]:
        text = self._rewording.rewrite(self._scope, literal)
        if text == literal.text:
            return []
        if not is_test:
            raise Unsure("product code looks for this text")
        if layout.RUNS_RELEASES.match(self._path):
            raise Unsure(f"it is {shown(text)} now, but this suite also runs old releases")
        if literal.text.count(" ") < 3 and self._is_input(literal):
            raise Unsure(f"it is {shown(text)} now, unless the test passes this text in itself")
        edits = list(literal.edits(self._source, text))
        print(f"{self._path}:{literal.line}: {shown(literal.text)} → {shown(text)}")
        return edits

    def _check_edited(self, was: list[Literal]) -> None:
        """An earlier run may have updated a quote to a wording that has changed again since."""
        texts, old_texts = ({one.text for one in side} for side in (self._file, was))
        gone = [one for one in was if one.text not in texts and not layout.is_message(one)]
        for old, new in pair(gone, [one for one in self._tests if one.text not in old_texts]).items():
            if old.before == new.before and self._quotes_changed(old):
                with suppress(Unsure):
                    if self._rewording.rewrite(self._scope, old) == new.text:
                        continue
                if not self._rewording.is_current(self._scope, new):
                    self._doubt(new, f"it was {shown(old.text)}, and quotes no message now")

    def _is_comparison(self, literal: Literal) -> bool:
        return (
            layout.is_product(self._path)
            and not literal.in_test_module
            and " " in literal.text.strip()
            and layout.is_searched_for(literal)
        )

    def _is_input(self, quote: Literal) -> bool:
        return any(quote.text in one.text and not self._quotes_changed(one) for one in self._tests)

    def _quotes_changed(self, literal: Literal) -> bool:
        return self._rewording.quotes_changed(self._scope, literal)

    def _doubt(self, literal: Literal, why: str) -> None:
        self.doubts.append(f"{self._path}:{literal.line}: {shown(literal.text)}: {why}")
