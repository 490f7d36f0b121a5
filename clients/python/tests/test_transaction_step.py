"""What a durable function's transaction step learns from the database, in each way that it can end."""

import asyncio
import collections
import itertools
from unittest import mock

import pytest
import semel
from semel.receipts import Receipts, SQLAlchemy
from sqlalchemy import create_engine, event, text
from sqlalchemy.orm import Session

from .databases import execute
from .support import must_not_run, raising

RESULT = semel.Outcome.json(200, 7)
Ended = collections.namedtuple("Ended", "outcome receipt_fence error verdict")
INSERT = text("INSERT INTO orders VALUES (1)")


class Shop:
    def __init__(self, path, has_session):
        self.path, self.engine, self.fences = path, create_engine(f"sqlite:///{path}"), itertools.count(5)
        self.session = Session(self.engine) if has_session else None
        self.receipts = Receipts(None, SQLAlchemy(self.engine))
        self.receipts.create_table()
        execute(path, "CREATE TABLE orders (item)")

    def order(self, then=lambda db: None, check=lambda: None, fence=None, request=1):
        async def work(db):
            db.execute(INSERT)
            then(db)
            return RESULT

        async def guard():
            check()

        step = self.receipts._new_step(self.session)
        ended = asyncio.run(
            step.run_step("k", fence or next(self.fences), [semel.Fingerprint.json(request)], work, guard)
        )
        return Ended(ended.outcome, *ended[1:])

    def orders(self):
        return len(execute(self.path, "SELECT * FROM orders"))


@pytest.fixture(params=[False, True], ids=["own", "session"])
def shop(request, tmp_path):
    yield (shop := Shop(str(tmp_path / "shop.db"), request.param))
    shop.engine.dispose()


def test_a_later_attempt_finds_the_receipt_but_another_request_does_not(shop):
    assert shop.order() == shop.order(must_not_run) == (RESULT, 5, None, "committed")
    other = shop.order(request=2)
    assert (other.outcome, type(other.error), shop.orders()) == (None, semel.Conflict, 1)


def test_a_refusal_commits_without_its_writes(shop):
    first = shop.order(raising(semel.Declined("sold out")))
    assert (first.outcome.value(), first.error, shop.order(), shop.orders()) == ("sold out", None, first, 0)


def test_a_failure_fences_its_attempt_off(shop):
    assert shop.order(raising(error := KeyError())) == (None, None, error, "fenced")
    assert (type(shop.order(fence=5).error), shop.orders()) == (semel.OwnershipLost, 0)
    assert (shop.order().receipt_fence, shop.orders()) == (6, 1)


def test_the_guard_comes_before_the_work(shop):
    ended = shop.order(must_not_run, raising(error := semel.LeaseSpent()))
    assert ended == (None, None, error, "fenced" if shop.session else "not_started")


def test_without_the_receipt_nothing_is_known(shop):
    with mock.patch.object(shop.receipts._table, "fence_off", side_effect=OSError):
        assert shop.order(raising(error := KeyError())) == (None, None, error, "unknown")


def test_a_step_that_commits_by_itself_and_fails_never_runs_again(shop):
    first = shop.order(lambda db: (db.execute(text("COMMIT")), 1 / 0))
    assert first.verdict == "committed" and first.error
    assert (type(shop.order().error), shop.orders()) == (semel.NotStored, 1)


def test_the_error_of_a_hook_fails_a_step_that_has_committed(shop):
    error = KeyError()
    assert shop.order(lambda db: event.listen(db, "after_commit", raising(error))) == (RESULT, 5, error, "committed")


@pytest.mark.parametrize("shop", [True], indirect=True)
def test_earlier_changes_of_the_session_commit_once(shop):
    for attempt in (shop.order, shop.order, lambda: asyncio.run(shop.receipts._new_step(shop.session).skip())):
        shop.session.execute(INSERT)
        attempt()
        shop.session.commit()
        assert shop.orders() == 2
    with shop.session.begin(), pytest.raises(semel.ConfigurationError, match="commits its session"):
        shop.receipts._new_step(shop.session)
