"""The reference pages agree with the binary."""

from __future__ import annotations

import json
import re
import tempfile
import unittest
from pathlib import Path

import console
import generate


class Reference(unittest.TestCase):
    def test_generated_pages_are_current(self) -> None:
        for name, page in generate.PAGES.items():
            with self.subTest(name):
                written = (generate.REFERENCE / name).read_text("utf-8")
                self.assertEqual(written.splitlines(), page().splitlines(), "run: python3 tests/docs/generate.py")

    def test_policy_fields_and_defaults_match_a_node(self) -> None:
        node = console.Node()
        self.addCleanup(node.stop)
        policy = json.loads(generate.semel("policy", "get", "--json", "--endpoint", node.endpoint))["policy"]
        page = (generate.REFERENCE / "policies.md").read_text("utf-8")
        documented = dict(re.findall(r"^\| `(\w+)` \| `?(\w+)`? \|", page, re.M))
        self.assertEqual(documented, {name: "none" if value is None else str(value) for name, value in policy.items()})

    def test_configuration_examples_are_accepted(self) -> None:
        pages = sorted((console.ROOT / "docs" / "operations").glob("*.md"))
        text = "".join(page.read_text("utf-8") for page in pages)
        examples = re.findall(r"^```toml\n(.*?)^```$", text, re.M | re.S)
        self.assertGreater(len(examples), 3)
        for example in examples:
            with self.subTest(example), tempfile.TemporaryDirectory() as directory:
                path = Path(directory, "semel.toml")
                path.write_text(example, "utf-8")
                printed = generate.semel("serve", "--config", str(path), "--print-config")
                for key, is_table in re.findall(r"^(\w+) = (\{)?", example, re.M):
                    # An inline table is printed under a header of its own.
                    self.assertIn(f".{key}]\n" if is_table else f"\n{key} = ", printed)


if __name__ == "__main__":
    unittest.main()
