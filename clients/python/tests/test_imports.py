"""The import helpers. examples/import has the test that kills a real process."""

from __future__ import annotations

import contextlib
import json
import sqlite3
import subprocess
import sys
import time
import uuid
from operator import itemgetter
from unittest import mock

import semel
from semel.consumer import consume
from semel.imports import import_rows
from semel.receipts import Receipts, SQLite

from .node import ROOT
from .support import ClientTest, must_not_run

ROWS = [{"id": number} for number in range(10)]


def counts(report):
    return report.imported, report.skipped, [(problem.number, problem.status) for problem in report.problems]


class Rows(ClientTest):
    def load(self, rows, handler, **options):
        return import_rows(self.client, self.operation, rows, handler, key=itemgetter("id"), **options)

    def test_one_call_a_row_two_more_a_batch_and_nothing_twice(self):
        seen, totals = [], []
        with mock.patch.object(self.client.transport, "post", wraps=self.client.transport.post) as post:
            self.load(
                iter(ROWS), lambda row, _: seen.append(row), batch_size=4, progress=lambda r: totals.append(r.total)
            )
        self.assertEqual((seen, totals, post.call_count), (ROWS, [4, 8, 10], 16))
        self.client.records.forget(self.record("3"))
        self.assertEqual(counts(self.load(ROWS, must_not_run)), (0, 10, []))

    def test_duplicates_and_bad_rows(self):
        rows = [{"id": 1}, {"id": 1}, {"id": 1, "x": 2}, {"id": None}, {"id": 1.5}, {"id": 2, "x": object()}, {"id": 3}]
        handler = mock.Mock(side_effect=[None, semel.NoEffect("rejected")])
        problems = [(3, "conflict"), (4, "invalid"), (5, "invalid"), (6, "invalid"), (7, "no_effect")]
        self.assertEqual(counts(self.load(rows, handler)), (1, 1, problems))
        self.assertEqual(self.state("3"), "absent")

    def test_an_error_leaves_only_its_own_row_in_doubt(self):
        self.assertRaises(TimeoutError, self.load, ROWS, mock.Mock(side_effect=[1, 1, TimeoutError]), lease_s=2)
        self.assert_in_flight("2")
        self.assertEqual(counts(self.load(ROWS, mock.Mock())), (7, 2, [(3, "indeterminate")]))

    def test_a_kill_leaves_only_its_own_row_in_doubt(self):
        program = f"""
import os, semel
from semel.imports import import_rows
client, send = semel.Client({self.node.endpoint!r}), lambda row, _: row["id"] == 3 and os.kill(os.getpid(), 9)
import_rows(client, {self.operation!r}, {ROWS}, send, key=lambda row: row["id"], lease_s=2)
"""
        self.assertEqual(subprocess.run([sys.executable, "-c", program], timeout=60).returncode, -9)
        sent = []
        self.assertEqual(counts(self.load(ROWS, lambda row, _: sent.append(row))), (6, 3, [(4, "indeterminate")]))
        self.assertEqual(sent, ROWS[4:])

    def test_an_outage_between_rows_starts_no_row_and_loses_no_outcome(self):
        down = mock.patch.object(self.client.records, "call", side_effect=semel.TimedOut(1))
        with contextlib.ExitStack() as stack:
            handler = mock.Mock(side_effect=lambda row, _: row["id"] == 1 and stack.enter_context(down))
            self.assertRaises(semel.Unrecorded, self.load, ROWS, handler)
            self.assertEqual((handler.call_count, self.client.records.call.call_count), (2, 1))
        self.assertEqual(counts(self.load(ROWS, mock.Mock())), (8, 2, []))

    def test_rows_of_another_import_are_left_alone(self):
        self.client.records.claim(self.record("0"), request=ROWS[0])
        self.assertEqual(counts(self.load(ROWS, mock.Mock(), wait_s=0.3)), (9, 0, [(1, "in_progress")]))

    def test_leases_are_renewed(self):
        states = []

        def handler(row, _):
            if row["id"] == 1:
                time.sleep(2.2)
                states.extend(map(self.state, "012"))

        self.assertEqual(counts(self.load(ROWS[:3], handler, lease_s=2)), (3, 0, []))
        self.assertEqual(states, ["completed", "in_progress", "in_progress"])

    def test_a_full_quota_stops_the_import_and_loses_nothing(self):
        self.set_policy(records_max="4")
        self.client.deadline_s = 5
        self.assertRaises(semel.Refused, self.load, ROWS, mock.Mock())
        self.set_policy(records_max="100")
        self.assertEqual(counts(self.load(ROWS, mock.Mock())), (6, 4, []))


class WithReceipts(ClientTest):
    def setUp(self):
        super().setUp()
        self.path = path = self.directory() / "db"
        self.database = sqlite3.connect(path)
        self.addCleanup(self.database.close)
        self.database.execute("CREATE TABLE items (id)")
        self.receipts = Receipts(self.client, SQLite(path))
        self.receipts.create_table()

    def load(self, rows, after=lambda: None):
        def insert(connection, new):
            connection.executemany("INSERT INTO items VALUES (:id)", new)
            after()

        return self.receipts.import_batches(self.operation, rows, insert, key=itemgetter("id"), lease_s=2)

    def assert_each_row_once(self):
        self.assertEqual([{"id": row[0]} for row in self.database.execute("SELECT id FROM items ORDER BY id")], ROWS)

    def test_a_failed_batch_is_free_again(self):
        self.assertRaises(ZeroDivisionError, self.load, ROWS, lambda: 1 / 0)
        self.assertEqual((self.state("0"), counts(self.load(ROWS))), ("absent", (10, 0, [])))
        self.assert_each_row_once()

    def test_a_row_that_promised_no_receipt_is_held_until_it_is_adopted(self):
        self.set_policy(effect_ms_max=0)
        self.client.records.claim(self.record("9"), request=ROWS[9], lease_ms=100)
        self.assertEqual(counts(self.load(ROWS)), (9, 0, [(10, "indeterminate")]))
        self.receipts = Receipts(self.client, SQLite(self.path), adopt=True)
        self.assertEqual(counts(self.load(ROWS)), (1, 9, []))
        self.assert_each_row_once()

    def test_rows_in_doubt_are_settled_either_way(self):
        self.client.records.claim(self.record("9"), request=ROWS[9], lease_ms=100, on_failure="receipt")
        down = mock.patch.object(self.client.records, "call", side_effect=semel.TimedOut(1))
        with contextlib.ExitStack() as stack, mock.patch.object(self.client._reports, "add"):
            self.assertRaises(semel.Unrecorded, self.load, ROWS[:4], lambda: stack.enter_context(down))
        self.assertEqual(counts(self.load(ROWS)), (6, 4, []))
        self.assert_each_row_once()


class Ids(ClientTest):
    def test_messages_and_rows_get_the_keys_of_the_shared_vectors(self):
        readers = {"text": str, "bytes_hex": bytes.fromhex, "integer": int, "uuid": uuid.UUID}
        cases = json.loads((ROOT / "tests/vectors/message-keys.json").read_bytes())["cases"]
        ids = [(read(case[name]), case["key"]) for case in cases for name, read in readers.items() if name in case]
        for value, key in [*ids, *((value, None) for value in ("\ud800", 1.0, True, None))]:
            decision = consume(self.client, self.operation, value, lambda claim: claim.record["key"], request=1)
            self.assertEqual(decision.done.value if key else decision.action, key or "dead_letter")
            report = import_rows(self.client, self.operation, [1], must_not_run, key={1: value}.get)
            self.assertEqual((report.skipped, report.failed), (1, 0) if key else (0, 1))
