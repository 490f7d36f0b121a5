"""Finds the messages that a text quotes.

For example, `"65537 bytes as JSON"` quotes `"the request takes {size} bytes as JSON, and …"`, with a value for `size`.
A quote may also reach past either end of a message, as a whole log line does.
"""

import re
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise
from os.path import commonprefix

from .literals import HOLE, Literal, Span

WORD = re.compile(r"[^\W\d]{2,}|\ba\b")
#: A word that more messages than this contain tells too little alone.
COMMON = 200


@dataclass
class Match:
    message: Literal
    #: The stretch of the quote, and that of the message which it shows.
    quoted: Span
    shown: Span
    #: Where the quote has the value of each of the message's holes, by the hole's position.
    values: dict[int, Span]

    @property
    def fixed(self) -> str:
        """The message's own text in the quote."""
        return HOLE.sub("\0", self.message.text[slice(*self.shown)])

    @property
    def size(self) -> int:
        return self.shown[1] - self.shown[0] - len(self.values)


def _extend(quote: str, q: int, message: str, m: int) -> tuple[int, int, dict[int, Span]] | None:
    """Follows both texts to the right, until one ends or the quote has a hole of its own. None if they differ."""
    values = {}
    while q < len(quote) and m < len(message):
        if HOLE.match(message, m):
            following = HOLE.split(message[m + 1 :], 1)[0]
            end = len(quote) if m + 1 == len(message) else q if not following else _find(quote, q, following)
            values[m] = q, end
            q, m = end, m + 1
        elif quote[q] == message[m]:
            q, m = q + 1, m + 1
        elif HOLE.match(quote, q):
            break
        else:
            return None
    is_inside_word = m == len(message) and q < len(quote) and quote[q - 1 : q + 1].isalnum()
    return None if is_inside_word else (q, m, values)


def _find(quote: str, start: int, following: str) -> int:
    """Where a value ends: at the text that follows its hole, or at as much of it as the quote has."""
    at = start - 1
    while (at := quote.find(following[0], at + 1)) >= 0:
        end = at + len(commonprefix([quote[at:], following]))
        if end - at == len(following) or end == len(quote) or HOLE.match(quote, end):
            return at
    return len(quote)


def align(quote: str, q: int, message: Literal, m: int) -> Match | None:
    """The match in which these two positions correspond."""
    text = message.text
    right = _extend(quote, q, text, m)
    left = right and _extend(quote[::-1], len(quote) - q, text[::-1], len(text) - m)
    if not (left and right):
        return None
    values = {len(text) - 1 - at: (len(quote) - end, len(quote) - start) for at, (start, end) in left[2].items()}
    return Match(message, (len(quote) - left[0], right[0]), (len(text) - left[1], right[1]), values | right[2])


def _seeds(text: str, with_words: bool) -> Iterator[tuple[str, int]]:
    words = list(WORD.finditer(text))
    for first, second in pairwise(words):
        if not HOLE.search(seed := text[first.start() : second.end()]):
            yield seed, first.start()
    if with_words:
        yield from ((word[0], word.start()) for word in words)


class Index:
    def __init__(self, messages: list[Literal]) -> None:
        self._places: dict[str, list[tuple[Literal, int]]] = defaultdict(list)
        for message in messages:
            for seed, at in _seeds(message.text, True):
                self._places[seed].append((message, at))

    def matches(self, quote: str) -> Iterator[Match]:
        tried = set()
        for seed, q in _seeds(quote, len(WORD.findall(quote)) <= 4):
            places = self._places.get(seed, ())
            for message, m in places if len(places) <= COMMON or not seed.isalpha() else ():
                if (message, q - m) not in tried:
                    tried.add((message, q - m))
                    if match := align(quote, q, message, m):
                        yield match
