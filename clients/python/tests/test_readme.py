"""The README's examples that need no framework are run."""

from __future__ import annotations

import os
import re
import tempfile
import unittest
from pathlib import Path
from unittest import mock

from .node import WithNode

README = (Path(__file__).resolve().parents[1] / "README.md").read_text("utf-8")
#: All but the blocks with a marker, which tests/docs/start runs.
EXAMPLES = re.findall(r"(?<!-->)\n```python\n(.*?)^```", README, re.S | re.M)


class Readme(WithNode):
    def test_the_examples(self) -> None:
        # `check-package` runs this without any framework. test_docs.py runs the other examples too.
        blocks = [code for code in EXAMPLES if not re.search(r"django|flask", code)]
        self.assertEqual(len(blocks), 3)
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.addCleanup(os.chdir, os.getcwd())
        os.chdir(directory.name)
        names: dict = {}
        with mock.patch.dict(os.environ, SEMEL_ENDPOINT=self.node.endpoint):
            for code in blocks:
                exec(compile(code, "README.md", "exec"), names)
        names["client"].close()

    def test_every_exception_is_in_the_table(self) -> None:
        import semel

        for name in semel.__all__:
            kind = getattr(semel, name)
            if isinstance(kind, type) and issubclass(kind, semel.SemelError) and kind is not semel.SemelError:
                if name not in ("ConfigurationError", "ProtocolError", "NoEffect"):
                    self.assertIn(f"`{name}`", README)


if __name__ == "__main__":
    unittest.main()
