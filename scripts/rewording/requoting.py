"""Chooses the stretch of a new message that replaces a quote of the old one."""

import re
from collections.abc import Callable, Iterator
from difflib import SequenceMatcher
from itertools import combinations

from .literals import EDGE, HOLE, Span
from .matching import Match

_TOKEN = re.compile(r"-*\w+(?:['-]\w+)*|\S")
#: Flags, identifiers, commands and numbers. A test that quotes one checks it, and not only the sentence around it.
_NAME = re.compile(r"--[\w-]+|\b\w+_\w+|\b[a-z]+[A-Z]\w+|\b[A-Z]{2,}\b|\b\d+\b|\bsemel [a-z-]+|(?<=`)[^`\s\0]+(?=`)")
#: A test may see these escaped, as JSON or HTML, or may read them as a regular expression.
_SPECIAL = set('"\\<>&()[]{}*+?|^$\n')
#: The fewest characters that a new quote must have, and should have, unless the old one had fewer.
LENGTH_MIN, LENGTH_WANTED = 8, 16


def _position(old: str, new: str) -> Callable[[int, bool], float]:
    """Maps the start or the end of a stretch from the old text to the new. Rewritten parts are scaled."""
    olds, news = (list(_TOKEN.finditer(text)) for text in (old, new))
    old_words, new_words = ([token[0].lower() for token in side] for side in (olds, news))
    same = [
        (olds[i + n].span(), news[j + n].span())
        for i, j, size in SequenceMatcher(None, old_words, new_words, autojunk=False).get_matching_blocks()
        for n in range(size)
    ]
    points = [(0, 0), *(point for spans in same for point in zip(*spans, strict=True)), (len(old), len(new))]

    def position(at: int, is_end: bool) -> float:
        if at in (0, len(old)):
            return at and len(new)
        a, b = max(point for point in points if point[0] < at + (not is_end))
        c, d = min(point for point in points if point[0] > at - is_end)
        return b + (at - a) * (d - b) / (c - a)

    return position


def requote(quote: str, match: Match, new: str, values: dict[int, str], pinned: tuple[bool, bool]) -> Iterator[str]:
    """Yields the stretches of `new` that can replace the matched one, the closest first.

    An end is pinned if the test depends on what is beside it.
    """
    old, (start, end) = match.message.text, match.shown
    filled = {old[at]: value for at, value in values.items()}
    # A value at an end of the quote may be cut off, so it stays at that end, unless it is one that looks whole.
    whole = re.compile(rf"\d+|{HOLE.pattern}")
    is_whole_message = match.shown == (0, len(old)) and all(pinned)
    first, last = (
        old[at]
        if at in values and (EDGE in values[at] or not (is_whole_message or whole.fullmatch(values[at])))
        else ""
        for at in (start, end - 1)
    )
    needed = [*(name for name, value in filled.items() if value), *_NAME.findall(match.fixed)]
    position = _position(old, new)
    ideal = position(start, False), position(end, True)
    cuts = {0, len(new), *(at for token in _TOKEN.finditer(new) for at in token.span())}

    def cost(span: Span) -> tuple[bool, float]:
        is_short = len(new[slice(*span)]) < min(end - start, LENGTH_WANTED)
        return is_short, abs(span[0] - ideal[0]) + abs(span[1] - ideal[1])

    for a, b in sorted(combinations(sorted(cuts), 2), key=cost):
        text = new[a:b]
        if (
            all(name in text for name in needed)
            and set(HOLE.findall(text)) <= filled.keys()
            and text.startswith(first)
            and text.endswith(last)
            and (first or _fits(old[:start][::-1], new[:a][::-1], old[start], text[0], pinned[0]))
            and (last or _fits(old[end:], new[b:], old[end - 1], text[-1], pinned[1]))
            and (all(pinned) or _SPECIAL & set(text) <= set(quote))
            and len(HOLE.sub("", text)) >= min(match.size, LENGTH_MIN)
        ):
            yield text


def _fits(old_beyond: str, new_beyond: str, old_edge: str, new_edge: str, is_pinned: bool) -> bool:
    """A pinned end has the same neighbour as before. A free one is a word or a value, if it was one."""
    if is_pinned:
        return _TOKEN.findall(old_beyond)[:1] == _TOKEN.findall(new_beyond)[:1] and old_beyond[:1] == new_beyond[:1]
    return new_edge == old_edge or new_edge.isalnum() or new_edge in "`-" or bool(HOLE.match(new_edge))
