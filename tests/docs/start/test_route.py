"""Each language's route and function work as written. checkout.py says how a page is read."""

import socket

import pytest
from checkout import LANGUAGES, ROUTE, Reader, sections
from kit import request, until


def route_of(reader):
    port = int(reader.ports["8001"])
    until(lambda: socket.create_connection(("127.0.0.1", port)), "the route").close()
    return f"127.0.0.1:{port}/orders"


def order(url, key, user="ann", item="tea"):
    return request(url, {"item": item}, headers={"X-User": user} | ({"Idempotency-Key": key} if key else {}))


def check_both_jobs(reader, followed):
    """The page's own output counts the function's mails, and an order's number counts the route's effects."""
    assert followed[-1].text.count("sending to") == 1 < followed[-1].text.count("$ ")
    url = route_of(reader)
    assert [order(url, "key-3", user).json()["order"] for user in ("ann", "bob", "ann", "bob")] == [3, 4, 3, 4]
    refused = [order(url, "key-3", item="coffee"), order(url, key=None)]
    assert [(one.status, one.json()["code"]) for one in refused] == [(422, "key_reused"), (400, "key_missing")]
    assert order(url, "key-4").json() == {"order": 5}
    reader.run("kill %1 %2")


def test_python_without_installing(box):
    reader, followed = Reader(box), sections("python", "install", *ROUTE)
    reader.follow_without_installing(followed)
    check_both_jobs(reader, followed)


@pytest.mark.slow
@pytest.mark.parametrize("language", LANGUAGES)
def test_from_installing_to_a_replay(box, language):
    reader, followed = Reader(box), sections(language, "install", *ROUTE)
    for block in followed:
        reader.follow(block)
    check_both_jobs(reader, followed)


def test_an_exception_holds_the_key_until_it_is_settled(box):
    route, start, _ = sections("python", "route")
    route.text = route.text.replace("next(orders)", "(number := next(orders)) + 0 // (number - 1)")  # The first fails.
    reader = Reader(box)
    reader.follow_without_installing([*sections("python", "install"), route, start])
    url = route_of(reader)
    assert order(url, "key-1").status == 500
    assert order(url, "key-1").json()["code"] == "outcome_indeterminate"

    verdict = "--completed - --status 200 --content-type application/json --evidence 'it is in the database'"
    reader.run(f"""echo '{{"order":1}}' | semel resolve 'POST /orders' key-1 --principal ann {verdict}""")
    assert [order(url, key).json()["order"] for key in ("key-1", "key-2")] == [1, 2]
