"""The manual is consistent: its index is complete, its Rust code compiles, and its tables agree."""

from __future__ import annotations

import re
import unittest
from pathlib import Path

from test_links import PAGES, ROOT

DOCS = ROOT / "docs"
VERSION = re.compile(r"(?<![\d.])\d+\.\d+\.\d+(?!\.?\d)")


def doc_tests(source: Path) -> list[str]:
    """The doc tests that `cargo test` compiles from a file, without their hidden lines."""
    comments = "\n".join(re.findall(r"^ *//[/!] ?(.*)$", source.read_text("utf-8"), re.M))
    blocks = re.findall(r"^```(\S*)\n(.*?)^```$", comments, re.M | re.S)
    return [re.sub(r"^#( .*)?\n", "", code, flags=re.M) for kind, code in blocks if kind in ("", "no_run")]


def table(text: str, first_column: str) -> list[dict[str, str]]:
    lines = text[text.index(f"| {first_column} |") :].partition("\n\n")[0].splitlines()
    columns, _, *rows = ([cell.strip() for cell in line.strip("|").split("|")] for line in lines)
    return [dict(zip(columns, row, strict=False)) for row in rows]


class Manual(unittest.TestCase):
    def test_the_index_lists_every_page(self) -> None:
        listed = set(re.findall(r"^\| \[.*?\]\(([^)#]+)", (DOCS / "README.md").read_text("utf-8"), re.M))
        pages = {path.relative_to(DOCS).as_posix() for path in DOCS.rglob("*.md")} - {"README.md"}
        self.assertEqual(pages - listed, set(), "add these to docs/README.md")

    def test_rust_code_is_an_excerpt_of_a_doc_test(self) -> None:
        # The tests in start/ build the blocks that a reader saves as files.
        text = re.sub(r"as `\S+`:\n\n```rust\n.*?^```$", "", (DOCS / "rust.md").read_text("utf-8"), flags=re.M | re.S)
        blocks = re.findall(r"^(?:<!-- excerpt: (\S+) -->\n)?```rust\n(.*?)^```$", text, re.M | re.S)
        self.assertTrue(blocks)
        for source, code in blocks:
            with self.subTest(source=source):
                self.assertTrue(source, f"put <!-- excerpt: FILE --> above:\n{code}")
                self.assertTrue(any(code in test for test in doc_tests(ROOT / source)), f"no doc test has:\n{code}")

    def test_one_page_lists_the_statuses_that_free_a_key(self) -> None:
        pages = [page for page in PAGES if page.name != "CHANGELOG.md" and "421, 425" in page.read_text("utf-8")]
        self.assertEqual(pages, [DOCS / "reference" / "http-contract.md"])

    def test_only_the_upgrade_page_names_a_release(self) -> None:
        current = re.findall(r'^version = "(.*)"', (ROOT / "Cargo.toml").read_text("utf-8"), re.M)[0]
        earlier = set(re.findall(r"^## (\d\S+)", (ROOT / "CHANGELOG.md").read_text("utf-8"), re.M)) - {current}
        self.assertIn("0.1.0", earlier)
        manual = {ROOT / "README.md", *DOCS.rglob("*.md"), *ROOT.glob("clients/*/README.md")}
        for page in sorted(manual - {DOCS / "operations" / "upgrade.md"}):
            text = page.read_text("utf-8")
            # An install command needs the current version.
            prose = re.sub(r"```.*?```|`[^`]*`", "", text, flags=re.S)
            named = (set(VERSION.findall(text)) & earlier) | (set(VERSION.findall(prose)) & {current})
            with self.subTest(page=page.relative_to(ROOT).as_posix()):
                self.assertEqual([*named, *re.findall(r"feature\s+level\s+\d+", text)], [], "describe the present")

    def test_ratios_follow_from_their_rates(self) -> None:
        text = (DOCS / "performance.md").read_text("utf-8")
        systems = table(text, "System")
        http = next(row for row in systems if row["System"] == "Production, HTTP")
        for peer in ("etcd", "PostgreSQL"):
            base = next(row["Cycles/s"] for row in systems if row["System"].startswith(peer))
            for row in systems:
                self.assert_ratio(row[f"÷ {peer}"], row["Cycles/s"], base)
            for quoted in re.findall(rf"([\d.]+) times {peer}", (ROOT / "README.md").read_text("utf-8")):
                self.assertEqual(quoted, http[f"÷ {peer}"])
        (nginx,) = re.findall(r"which serves ([\d,]+) requests", text)
        (with_tls,) = re.findall(r"or ([\d,]+) with TLS", text)
        for row in table(text, "Store"):
            self.assert_ratio(row["New keys ÷ nginx"], row["New keys/s"], with_tls if "TLS" in row["Store"] else nginx)

    def assert_ratio(self, shown: str, rate: str, base: str) -> None:
        ratio = int(rate.replace(",", "")) / int(base.replace(",", ""))
        decimals = len(shown.partition(".")[2])
        self.assertEqual(shown, f"{ratio:.{decimals}f}", f"{rate} / {base}")


if __name__ == "__main__":
    unittest.main()
