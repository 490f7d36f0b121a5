"""The recipes page quotes the files of examples/recipes, which have tests of their own."""

import re
import unittest

from test_links import ROOT


class Recipes(unittest.TestCase):
    def test_all_code_is_an_excerpt(self) -> None:
        page = (ROOT / "docs/guides/recipes.md").read_text("utf-8")
        blocks = re.findall(r"^(?:<!-- excerpt: (\S+) -->\n)?```\w*\n(.*?)^```$", page, re.M | re.S)
        self.assertTrue(blocks)
        for source, code in blocks:
            with self.subTest(source=source):
                self.assertTrue(source, f"put <!-- excerpt: FILE --> above:\n{code}")
                self.assertIn(code, (ROOT / source).read_text("utf-8"))
