"""Pairs each old text with its new wording."""

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from difflib import SequenceMatcher
from functools import cache
from itertools import product

from .literals import Literal

#: The share of their words that two texts must have in common, unless the code in front of them is the same.
SIMILAR_IN_FILE, SIMILAR_ELSEWHERE = 0.5, 0.7


@cache
def _words(text: str) -> set[str]:
    return set(re.findall(r"\w+", text.lower()))


def likeness(old: str, new: str) -> float:
    """The share of their words that two texts have in common."""
    olds, news = _words(old), _words(new)
    return 2 * len(olds & news) / (len(olds) + len(news) or 1)


def best_pairs[T](candidates: Iterable[tuple[float, T, T]]) -> dict[T, T]:
    """Takes the highest scores first, and each side once."""
    pairs: dict[T, T] = {}
    taken = set()
    for _, one, other in sorted(candidates, key=lambda candidate: -candidate[0]):
        if one not in pairs and other not in taken:
            pairs[one] = other
            taken.add(other)
    return pairs


def _place(literal: Literal) -> str:
    """The code since the previous literal, without the punctuation that a formatter adds to a longer line."""
    return re.sub(r"\W", "", re.split(r"_{2,}", literal.before)[-1])[-50:]


def _in_same_place(old: list[Literal], new: list[Literal]) -> Iterator[tuple[Literal, Literal]]:
    olds, news = [[key for one in side for key in (("code", _place(one)), ("text", one.text))] for side in (old, new)]
    for i, j, size in SequenceMatcher(None, olds, news, autojunk=False).get_matching_blocks():
        yield from ((old[(i + n) // 2], new[(j + n) // 2]) for n in range(size))


def _by_path(literals: list[Literal]) -> dict[str, list[Literal]]:
    found = defaultdict(list)
    for one in literals:
        found[one.path].append(one)
    return found


def _similar(old: list[Literal], new: list[Literal], least: float) -> Iterator[tuple[float, Literal, Literal]]:
    for one, other in product(old, new):
        if (share := likeness(one.text, other.text)) >= least:
            yield share + (one.text == other.text), one, other


def pair(old: list[Literal], new: list[Literal]) -> dict[Literal, Literal]:
    """Leaves out the texts that were removed. One that has only moved is paired with itself."""
    pairs: dict[Literal, Literal] = {}
    news = _by_path(new)
    # Two texts that have changed places are not each other's new wording.
    kept = {one.text for one in old} & {one.text for one in new}
    for path, olds in _by_path(old).items():
        places = Counter(map(_place, olds))
        aligned = set(_in_same_place(olds, news[path]))
        candidates = []
        for share, one, other in _similar(olds, news[path], 0):
            if (one, other) in aligned and not (one.text != other.text and {one.text, other.text} <= kept):
                candidates.append((share + (1 if places[_place(one)] == 1 else 0.5), one, other))
            elif share >= SIMILAR_IN_FILE:
                candidates.append((share, one, other))
        pairs |= best_pairs(candidates)
    taken = set(pairs.values())
    rest = [one for one in old if one not in pairs], [one for one in new if one not in taken]
    return pairs | best_pairs(_similar(*rest, SIMILAR_ELSEWHERE))
