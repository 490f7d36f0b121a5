"""The checkouts of the languages and the proxy work as written, and so does the README. checkout.py reads the pages."""

import re
from itertools import groupby

import pytest
from checkout import CHECKOUT, OUTLINE, PAGES, QUICK, Reader, outline, sections
from kit import ROOT, until
from kit.manual import blocks, marked

README = ROOT / "README.md"


@pytest.mark.parametrize("name", PAGES)
def test_the_page_follows_the_outline(name):
    page = blocks(PAGES[name])
    assert [marker for marker, _ in groupby(block.name for block in page if block.name in OUTLINE)] == outline(name)
    assert any(block.text.startswith("$ semel crash-test") for block in sections(name, "crash-test"))
    # console.py runs the blocks below its own comment.
    above = PAGES[name].read_text().partition("<!-- console:")[0]
    unmarked = [block for block in page if block.language in ("sh", "console") and not block.name]
    assert [block.text for block in unmarked if block.text in above] == [], "no test runs these: give them a marker"


@pytest.mark.parametrize("name", [name for name, page in PAGES.items() if QUICK in page.read_text()])
def test_a_retry_is_replayed(box, name):
    Reader(box).follow_without_installing(sections(name, "install", *CHECKOUT[:2]))


@pytest.mark.slow
@pytest.mark.parametrize("name", PAGES)
def test_from_installing_to_a_passing_crash_test(box, name):
    reader, followed = Reader(box), sections(name, *outline(name))
    reader.provide_database(followed)
    for block in followed:
        reader.follow(block)


@pytest.mark.parametrize("order", ["readme try readme try", "try readme try readme"])
def test_the_readme_and_the_commands_that_dev_prints_work_in_either_order(box, order):
    reader, [first] = Reader(box), marked("first-run", README)
    reader.start_node()
    assert first.text.count("semel run") == 2
    [repository], log = reader.run("pwd"), box.dir / "semel/semel.log"
    until(lambda: "Ctrl-C" in log.read_text(), "the welcome")
    [trial], printed = re.findall(r"^  (\S.*)", log.read_text().partition("\nTry")[2], re.M), []
    for step in order.split():
        if step == "try":
            printed.append(reader.run(trial))
        else:
            reader.run(f"cd '{repository}'")
            reader.follow(first)
    assert printed[0] == printed[1] != []


def test_the_readme_quotes_code_that_is_run():
    programs = "".join(block.text for block in sections("python", *OUTLINE))
    shown = [block.text for block in blocks(README) if block.language == "python"]
    assert [text in programs for text in shown] == [True] * 3
