"""The quickstart works as written in each language. checkout.py says how a page is read."""

import re
import socket

import pytest
from checkout import Reader, blocks
from kit import ROOT, request, until

PAGE = ROOT / "docs/start/quickstart.md"
LANGUAGES = ["Python", "TypeScript", "Go", "Java", "Rust"]
WORDS_MAX = 600


def section(name):
    return [block for block in blocks(PAGE) if block.section == name]


def start_shop(box, language_blocks):
    """Follows the introduction and a language's blocks. Returns the reader and the route's address."""
    reader = Reader(box)
    if language_blocks[0].file:  # There is no installation, so the tests' own packages serve.
        reader.run(f"export PYTHONPATH='{ROOT}/clients/python/src'")
    for block in section("") + language_blocks:
        reader.follow(block)
    port = int(reader.ports["8000"])
    until(lambda: socket.create_connection(("127.0.0.1", port)), "the shop").close()
    return reader, f"127.0.0.1:{port}/orders"


def order(url, key, user="ann", item="tea"):
    return request(url, {"item": item}, headers={"X-User": user} | ({"Idempotency-Key": key} if key else {}))


def check_both_jobs(box, language_blocks):
    """The page's own output counts the function's mails, and an order's number counts the route's effects."""
    reader, url = start_shop(box, language_blocks)
    assert language_blocks[-1].text.count("sending to") == 1 < language_blocks[-1].text.count("$ ")
    (retries,) = section("Retry a request")
    reader.follow(retries)

    assert [order(url, "key-3", user).json()["order"] for user in ("ann", "bob", "ann", "bob")] == [3, 4, 3, 4]
    refused = [order(url, "key-3", item="coffee"), order(url, key=None)]
    assert [(one.status, one.json()["code"]) for one in refused] == [(422, "key_reused"), (400, "key_missing")]
    assert order(url, "key-4").json() == {"order": 5}
    reader.run("kill %1 %2")


def test_python_without_installing(box):
    check_both_jobs(box, section("Python")[1:])


@pytest.mark.slow
@pytest.mark.parametrize("language", LANGUAGES, ids=str.lower)
def test_from_installing_to_a_replay(box, language):
    check_both_jobs(box, section(language))


def test_an_exception_holds_the_key_until_it_is_settled(box):
    route, *rest = section("Python")[1:]
    route.text = route.text.replace("next(orders)", "(number := next(orders)) + 0 // (number - 1)")  # The first fails.
    reader, url = start_shop(box, [route, *rest])
    assert order(url, "key-1").status == 500
    assert order(url, "key-1").json()["code"] == "outcome_indeterminate"

    verdict = "--completed - --status 200 --content-type application/json --evidence 'it is in the database'"
    reader.run(f"""echo '{{"order":1}}' | semel resolve 'POST /orders' key-1 --principal ann {verdict}""")
    assert [order(url, key).json()["order"] for key in ("key-1", "key-2")] == [1, 2]


@pytest.mark.parametrize("language", LANGUAGES, ids=str.lower)
def test_a_route_is_protected_after_few_words(language):
    """Counts the README up to its link, and all of the page but the other languages, with the code."""
    readme, link, _ = (ROOT / "README.md").read_text().partition("(docs/start/quickstart.md)")
    assert link
    others = tuple(f"## {other}\n" for other in LANGUAGES if other != language)
    parts = [part for part in re.split(r"(?m)^(?=## )", PAGE.read_text()) if not part.startswith(others)]
    words = len(" ".join([readme, *parts]).split())
    print(f"{language}: {words} words")
    assert words <= WORDS_MAX
