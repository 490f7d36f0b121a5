"""The examples of the README and of the SDK's page are run, and print what those say."""

from __future__ import annotations

import contextlib
import io
import os
import re
import tempfile
import unittest
from pathlib import Path

from .node import ROOT, WithNode

README = (Path(__file__).resolve().parents[1] / "README.md").read_text("utf-8")
PAGES = README + (ROOT / "docs/sdks/python.md").read_text("utf-8")


class Readme(WithNode):
    def test_the_examples(self) -> None:
        blocks = re.findall(r"^```python\n(.*?)^```\n(?:\nIt prints\n\n```\n(.*?)^```\n)?", PAGES, re.S | re.M)
        # `check-package` runs this without any framework. test_docs.py runs the other examples too.
        blocks = [one for one in blocks if not re.search(r"django|fastapi|flask|celery|powertools", one[0])]
        self.assertEqual(len(blocks), 9)
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.addCleanup(os.chdir, os.getcwd())
        os.chdir(directory.name)
        names: dict = {}
        for code, expected in blocks:
            out = io.StringIO()
            with contextlib.redirect_stdout(out):
                exec(compile(code.replace("http://127.0.0.1:7171", self.node.endpoint), "README.md", "exec"), names)
            self.assertEqual(out.getvalue(), expected)
        names["client"].close()

    def test_every_exception_is_in_the_table(self) -> None:
        import semel

        for name in semel.__all__:
            kind = getattr(semel, name)
            if isinstance(kind, type) and issubclass(kind, semel.SemelError) and kind is not semel.SemelError:
                if name not in ("ConfigurationError", "ProtocolError", "NoEffect"):
                    self.assertIn(f"`{name}`", PAGES)


if __name__ == "__main__":
    unittest.main()
