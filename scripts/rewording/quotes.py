"""Decides for each literal of a test whether it quotes a reworded message, and what it becomes."""

import re
from collections.abc import Callable

from .layout import Scope, is_searched_for
from .literals import GAP, HOLE, Literal, Unsure, shown
from .matching import WORD, Index, Match
from .requoting import requote

_AT_START = re.compile(r"(?i)(starts_?with|startingwith|prefix)\(([\w.()&]+,)?&?(format!\()?$")
_AT_END = re.compile(r"(?i)(ends_?with|endingwith|suffix)\(([\w.()&]+,)?&?(format!\()?$")
#: The code in front of a text that a test passes in, such as `reason="timed out"`.
_INPUT_BEFORE = re.compile(
    r"([(,{]\w+(?<!message)(?<!detail)(?<!title)(?<!error)[=:]|return|(Some|Err|new|New|Error|Exception|panic)\()$"
)
#: A single word that more messages than this contain is taken for data.
_MEANINGS_MAX = 3
_CHOICES_SHOWN = 6
_FILLERS = set("a an and as at by for from in is it its of on or that the this to was with".split())


def _is_quote(quote: str, match: Match, is_searched: bool) -> bool:
    """Whether the two have more in common than chance explains."""
    found = WORD.findall(re.sub(r"(?<!\S)/\S*", "", match.fixed).lower())
    words, telling, share = len(found), len(set(found) - _FILLERS), match.size / len(quote)
    is_inside = not (HOLE.sub("", quote[: match.quoted[0]] + quote[match.quoted[1] :]))
    is_whole = match.shown == (0, len(match.message.text))
    if words < 2:
        # Such as "cancelled", "65537 bytes" or "lost `cents`".
        is_plain = re.fullmatch(r"[\d\W]*[\w-]+[\d\W]*", quote) and not HOLE.search(quote) and share >= 0.5
        return is_searched and telling == 1 and bool(is_plain or is_inside and "`\0" in match.fixed)
    if not is_searched and re.search(r"(?m)^\W*\w+ = ", quote) and telling < 5:
        # A line of configuration that a message gives as an example.
        return False
    if is_searched and is_inside:
        return share >= 0.5 or words >= 3 or telling == 2 and share >= 0.3
    if is_inside:
        return telling >= 3 or (telling == 2 or words >= 3) and share >= 0.7
    return (
        telling >= 3 and (is_whole or share >= 0.5) or telling >= 2 and (is_whole or is_searched) and match.size >= 12
    )


def _template(text: str) -> str:
    return HOLE.sub("\0", text)


class Rewording:
    def __init__(self, old: list[Literal], new: list[Literal], pairs: dict[Literal, Literal], frozen: str) -> None:
        """`old` and `new` are all the messages. `frozen` is text that pins wire formats."""
        self._old, self._new, self._pairs, self._frozen = old, new, pairs, frozen
        self._changed = Index([one for one in old if one not in pairs or pairs[one].text != one.text])
        self._olds, self._news = Index(old), Index(new)
        self._visible: dict[frozenset[str], list[str]] = {}

    def quotes_changed(self, scope: Scope, literal: Literal) -> bool:
        """Whether it may quote a message that has changed."""
        return self._explained(self._changed, scope, literal) > 0

    def is_current(self, scope: Scope, literal: Literal) -> bool:
        """Whether it quotes today's messages at least as well as the old ones."""
        return self._explained(self._news, scope, literal) >= max(1, self._explained(self._olds, scope, literal))

    def _explained(self, index: Index, scope: Scope, literal: Literal) -> int:
        is_searched = is_searched_for(literal)
        if not is_searched and (
            " " not in literal.text or _INPUT_BEFORE.search(literal.before) and literal.text.count(" ") < 3
        ):
            return 0
        found = (self._best(index, scope, piece, is_searched) for piece in literal.text.split(GAP))
        return sum(matches[0].size for matches in found if matches)

    def rewrite(self, scope: Scope, literal: Literal) -> str:
        """The literal's new text. Raises `Unsure`."""
        is_searched = is_searched_for(literal)
        pieces = literal.text.split(GAP)
        pinned = bool(_AT_START.search(literal.before)), bool(_AT_END.search(literal.before))
        text = GAP.join(self._rewrite(scope, piece, is_searched, pinned) for piece in pieces)
        if len(pieces) > 1 and text != literal.text and "|" not in literal.text:
            self._check_order(scope, literal, text)
        return text

    def _check_order(self, scope: Scope, literal: Literal, text: str) -> None:
        """The pieces around `.*` must still follow each other."""
        olds, news = (".*".join(map(re.escape, re.split(HOLE, one))) for one in (literal.text, text))
        for one in self._old:
            if one in self._pairs and scope.distance(one.path) is not None:
                if re.search(olds, one.text, re.S) and not re.search(news, self._pairs[one].text, re.S):
                    raise Unsure(f"its parts don't follow each other in {shown(self._pairs[one].text)}")

    def _best(self, index: Index, scope: Scope, quote: str, is_searched: bool) -> list[Match]:
        """The matches that explain most of the quote, and among those the nearest to the test."""
        ranked = [
            ((-match.size, distance), match)
            for match in index.matches(quote)
            if _is_quote(quote, match, is_searched) and (distance := scope.distance(match.message.path)) is not None
        ]
        best = min((rank for rank, _ in ranked), default=None)
        return [match for rank, match in ranked if rank == best]

    def _rewrite(self, scope: Scope, quote: str, is_searched: bool, pinned: tuple[bool, bool] = (False, False)) -> str:
        matches = self._best(self._olds, scope, quote, is_searched)
        if not matches or " " not in quote.strip() and len({one.message.text for one in matches}) > _MEANINGS_MAX:
            return quote
        if (now := self._best(self._news, scope, quote, is_searched)) and now[0].size > matches[0].size:
            return quote

        def rest(text: str) -> str:
            """A value or the text around the match may quote another message."""
            return self._rewrite(scope, text, False)

        options = [self._options(scope, quote, match, is_searched, pinned, rest) for match in matches]
        news = [self._pairs[match.message].text for match in matches]
        for text in options[0]:
            if all(text in others or text in new for others, new in zip(options, news, strict=True)):
                return text
        meanings = {texts[0]: match.message for texts, match in zip(options, matches, strict=True)}
        choices = [f"\n    {shown(text)} if it means {one.path}:{one.line}" for text, one in meanings.items()]
        raise Unsure("several messages had it, and they now differ:" + "".join(choices[:_CHOICES_SHOWN]))

    def _options(
        self,
        scope: Scope,
        quote: str,
        match: Match,
        is_searched: bool,
        pinned: tuple[bool, bool],
        rest: Callable[[str], str],
    ) -> list[str]:
        """What the quote can become if it means this message, the best first."""
        message, (start, end) = match.message, match.shown
        place, stretch = f"{message.path}:{message.line}", message.text[start:end]
        if message not in self._pairs:
            raise Unsure(f"its message at {place} is gone")
        new = self._pairs[message].text
        before, after = quote[: match.quoted[0]], quote[match.quoted[1] :]
        is_equal = not is_searched and stretch == message.text
        pinned = (
            bool(before) or start == 0 and pinned[0] or is_equal,
            bool(after) or end == len(message.text) and pinned[1] or is_equal,
        )
        values = {at: rest(quote[slice(*span)]) for at, span in match.values.items()}
        filled = {message.text[at]: value for at, value in values.items()}
        before, after = rest(before), rest(after)

        def fill(text: str) -> str:
            return before + HOLE.sub(lambda found: filled[found[0]], text) + after

        anchored = "\1" * (pinned[0] and start == 0) + stretch + "\1" * (pinned[1] and end == len(message.text))
        if anchored in f"\1{new}\1":
            parts = (values.get(at, message.text[at]) for at in range(start, end))
            return [before + "".join(parts) + after]
        if message.text in self._frozen:
            raise Unsure(f"tests/golden pins the text at {place} as a wire format")
        olds, news = self._join(scope)
        alike = olds.count(_template(stretch))
        options = []
        for text in requote(quote, match, new, values, pinned):
            if text == new or news.count(_template(text)) <= alike:
                options.append(fill(text))
                if len(options) == 30:
                    break
        if not options:
            raise Unsure(f"no stretch of {shown(new)} tells as much")
        return options

    def _join(self, scope: Scope) -> list[str]:
        """All the messages that a test can see, before and after."""
        if scope.key not in self._visible:
            self._visible[scope.key] = [
                _template("\1".join(one.text for one in side if scope.distance(one.path) is not None))
                for side in (self._old, self._new)
            ]
        return self._visible[scope.key]
