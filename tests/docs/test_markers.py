"""Each marker that a test names is in the manual, also if that test runs only in scripts/test-long."""

import ast
import re
import sys
import tempfile
import unittest
from collections.abc import Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from kit import ROOT, manual

#: These take a marker's name first.
LOOKUPS = {"code_of", "marked", "split_at"}
#: start/test_checkout.py checks the names of its outline, and the others have markers only as examples.
EXEMPT = {ROOT / "tests/docs/start/checkout.py", ROOT / "tests/kit/manual.py", Path(__file__).resolve()}
MANUAL = "".join(page.read_text("utf-8") for page in manual.pages())


def sources() -> Iterator[tuple[Path, str]]:
    for top in ("tests", "clients", "conformance", "examples"):
        for directory, children, files in (ROOT / top).walk():
            children[:] = [name for name in children if not re.match(r"\.|(node_modules|target|dist)$", name)]
            for path in (directory / name for name in files if name.endswith((".py", ".ts", ".js", ".go", ".java"))):
                if path not in EXEMPT:
                    yield path, path.read_text("utf-8")


def lookups(source: str) -> Iterator[tuple[str, ast.expr]]:
    """The function and the first argument of each call of `LOOKUPS`."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Call) and (function := ast.unparse(node.func).removeprefix("manual.")) in LOOKUPS:
            yield function, node.args[0]


class Markers(unittest.TestCase):
    def test_the_manual_has_each_marker_that_a_test_names(self) -> None:
        count = 0
        for path, source in sources():
            # The SDKs' own tests have whole markers in their patterns.
            for marker in manual.MARKER.finditer(source):
                with self.subTest(str(path)):
                    self.assertTrue(marker[0] in MANUAL, f"no page has {marker[0]}")
            if path.suffix != ".py" or not re.search(r"kit\.manual|from kit import .*manual", source):
                continue
            for function, name in lookups(source):
                count += 1
                with self.subTest(f"{path}:{name.lineno}"):
                    assert isinstance(name, ast.Constant), f"give {function} a string literal"
                    if function == "split_at":
                        self.assertTrue(f"<!-- test: {name.value} -->" in MANUAL, f"no page has {name.value}")
                    else:
                        getattr(manual, function)(name.value)
        self.assertGreater(count, 30)

    def test_the_reader_is_told_the_file_that_a_marker_names(self) -> None:
        for page in manual.pages():
            text = page.read_text("utf-8")
            for marker in manual.MARKER.finditer(text):
                if file := marker[2]:
                    with self.subTest(page=str(page), file=file):
                        self.assertIn(f"`{file}`", text[: marker.start()].rpartition("```\n")[2])

    def test_only_a_marker_directly_above_a_block_names_it(self) -> None:
        page = Path(self.enterContext(tempfile.TemporaryDirectory()), "page.md")
        page.write_text(
            "<!-- test: a -->\n\n```sh\none\n```\n1. Run:\n   <!-- test: b b.sh -->\n   ```sh\n   two\n   ```"
        )
        self.assertEqual(manual.marked("b", page), [manual.Block("b", "b.sh", "sh", "two\n")])
        self.assertRaises(manual.MarkerError, manual.marked, "a", page)
        self.assertRaises(manual.MarkerError, manual.split_at, "c", page)

    def test_one_block_is_not_chosen_from_several(self) -> None:
        self.assertRaises(manual.MarkerError, manual.code_of, "install")
