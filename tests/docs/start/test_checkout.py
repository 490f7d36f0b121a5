"""The "Protect a checkout" pages work as written. checkout.py says how a page is read."""

import re

import pytest
from checkout import OUTLINE, PAGES, QUICK, Reader, blocks
from kit import ROOT, start_postgres


def each(pages):
    return pytest.mark.parametrize("page", pages, ids=lambda page: page.stem)


@each(PAGES)
def test_the_page_follows_the_outline(page):
    assert re.findall(r"^## (.*)", page.read_text(), re.M) == OUTLINE
    assert any(block.text.startswith("$ semel crash-test") for block in blocks(page))


@each([page for page in PAGES if QUICK in page.read_text()])
def test_a_retry_is_replayed(box, page):
    reader = Reader(box)
    reader.run(f"export PYTHONPATH='{ROOT}/clients/python/src'")
    make_directory, *rest = blocks(page)
    for block in [make_directory, *(block for block in rest if block.section in OUTLINE[1:3])]:
        reader.follow(block)


@pytest.mark.slow
@each(PAGES)
def test_from_installing_to_a_passing_crash_test(box, page):
    reader = Reader(box)
    if "`DATABASE_URL`" in page.read_text():
        reader.run(f"export DATABASE_URL={start_postgres(box)}")
    for block in blocks(page):
        reader.follow(block)


def test_the_readme_quotes_pages_that_are_run():
    shown = [block.text for block in blocks(ROOT / "README.md") if block.language in ("python", "console")]
    for text, page in zip(shown, ["quickstart", "python", "python"], strict=True):
        assert text in (ROOT / f"docs/start/{page}.md").read_text()
