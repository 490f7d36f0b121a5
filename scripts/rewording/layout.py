"""Which files hold messages and which hold quotes, and which messages a test can mean."""

import re
from functools import cache

from .literals import Literal

#: Stored data, wire formats, and this command's own examples. They never change with a message or a heading.
FIXED = re.compile(
    r"tests/(compat/[0-9a-f]{7,}/|golden/(?!.*README)|vectors/)|conformance/(receipts|traces)/.*\.(?!md)"
    r"|tests/kit/test_reword"
)
#: These also run old releases, whose messages stay as they were.
RUNS_RELEASES = re.compile(r"tests/(compat|upgrade|docs/released)/|clients/fetch/test/releases")
_TEST = re.compile(
    r"(^|/)(tests?|[\w-]+-tests|testkit)/|(^|/)test_\w+\.py$|[/_]tests?\.\w+$|\.md$|^simulation/|^examples/\w*driver"
    r"|^(clients/\w+/)?(conformance/|check_)|^crates/records/src/(spec|model)/|/planted\.rs$"
)
_PRODUCT = re.compile(r"(src|crates|clients|deploy|examples|scripts)/(?!.*(/bench/|\.json$|\.md$))")
#: A vector's other members are inputs.
_EXPECTED_MEMBER = re.compile(r'"(detail|title|message|grpc|says|body)"\s*:\s*"$')
#: The code in front of a test's name, or of what the test says when it fails.
_OWN_TEXT = re.compile(
    r"((?<![\w.])(test|it|describe)|\.(expect(_err)?|Run|skip|skipTest|Fatalf?|Errorf|error|exit|fail)|panic!"
    r"|(raise|thrownew)[\w.]+)\($"
)
#: The code around a text that a program searches for.
_SEARCH_BEFORE = re.compile(
    r"(?i)((contain(s|ing\w*)?|has(prefix|suffix)|includes|(starts|ends)_?with|strip_(pre|suf)fix|assert(not)?in)"
    r"\(([\w.&]+(\(\w*\))?,)?|\.(find|count|index|indexof|partition|split|split_once)\(|\(expected=|match="
    r"|hasmessage\w*\()&?(format!\()?$"
)
_SEARCH_AFTER = re.compile(r"\s+(not\s+)?in\s")
_SQL = re.compile(r"\s*(SELECT|INSERT|UPDATE|DELETE|CREATE|ALTER|WITH|SET) ")
#: The packages outside the server, each with the sign by which a test's path or source shows that it uses them.
_SEPARATE = {
    "clients/python": r"(import|from) semel\b|clients/python|^tests/(hosts|recovery/drill)/|\bShop\b",
    "clients/typescript": r"from '@?semel|clients/typescript",
    "clients/go": r"clients/go",
    "clients/java": r"dev\.semel|clients/java",
    "crates/client": r"semel(_client)?::|^src/|^tests/cli/",
    "crates/crash-test": r"crash.test",
    "deploy": r"deploy/",
    "scripts": r"scripts/",
}


@cache
def is_test(path: str) -> bool:
    is_data = path.endswith(".json") and "/vectors/" not in path
    return (
        bool(_TEST.search(path))
        and not is_data
        and not FIXED.match(path)
        and not path.startswith("conformance/http/emitters/")
    )


@cache
def is_product(path: str) -> bool:
    return bool(_PRODUCT.match(path)) and not _TEST.search(path)


def is_searched_for(literal: Literal) -> bool:
    if literal.path.endswith(".py") and _SEARCH_AFTER.match(literal.after):
        # `if "name" in fields` looks for no message.
        return " " in literal.text or not literal.before.endswith("if")
    return literal.is_regex or bool(_SEARCH_BEFORE.search(literal.before[-50:]))


def is_message(literal: Literal) -> bool:
    is_prose = " " in literal.text and re.search(r"\b[a-z]{2}", literal.text) and not _SQL.match(literal.text)
    return bool(is_prose) and is_product(literal.path) and not literal.in_test_module and not is_searched_for(literal)


def may_quote(literal: Literal, source: str) -> bool:
    """Whether it is in a test, and neither a test's name, nor its own failure message, nor a vector's input."""
    if literal.path.endswith(".json"):
        start = literal.openings[0][0]
        return is_test(literal.path) and bool(_EXPECTED_MEMBER.search(source[max(0, start - 20) : start]))
    return (is_test(literal.path) or literal.in_test_module) and not _OWN_TEXT.search(literal.before[-40:])


@cache
def _package(path: str) -> str:
    found = re.match(r"(clients|crates|examples(/apps|/recipes)?)/[^/]+|[^/]+", path)
    assert found
    return found[0]


class Scope:
    """The messages that a file's tests can see: their package's, the server's, and those of what they name."""

    def __init__(self, path: str, source: str) -> None:
        self._modules = {path, *(re.sub(r"/tests(/.*)?\.rs$", end, path) for end in (".rs", "/mod.rs"))}
        self._folder = re.sub(r"(tests/.*|[^/]+)$", "", path)
        self._home = _package(path)
        named = {name for name, sign in _SEPARATE.items() if re.search(sign, f"{path}\n{source}")}
        if self._home == "conformance":
            named = {name for name in _SEPARATE if name.startswith(("clients/", "crates/client"))}
        #: Files with the same key see the same messages.
        self.key = frozenset({self._home, *named})

    def distance(self, path: str) -> int | None:
        """How far a message's file is, or None if it is out of sight."""
        there = _package(path)
        if there == self._home:
            return 0 if path in self._modules else 1 if path.startswith(self._folder) else 2
        if self._home == "conformance" and re.search(r"/[rR]ules\.\w+$", path):
            # conformance/http/generate.py writes these from the same rules as the vectors.
            return 2
        is_server = there.startswith(("crates/", "src")) and there not in _SEPARATE
        return 3 if is_server or there in self.key else None
