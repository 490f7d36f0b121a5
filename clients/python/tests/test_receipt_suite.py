"""Runs the shared receipt suite. See conformance/receipts/README.md."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import functools
import json
import re
import uuid

import fastapi
import httpx2
import psycopg
import pymysql
import pytest
import semel
from semel._attempt.orm_writes import is_write
from semel._stored.fingerprints import fingerprints_of
from semel._transport.bridge import resolved
from semel.fastapi import idempotent, install
from semel.receipts import Psycopg, Receipts
from semel.receipts._conflicts import is_conflict
from semel.resolver import Question

from . import layers
from .commit_relay import commit_relay
from .databases import connect, database_on
from .node import until
from .support import PACKAGE, ClientTest, must_not_run

SERVERS = {"postgresql": "SEMEL_TEST_POSTGRES", "mysql": "SEMEL_TEST_MYSQL"}
DATABASES = {"postgresql": "PostgreSQL", "mysql": "MySQL", "sqlite": "SQLite"}
TRANSACTION_CONTROL = "BEGIN|COMMIT|SAVEPOINT|RELEASE|PRAGMA synchronous"


def load(name):
    return json.loads((PACKAGE.parents[1] / f"conformance/receipts/{name}.json").read_text())


class Failure(Exception):
    pass


def types_of(error):
    return [type(error), *types_of(error.__cause__)] if error else []


def flattened(actions):
    return [one for action in actions for one in (flattened(action[1]) if action[0] == "try" else [action])]


def may_roll_back(actions):
    return ["sql", "ROLLBACK"] in actions or any(one[0] == "try" and one[1][0][0] == "sql" for one in actions)


class Suite:
    def setUp(self):
        super().setUp()
        server, self.schema = SERVERS.get(self.database), load("schema")[self.database]
        self.url = database_on(server, "suite") if server else str(self.directory() / "suite.db")
        self.observer = connect(self.url)
        self.addCleanup(self.observer.close)
        if not server or self.url not in created:
            created.add(self.url)
            for statement in self.schema["create"]:
                self.sql(statement)

    def connect(self, url, isolation=None):
        layer = self.kind(self.client, url, isolation)
        self.addCleanup(layer.close)
        return layer

    def cases(self, name):
        found = [case for case in load(name) if self.database in case.get("databases", DATABASES)]
        return [case for case in found if case.get("needs") in (None, *self.kind.has)]

    def sql(self, statement):
        cursor = self.observer.cursor()
        cursor.execute(statement)
        return [str(row[0]) for row in cursor.fetchall()] if cursor.description else []

    def rows(self):
        return self.sql("SELECT name FROM items ORDER BY name")

    def reset(self):
        self.operation, self.events, self.durable = f"op-{uuid.uuid4().hex}", [], None
        for statement in self.schema["reset"]:
            self.sql(statement)

    async def perform(self, tx, actions):
        layer = self.layer
        for action, argument in ((*one, None)[:2] for one in actions):
            if action == "insert":
                await layer.insert(tx, argument)
            elif action == "sql":
                await layer.execute(tx, argument)
            elif action == "read":
                self.events.append(str(await layer.execute(tx, argument)))
            elif action == "beside":
                await layer.beside(argument)
            elif action == "outside":
                self.sql(argument)
            elif action == "peek":
                self.events += self.sql("SELECT count(*) FROM items")
            elif action == "fail":
                raise Failure
            elif action == "end":
                await layer.end(tx, argument)
            elif action == "try":
                try:
                    await self.perform(tx, argument)
                except Exception:
                    self.events.append("caught")
            elif action == "savepoint":
                async with layers.entered(layer.savepoint(tx)):
                    await self.perform(tx, argument)
            elif action == "after_commit":
                layer.after_commit(tx, functools.partial(self.perform, tx, argument))
            else:
                pytest.fail(f"unknown action {action}")

    def call(self, mode, actions, value, request=1):
        layer, self.plan = self.layer, (actions, value)

        async def function(tx, _=None):
            await self.perform(tx, self.plan[0])
            return self.plan[1]

        async def in_step(steps):
            async with layer.options() as options:
                return await resolved(steps.transaction("write", layer.receipts, layer.native(function), **options))

        async def call():
            if mode == "bare":
                async with layer.transaction() as tx:
                    return await function(tx)
            if mode == "durable":
                self.durable = self.durable or layer.client.durable(self.operation)(layer.native(in_step))
                return await resolved(self.durable(key="k", principal="ann"))
            async with layer.options() as options:
                done = layer.receipts.run(self.operation, "k", layer.native(function), request=request, **options)
                return (await resolved(done)).value

        def unless_too_early():
            with contextlib.suppress(semel.InProgress):
                return layer.wait(call())

        return until("the store allows another attempt", unless_too_early)

    def test_transactions(self):
        layer_with = functools.cache(functools.partial(self.connect, self.url))
        for case in self.cases("transactions"):
            self.layer = layer_with(case.get("isolation"))
            if self.database == "postgresql" and "guard" not in self.kind.has and ["sql", "ROLLBACK"] in case["do"]:
                self.check_lending(case["do"])  # No hook sees the statement, so the call is held.
                continue
            for mode in case.get("modes", ["bare", "receipt", "durable"]):
                with self.subTest(case["name"], mode=mode):
                    self.check_transaction(case, mode)

    def check_transaction(self, case, mode):
        self.reset()
        changes, value, error = case.get("with_semel", {}), None, None
        # Semel does not repeat a transaction that the application has opened.
        is_as_bare = mode == "bare" or (self.layer.joins and "events" in changes and changes.get("error") != "any")
        expected = {**case["expect"], **({} if is_as_bare else changes)}
        try:
            value = self.call(mode, case["do"], "first")
        except Exception as caught:
            error = caught
        if mode == "bare":
            self.bare_error = error
        assert (self.rows(), self.events) == (expected["rows"], expected["events"]), repr(error)
        holds = {"none": value == "first", "any": error, "same": type(self.bare_error) in types_of(error)}
        holds["as_bare"] = holds["same" if self.bare_error else "none"]
        assert holds[expected["error"]], f"{error!r}, and without Semel {self.bare_error!r}"
        if mode != "bare":
            assert self.call(mode, [["insert", "retry"]], "retry") == ("first" if expected["rows"] else "retry")
            assert (self.rows(), self.events) == (expected["rows"] or ["retry"], expected["events"])

    @pytest.mark.slow
    @pytest.mark.filterwarnings("ignore::sqlalchemy.exc.SAWarning")
    def test_lending(self):
        for case in self.cases("lending"):
            if all(action[1] in self.kind.endings for action in flattened(case["do"]) if action[0] == "end"):
                with self.subTest(case["name"]), contextlib.closing(self.kind(self.client, self.url)) as self.layer:
                    self.check_lending(case["do"])

    def test_writes_after_a_rollback_are_not_repeated(self):
        for case in self.cases("lending"):
            if may_roll_back(case["do"]) and ["insert", "b"] in case["do"]:
                with self.subTest(case["name"]), contextlib.closing(self.kind(self.client, self.url)) as self.layer:
                    self.check_lending(case["do"])
        if "guard" in self.kind.has:  # An ORM refuses it, so not even a crash can repeat a later write.
            self.layer = self.connect(self.url)
            for rollback in ("ROLLBACK", " rollback transaction;"):
                self.reset()
                with pytest.raises(semel.ConfigurationError, match="must not send ROLLBACK"):
                    self.call("receipt", [["sql", rollback], ["insert", "b"], ["sql", "COMMIT"]], "first")
                assert self.rows() == []

    def check_lending(self, actions):
        def outcome(actions, value):
            try:
                return self.call("durable", actions, value)
            except Exception as error:
                return error

        self.reset()
        first, rows = outcome(actions, "first"), self.rows()
        retry = outcome([["insert", "retry"]], "retry")
        seen = f"{first!r} with {rows}, and then {retry!r} with {self.rows()}"
        if first == "first":
            inserted = [action[1] for action in actions if action[0] == "insert"]
            assert ["fail"] not in actions, seen
            assert (rows, retry, self.rows()) == (inserted, "first", inserted), seen
        elif not rows and retry == "retry":
            assert (retry, self.rows()) == ("retry", ["retry"]), seen
        else:
            assert ["sql", "COMMIT"] in actions or may_roll_back(actions), seen
            assert isinstance(first, semel.Pending) and isinstance(retry, semel.Pending), seen
            assert (retry.held, self.rows()) == ("code", rows), seen

    def test_a_durable_step_takes_two_statements_and_other_calls_may_add_the_settings(self):
        self.layer = self.connect(self.url)
        # After the application's own transaction, another one reads whether the receipt was committed.
        read_back = 0 if not self.layer.joins else 1 if self.database == "sqlite" else 2
        for mode in ("receipt", "step", "durable"):
            self.reset()
            with self.layer.recording() as statements:
                self.call(mode, [["insert", "first"]], "first")
            added = [sql for sql in statements if not re.match(TRANSACTION_CONTROL, sql) and "items" not in sql]
            settings = int(self.database == "postgresql" and mode != "durable" and not self.layer.joins)
            assert (len(added), self.rows()) == (settings + 2 + read_back, ["first"]), (mode, added)

    def test_routes(self):
        for case in self.cases("routes"):
            with self.subTest(case["name"]), contextlib.closing(self.kind(self.client, self.url)) as self.layer:
                self.reset()
                self.sql("DELETE FROM semel_receipts")
                if case.get("after_crash"):
                    self.post_and_fail(None)
                self.post_and_fail(case["do"])
                state, rows = self.client.status(self.operation, "k", principal="ann").state, self.rows()
                assert {"state": state.replace("not_started", "absent"), "rows": rows} in case["ends"]
                if state == "not_started":
                    assert self.sql("SELECT count(*) FROM semel_receipts WHERE outcome IS NULL") == ["1"]
                self.post_and_fail([["insert", "retry"]])
                assert self.rows() == (rows or ["retry"])

    def post_and_fail(self, actions):
        layer = self.layer

        async def function(tx):
            await self.perform(tx, actions)

        async def commit_and_fail(request):
            if actions:
                async with layer.options() as options:
                    await resolved(layer.receipts.commit(request, layer.native(function), **options))
            raise Failure

        app = fastapi.FastAPI()
        install(app, client=self.client)

        @app.post("/")
        @idempotent(operation=self.operation, principal=lambda _: "ann", on_failure="receipt")
        async def route(request: fastapi.Request):
            work = commit_and_fail(request)
            await (work if layer.is_async else asyncio.to_thread(layer.wait, work))

        async def post():
            transport = httpx2.ASGITransport(app, raise_app_exceptions=False)
            async with httpx2.AsyncClient(transport=transport) as http:
                return await http.post("http://shop/", headers={"idempotency-key": "k", "prefer": "wait=20"})

        assert layer.loop.run_until_complete(post()).status_code == 500

    def test_protocol(self):
        direct = self.connect(self.url)
        for case in self.cases("protocol"):
            with self.subTest(case["name"]), contextlib.ExitStack() as self.relays:
                self.reset()
                self.layer = direct
                for step in case["steps"]:
                    given = getattr(self, f"do_{step['do']}")(step)
                    assert given == step.get("gives", given), step
                assert self.rows() == case["rows"]

    def do_run(self, step):
        actions = [["insert", step["name"]], *step.get("then", ())]
        try:
            return self.call("receipt", actions, step["name"], step.get("request", 1))
        except Exception as error:
            return {semel.Conflict: "conflict", semel.Indeterminate: "indeterminate"}.get(type(error), "error")

    def do_crash(self, step):
        grant = self.client.records.claim(self.record(), request=1, on_failure=step["on_failure"])
        self.client.records.suspend(self.record(), grant["fence"], "crashed")
        self.grant = {"id": grant["downstream_key"], "fence": grant["fence"]}

    def do_receipt(self, step):
        outcome = step["outcome"].encode().hex()
        self.sql(self.schema["receipt"].format(**self.grant, fingerprint=step["fingerprint"], outcome=outcome))

    def do_sql(self, step):
        return "".join(self.sql(step["sql"].format(**self.grant)))

    def do_resolve(self, _):
        question = Question.of_wire(self.client.records.get(self.record()))
        return self.layer.wait(resolved(self.layer.receipts.resolve(question))).verdict

    def do_state(self, _):
        return self.state()

    def do_lose_commit_answer(self, _):
        url, arm = self.relays.enter_context(commit_relay(self.url))
        self.layer = self.connect(url)
        arm()

    def do_clean_up(self, _):
        self.layer.wait(resolved(self.layer.receipts.clean_up(86400)))


created = set()
QUICK = ("DjangoOnPostgreSQL", "OwnSessionOnSQLite", "SQLAlchemyOnMySQL")
for kinds, databases in [
    (["Django", "SQLAlchemy", "OwnSession"], DATABASES),
    (["Psycopg", "AsyncPsycopg", "Asyncpg", "AsyncSQLAlchemy", "OwnAsyncSession"], ["postgresql"]),
    (["Sqlite3"], ["sqlite"]),
]:
    for kind in kinds:
        for database in databases:
            name = f"{kind}On{DATABASES[database]}"
            marks = [] if name in QUICK else [pytest.mark.slow]
            members = {"kind": getattr(layers, kind), "database": database, "pytestmark": marks}
            globals()[name] = type(name, (Suite, ClientTest), members)


class LockTimeout(ClientTest):
    def test_a_call_times_out_while_the_table_is_locked(self):
        url, table = database_on("SEMEL_TEST_POSTGRES"), f"receipts_{uuid.uuid4().hex}"
        database = Psycopg(url + "?options=-cstatement_timeout%3D30s")
        Receipts(None, database, table=table).create_table()
        receipts = Receipts(self.client, database, table=table, lock_timeout_s=0.05)
        headers = {"Semel-Fence": "1", "Semel-Downstream-Key": f"sml_{'a' * 40}", "Semel-Fingerprint": "00" * 32}

        with psycopg.connect(url) as rival:
            rival.execute(f"LOCK TABLE {table} IN SHARE MODE")
            with pytest.raises(psycopg.errors.LockNotAvailable):
                receipts.run(self.operation, "receipt", must_not_run, request=1)
            with pytest.raises(psycopg.errors.LockNotAvailable):
                receipts.commit(headers, must_not_run)
            rival.execute(f"DROP TABLE {table}")

    def test_a_durable_step_has_the_lock_timeout_after_its_first_statement(self):
        database = Psycopg(database_on("SEMEL_TEST_POSTGRES"))
        receipts = Receipts(self.client, database, lock_timeout_s=41)
        receipts.create_table()

        @self.client.durable(self.operation)
        def read(steps):
            return steps.transaction("read", receipts, lambda tx: tx.execute("SHOW lock_timeout").fetchone()[0])

        assert read(key="k", principal="ann") == "41s"


def test_the_wait_for_a_row_obeys_the_lock_timeout():
    url = database_on("SEMEL_TEST_POSTGRES") + "?options=-cstatement_timeout%3D30s"
    receipts = Receipts(None, Psycopg(url), lock_timeout_s=0.05)
    receipts.create_table()
    key = f"sml_{uuid.uuid4().hex:0>40}"
    headers = {"Semel-Fence": "1", "Semel-Downstream-Key": key, "Semel-Fingerprint": "00" * 32}
    with pytest.raises(psycopg.errors.LockNotAvailable):
        receipts.commit(headers, lambda _: receipts.commit(headers, must_not_run))


def test_which_statements_write():
    for vector in load("statements"):
        for database in vector.get("databases", DATABASES):
            assert is_write(vector["sql"], database) == vector["writes"], (vector, database)


def test_which_commit_errors_are_retried():
    """None counts as definite, because the receipt is read after every error."""
    for vector in load("commit-errors"):
        error, number = Exception(), vector.get("number")
        error.__cause__ = pymysql.OperationalError(number) if number else psycopg.errors.lookup(vector["sqlstate"])()
        assert is_conflict(error) == vector["retry"], vector


@dataclasses.dataclass
class Address:
    city: str = ""
    floor: int = 0


@dataclasses.dataclass
class Order:
    item: str = ""
    count: int = 0
    gift: bool = False
    note: str | None = None
    tags: list[str] = dataclasses.field(default_factory=list)
    extra: dict[str, int] = dataclasses.field(default_factory=dict)
    address: Address | None = None


def test_scheme_4():
    for vector in load("scheme4"):
        order = Order(**vector["set"])
        order.address = order.address and Address(**order.address)
        assert fingerprints_of(order)[0] == semel.Fingerprint(4, bytes.fromhex(vector["digest"])), vector
