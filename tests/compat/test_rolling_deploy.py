"""The last release of the Python SDK and today's finish each other's open calls, and repeat no effect."""

import json
import sys

import psycopg
import pytest
from databases import Postgres
from harness import HERE
from kit import ROOT, start_dev, until
from kit.releases import COMMITS, extract_release

SOURCE = "clients/python/src"
RESENT = ("reserve", "charge", "tea", "cup", "pot")
# `charge` and `invoice` are steps of an inner call, `cup` runs beside others, `rate` is a read and `mail` is optional.
FAILS = ("reserve", "order", "charge", "invoice", "rate", "cup", "ship", "mail", "end")
FAULTS = [
    *(f"good-fail-{point}" for point in FAILS),
    *(f"good-kill-{point}" for point in ("quote", "reserve", "order", "charge", "cup")),
    *("declined-fail-cup", "declined-fail-undo", "declined-kill-undo"),
]
RESULT = "(Decimal('2.20'), datetime.date(2026, 1, 2), ['a', 'cup', 'pot', 'tea'])"


class Shop:
    def __init__(self, box, form):
        self.box, self.form, self.node, self.url = box, form, start_dev(box), Postgres(box).url
        released = extract_release([*COMMITS][-1], box.dir / "released", SOURCE)
        self.roots, self.outputs = {"today": ROOT, "released": released}, []
        self.database = box.enter_context(psycopg.connect(self.url, autocommit=True))
        self.database.execute("CREATE TABLE saved (key text, point text, quote text)")

    def start(self, release, action, keys=()):
        env = {"SEMEL_ENDPOINT": self.node.url, "DATABASE_URL": self.url, "PYTHONPATH": self.roots[release] / SOURCE}
        self.outputs.append(output := self.box.dir / f"{action}-{len(self.outputs)}.json")
        command = [sys.executable, HERE / "programs/rolling.py", self.form, action, *keys]
        with output.open("a") as file:
            return self.box.spawn(output.stem, *command, env=env, stdout=file, stderr=None)

    def answers(self, release, action, keys):
        """Kills the program once each call has ended or is stuck."""

        def found():
            assert process.poll() is None, "the program has failed"
            answers = {key: data for key, point, data in lines(self.outputs[-1]) if point == "answer"}
            return len(answers) == len(keys) and answers

        process = self.start(release, action, keys)
        answers = until(found, f"the answers of {release} to {action}")
        process.kill()
        process.wait()
        return answers

    def effects(self, key):
        """Each point with its quote. A provider takes what is sent again with the same data and key as one effect."""
        seen = [(point, *data) for one in self.outputs for its, point, data in lines(one) if its == key]
        effects = [one for at, one in enumerate(seen) if not (one[0] in RESENT and one in seen[:at])]
        saved = self.database.execute("SELECT point, quote FROM saved WHERE key = %s", [key]).fetchall()
        return sorted(one[:2] for one in effects + saved if one[0] != "answer")

    def completed(self, operation):
        return len(self.node.api("list", {"operation": operation, "state": "completed", "page_size": 99})["records"])


def lines(path):
    return map(json.loads, path.read_text().split("\n")[:-1])


def expected(keys):
    return {key: {"left": 0} if "declined" in key else RESULT for key in keys}


@pytest.mark.parametrize(
    ("first", "second", "form"),
    [pytest.param("released", "today", "blocking", marks=pytest.mark.slow), ("today", "released", "async")],
)
def test_the_other_release_finishes_each_call(box, first, second, form):
    shop = Shop(box, form)
    assert "code" not in shop.node.api("policy/set", {"policy": {"lease_ms_default": 3000}})
    retried, left = ([f"{finisher}-{fault}" for fault in FAULTS] for finisher in ("retry", "worker"))
    keys = retried + left
    assert shop.answers(first, "start", keys) == {
        key: "stuck" if "kill" in key else RESULT if "mail" in key else "pending" for key in keys
    }
    assert shop.answers(second, "retry", retried) == expected(retried)
    shop.start(second, "work")
    counts = {"checkout": len(keys), "pay": len(keys), "mail": sum("good" in key for key in keys)}
    until(lambda: {operation: shop.completed(operation) for operation in counts} == counts, "the worker")
    assert shop.answers(first, "retry", keys) == expected(keys)
    for key in keys:
        points, quotes = zip(*shop.effects(key), strict=True)
        assert [*points] == sorted([*RESENT, "order", "invoice", "ship", "undo" if "declined" in key else "mail"]), key
        assert len(set(quotes)) == 1, key
