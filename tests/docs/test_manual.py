"""The manual is consistent: its index is complete, its Rust code compiles, and its tables agree."""

from __future__ import annotations

import re
import sys
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from kit.manual import split_at
from test_links import PAGES, ROOT

DOCS = ROOT / "docs"
VERSION = re.compile(r"(?<![\d.])\d+\.\d+\.\d+(?!\.?\d)")


def doc_tests(source: Path) -> list[str]:
    """The doc tests that `cargo test` compiles from a file, without their hidden lines."""
    comments = "\n".join(re.findall(r"^ *//[/!] ?(.*)$", source.read_text("utf-8"), re.M))
    blocks = re.findall(r"^```(\S*)\n(.*?)^```$", comments, re.M | re.S)
    return [re.sub(r"^#( .*)?\n", "", code, flags=re.M) for kind, code in blocks if kind in ("", "no_run")]


def first_table(text: str) -> list[dict[str, str]]:
    lines = text[text.index("\n|") + 1 :].partition("\n\n")[0].splitlines()
    columns, _, *rows = ([cell.strip() for cell in line.strip("|").split("|")] for line in lines)
    return [dict(zip(columns, row, strict=False)) for row in rows]


def name_of(row: dict[str, str]) -> str:
    return next(iter(row.values()))


def rate_of(row: dict[str, str]) -> tuple[str, str]:
    """The unit and the value of a row's only rate, such as "Cycles" and "1,733" in a column "Cycles/s"."""
    (rate,) = [(column.removesuffix("/s"), value) for column, value in row.items() if column.endswith("/s")]
    return rate


class Manual(unittest.TestCase):
    def test_the_index_lists_every_page(self) -> None:
        listed = set(re.findall(r"^\| \[.*?\]\(([^)#]+)", (DOCS / "README.md").read_text("utf-8"), re.M))
        pages = {path.relative_to(DOCS).as_posix() for path in DOCS.rglob("*.md")} - {"README.md"}
        self.assertEqual(pages - listed, set(), "add these to docs/README.md")

    def test_rust_code_is_an_excerpt_of_a_doc_test(self) -> None:
        # The tests in start/ build the blocks that a reader saves as files.
        text = "".join((DOCS / page).read_text("utf-8") for page in ("rust.md", "reference/rust.md"))
        text = re.sub(r"<!-- test: [^\n]*\n```rust\n.*?\n```", "", text, flags=re.S)
        blocks = re.findall(r"^(?:<!-- excerpt: (\S+) -->\n)?```rust\n(.*?)^```$", text, re.M | re.S)
        self.assertTrue(blocks)
        for source, code in blocks:
            with self.subTest(source=source):
                self.assertTrue(source, f"put <!-- excerpt: FILE --> above:\n{code}")
                self.assertTrue(any(code in test for test in doc_tests(ROOT / source)), f"no doc test has:\n{code}")

    def test_one_page_lists_the_statuses_that_free_a_key(self) -> None:
        listing = re.compile(r"\b421\D{1,9}(423\D{1,9})?425\b")
        pages = [page for page in PAGES if page.name != "CHANGELOG.md" and listing.search(page.read_text("utf-8"))]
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

    def test_ratios_to_other_stores_follow_from_their_rates(self) -> None:
        systems = first_table(split_at("store-rates", DOCS / "performance.md")[1])
        for peer in ("etcd", "PostgreSQL"):
            (base,) = [rate_of(row)[1] for row in systems if peer in name_of(row)]
            for row in systems:
                self.assert_ratio(row[f"÷ {peer}"], rate_of(row)[1], base)

    def test_ratios_to_nginx_follow_from_their_rates(self) -> None:
        _, text = split_at("proxy-rates", DOCS / "performance.md")
        # The text between the marker and the table has nginx's two rates.
        rates = re.findall(r"\d+(?:,\d{3})+", text.partition("\n|")[0])
        with_tls, nginx = sorted(rates, key=lambda rate: int(rate.replace(",", "")))
        for row in first_table(text):
            unit, rate = rate_of(row)
            self.assert_ratio(row[f"{unit} ÷ nginx"], rate, with_tls if "TLS" in name_of(row) else nginx)

    def assert_ratio(self, shown: str, rate: str, base: str) -> None:
        ratio = int(rate.replace(",", "")) / int(base.replace(",", ""))
        decimals = len(shown.partition(".")[2])
        self.assertEqual(shown, f"{ratio:.{decimals}f}", f"{rate} / {base}")


if __name__ == "__main__":
    unittest.main()
