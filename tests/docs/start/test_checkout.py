"""The checkouts of the languages and the proxy work as written, and so does the README. checkout.py reads the pages."""

import re

import pytest
from checkout import CHECKOUT, LANGUAGES, OUTLINE, PAGES, QUICK, ROUTE, Reader, blocks, sections
from kit import ROOT, start_postgres

README = ROOT / "README.md"
SHOP_WORDS_MAX = 5000


@pytest.mark.parametrize("name", PAGES)
def test_the_page_follows_the_outline(name):
    headings = [heading for heading in re.findall(r"^## (.*)", PAGES[name].read_text(), re.M) if heading in OUTLINE]
    assert headings == [heading for heading in OUTLINE if name in LANGUAGES or heading not in ROUTE]
    assert any(block.text.startswith("$ semel crash-test") for block in sections(name, "Crash-test it"))


@pytest.mark.parametrize("name", [name for name, page in PAGES.items() if QUICK in page.read_text()])
def test_a_retry_is_replayed(box, name):
    Reader(box).follow_without_installing(sections(name, "Install", *CHECKOUT[:2]))


@pytest.mark.slow
@pytest.mark.parametrize("name", PAGES)
def test_from_installing_to_a_passing_crash_test(box, name):
    reader = Reader(box)
    if "`DATABASE_URL`" in PAGES[name].read_text():
        reader.run(f"export DATABASE_URL={start_postgres(box)}")
    for block in sections(name, *OUTLINE):
        reader.follow(block)


def test_the_readme_runs_a_key_once(box):
    reader, first = Reader(box), next(blocks(README))
    reader.run(start := "target/debug/semel dev > semel.log 2>&1 &")
    reader.wait_for_server(start.removeprefix("target/debug/"))
    assert first.text.count("semel run") == 2
    reader.follow(first)


def test_the_readme_quotes_code_that_is_run():
    programs = "".join(block.text for block in sections("python", *OUTLINE))
    shown = [block.text for block in blocks(README) if block.language == "python"]
    assert [text in programs for text in shown] == [True] * 3


@pytest.mark.parametrize("name", LANGUAGES)
def test_a_shop_is_protected_after_few_words(name):
    """Counts the README up to its links to the languages, and then the three pages that they lead to, with the code."""
    guides = ROOT / "docs/guides"
    parts = [
        README.read_text().partition("**An HTTP route**")[0],
        PAGES[name].read_text(),
        (guides / "durable-functions.md").read_text().partition("\n## Concurrent steps")[0],
        (guides / "production.md").read_text().partition("\n## Telemetry")[0],
    ]
    words = len(" ".join(parts).split())
    print(f"{name}: {words} words")
    assert words <= SHOP_WORDS_MAX
