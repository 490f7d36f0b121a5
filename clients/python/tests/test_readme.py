"""The examples in docs/reference/python.md that need no framework are run."""

from __future__ import annotations

import os
import re
import tempfile
import unittest
from pathlib import Path
from unittest import mock

from .node import WithNode

REFERENCE = (Path(__file__).resolve().parents[3] / "docs/reference/python.md").read_text("utf-8")
#: tests/docs/start runs the blocks of the README.
EXAMPLES = re.findall(r"\n```python\n(.*?)^```", REFERENCE, re.S | re.M)


class Readme(WithNode):
    def test_the_examples(self) -> None:
        # `check-package` runs this without any framework. test_docs.py runs the other examples too.
        blocks = [code for code in EXAMPLES if not re.search(r"django|flask", code)]
        self.assertEqual(len(blocks), 9)
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.addCleanup(os.chdir, os.getcwd())
        os.chdir(directory.name)
        names: dict = {}
        with mock.patch.dict(os.environ, SEMEL_ENDPOINT=self.node.endpoint):
            for code in blocks:
                exec(compile(code, "python.md", "exec"), names)
        names["client"].close()

    def test_every_exception_is_in_the_table(self) -> None:
        import semel

        for name in semel.__all__:
            kind = getattr(semel, name)
            if isinstance(kind, type) and issubclass(kind, semel.SemelError) and kind is not semel.SemelError:
                if name not in ("ConfigurationError", "ProtocolError", "NoEffect"):
                    self.assertIn(f"`{name}`", REFERENCE)


if __name__ == "__main__":
    unittest.main()
