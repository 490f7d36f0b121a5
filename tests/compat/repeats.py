"""Prints the tests of a release that are not repeats: `repeats.py CLIENT RELEASE [OTHER…]`.

RELEASE is a copy of a release, with its corrections and today's SDK. Each OTHER is such a copy or the checkout, and its
tests run anyway. A test is a repeat if all its inputs are the same in one of them. In Go, a test is a whole package.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import NamedTuple


class Suite(NamedTuple):
    """Patterns in the client's directory."""

    tests: str
    #: The release's own code, which a test uses by naming the file's stem.
    support: str
    #: What every test uses without naming it.
    shared: tuple[str, ...]


SUITES = {
    "python": Suite("tests/test_*.py", "tests/*.py", ("tests/__init__.py", "tests/conftest.py")),
    "typescript": Suite("test/*.test.ts", "test/*.ts", ("tsconfig.json",)),
    "go": Suite("**/*_test.go", "internal/driver/*.go", ("internal/semeltest/*.go",)),
    "java": Suite("semel-tests/src/**/*Test.java", "semel-tests/src/**/*.java", ("semel-tests/src/*/resources/**/*",)),
}
#: Modules whose tests the client's `internal/integration` does not see.
OTHER_GO_MODULES = ("bench/", "internal/frameworks/")
#: The start of a string, after any `../`, if it could be a path.
PATH = re.compile(r"""["'][./]*(\w[\w./-]*)""")


def mentioned_files(text: str, bases: list[Path]) -> Iterator[Path]:
    """The files at each path in the text. Where a name is computed, they are all those of its directory."""
    for path in set(PATH.findall(text.replace('" / "', "/"))):
        parts = Path(path).parts
        while parts and not any(base.joinpath(*parts).exists() for base in bases):
            parts = parts[:-1]
        for found in (base.joinpath(*parts) for base in bases if parts):
            yield from (file for file in [found, *found.rglob("*")] if file.is_file())


class Release:
    def __init__(self, client: str, root: Path) -> None:
        self.root, self.directory, suite = root, root / "clients" / client, SUITES[client]
        self.support = list(self.directory.glob(suite.support))
        self.shared = [file for pattern in suite.shared for file in self.directory.glob(pattern) if file.is_file()]
        #: The source files of each test.
        self.tests: dict[str, list[Path]] = {}
        for file in sorted(self.directory.glob(suite.tests)):
            name = file.relative_to(self.directory)
            if client != "go":
                self.tests[str(name)] = [file]
            elif not str(name).startswith(OTHER_GO_MODULES):
                self.tests.setdefault(str(name.parent), []).append(file)
        self.uses = cache(self._uses)

    def _uses(self, source: Path) -> tuple[list[Path], list[Path]]:
        """The support code and the data that a source file names."""
        text = source.read_text("utf-8")
        words = set(re.findall(r"\w+(?:-\w+)*", text))
        # The stem of `a.test.ts` is more than a word.
        named = [file for file in self.support if file.name.split(".")[0] in words and file.stem in text]
        return named, list(mentioned_files(text, [source.parent, self.directory, self.root]))

    def inputs(self, test: str) -> set[Path]:
        code: set[Path] = set()
        data = set(self.shared)
        queue = [*self.tests[test], *(file for file in self.shared if file.suffix in (".py", ".go"))]
        while queue:
            if (source := queue.pop()) not in code:
                code.add(source)
                named, mentioned = self.uses(source)
                queue += named
                data.update(mentioned)
        return {file.relative_to(self.root) for file in code | data}

    def is_repeat(self, test: str, other: Path) -> bool:
        return all(is_same(self.root / name, other / name) for name in self.inputs(test))


def is_same(file: Path, other: Path) -> bool:
    if not other.is_file():
        return False
    old, new = file.read_bytes(), other.read_bytes()
    if file.name == "conftest.py" and new.startswith(old):
        # It may have gained imports of fixtures, because those affect only the tests that ask for them.
        added = [re.fullmatch(r"from \.(\w+) import .*", line) for line in new[len(old) :].decode().splitlines()]
        return all(line and "autouse" not in other.with_name(f"{line[1]}.py").read_text("utf-8") for line in added)
    return old == new


def select(client: str, root: Path, others: list[Path]) -> tuple[list[str], list[str]]:
    """Returns the tests that must run, and the repeats."""
    release = Release(client, root)
    repeats = [test for test in release.tests if any(release.is_repeat(test, other) for other in others)]
    return [test for test in release.tests if test not in repeats], repeats


if __name__ == "__main__":
    needed, skipped = select(sys.argv[1], Path(sys.argv[2]), [Path(other) for other in sys.argv[3:]])
    if not needed and not skipped:
        sys.exit(f"found no tests in {sys.argv[2]}")
    names = " ".join(Path(test).name or test for test in skipped)
    print(f"{len(needed)} to run, {len(skipped)} skipped as repeats: {names or 'none'}", file=sys.stderr)
    print(*needed)
