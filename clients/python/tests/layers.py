"""Each database library as an application uses it. For a blocking one, the coroutines here await nothing."""

import asyncio
import contextlib
import functools
import sqlite3
from unittest import mock

import asyncpg
import psycopg
import semel
import sqlalchemy
from django.db import connections, transaction
from django.db.backends.utils import CursorWrapper
from psycopg_pool import AsyncConnectionPool, ConnectionPool
from semel import receipts
from semel._transport.bridge import resolved, run_blocking
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from . import shops
from .databases import connect


class Item(orm.declarative_base()):
    __tablename__ = "items"
    name = sqlalchemy.Column(sqlalchemy.Text, primary_key=True)


@contextlib.asynccontextmanager
async def entered(manager):
    async with contextlib.AsyncExitStack() as stack:
        yield (
            await stack.enter_async_context(manager) if hasattr(manager, "__aenter__") else stack.enter_context(manager)
        )


class Layer:
    is_async = joins = False
    has = ()
    endings = ("commit", "rollback", "close")

    def __init__(self, client, url, isolation=None):
        self.loop = asyncio.new_event_loop()
        self.wait = self.loop.run_until_complete if self.is_async else run_blocking
        self.client = semel.AsyncClient(client) if self.is_async else client
        kind = receipts.AsyncReceipts if self.is_async else receipts.Receipts
        self.receipts = kind(self.client, self.wait(self.open(url, isolation)))
        self.wait(resolved(self.receipts.create_table()))

    def close(self):
        self.wait(resolved(self.disconnect()))
        self.loop.run_until_complete(self.loop.shutdown_asyncgens())
        self.loop.close()

    def disconnect(self):
        return self.pool.close()

    def native(self, function):
        """A coroutine function, as this library's users would have written it."""
        return function if self.is_async else lambda first, _=None: run_blocking(function(first))

    @contextlib.asynccontextmanager
    async def options(self):
        yield {}

    async def insert(self, tx, name):
        await self.execute(tx, f"INSERT INTO items VALUES ('{name}')")

    async def execute(self, tx, sql):
        cursor = await resolved(tx.execute(sql))
        return cursor.description and (await resolved(cursor.fetchone()))[0]

    async def beside(self, sql):
        async with self.transaction() as tx:
            await self.execute(tx, sql)

    async def end(self, tx, how):
        await resolved(self.release(tx) if how == "release" else getattr(tx, how)())

    def savepoint(self, tx):
        return tx.transaction()

    @contextlib.contextmanager
    def recording(self):
        """Yields a list of the statements that reach the driver, which is complete after the block."""
        statements, (kind, method, position) = [], self.entry_point()
        with mock.patch.object(kind, method, autospec=True, side_effect=getattr(kind, method)) as spy:
            yield statements
        statements += [call.args[position] for call in spy.call_args_list]


class Psycopg(Layer):
    endings = (*Layer.endings, "release")

    def release(self, tx):
        return self.pool.putconn(tx)

    async def open(self, url, isolation):
        level = isolation and psycopg.IsolationLevel[isolation.upper().replace(" ", "_")]
        kind = AsyncConnectionPool if self.is_async else ConnectionPool
        self.pool = kind(url, min_size=2, open=False, configure=lambda one: one.set_isolation_level(level))
        await resolved(self.pool.open())
        return (receipts.AsyncPsycopg if self.is_async else receipts.Psycopg)(self.pool.connection)

    def entry_point(self):
        return psycopg.AsyncCursor if self.is_async else psycopg.Cursor, "execute", 1

    @contextlib.asynccontextmanager
    async def transaction(self):
        async with entered(self.pool.connection()) as tx, entered(tx.transaction()):
            yield tx


class AsyncPsycopg(Psycopg):
    is_async = True


class Asyncpg(Layer):
    is_async = True
    has, endings = (), ("close", "release")

    def release(self, tx):
        return self.pool.release(tx)

    async def open(self, url, isolation):
        settings = isolation and {"default_transaction_isolation": isolation}
        self.pool = await asyncpg.create_pool(url, min_size=0, server_settings=settings)
        return receipts.Asyncpg(self.pool)

    def entry_point(self):
        return asyncpg.Connection, "fetch", 1

    @contextlib.asynccontextmanager
    async def transaction(self):
        async with self.pool.acquire() as tx, tx.transaction():
            yield tx

    async def execute(self, tx, sql):
        return await tx.fetchval(sql)


class Sqlite3(Layer):
    async def open(self, url, _):
        self.pool = connect(url)
        return receipts.SQLite(url)

    @contextlib.contextmanager
    def recording(self):
        def traced(path):
            connection = sqlite3.Connection(path)
            connection.set_trace_callback(statements.append)
            return connection

        statements = []
        with mock.patch.object(sqlite3, "connect", traced):
            yield statements

    def transaction(self):
        self.pool.execute("BEGIN")
        return entered(self.pool)

    @contextlib.contextmanager
    def savepoint(self, tx):
        tx.execute("SAVEPOINT own")
        try:
            yield
        except Exception:
            tx.execute("ROLLBACK TO own")
            raise
        tx.execute("RELEASE own")


class SQLAlchemy(Layer):
    has = ("after_commit", "guard")
    endings = (*Layer.endings, "release")

    async def release(self, tx):
        await resolved((await resolved(tx.connection())).close())

    async def open(self, url, isolation):
        create = create_async_engine if self.is_async else sqlalchemy.create_engine
        self.engine = create(shops.engine_url(url), isolation_level=isolation and isolation.upper())
        self.session = functools.partial(AsyncSession if self.is_async else orm.Session, self.engine)
        self.disconnect = self.engine.dispose
        return (receipts.AsyncSQLAlchemy if self.is_async else receipts.SQLAlchemy)(self.engine)

    def entry_point(self):
        return type(self.engine.dialect), "do_execute", 2

    @contextlib.asynccontextmanager
    async def transaction(self):
        async with entered(self.session()) as tx:
            yield tx
            await resolved(tx.commit())

    async def insert(self, tx, name):
        tx.add(Item(name=name))
        await resolved(tx.flush())

    async def execute(self, tx, sql):
        result = await resolved(tx.execute(sqlalchemy.text(sql)))
        return result.returns_rows and result.scalar()

    def savepoint(self, tx):
        return tx.begin_nested()

    def after_commit(self, tx, hook):
        wait = sqlalchemy.util.await_only if self.is_async else run_blocking
        sqlalchemy.event.listen(getattr(tx, "sync_session", tx), "after_commit", lambda _: wait(hook()))


class AsyncSQLAlchemy(SQLAlchemy):
    is_async = True


class OwnSession(SQLAlchemy):
    """The application passes its session to each call."""

    joins = True

    @contextlib.asynccontextmanager
    async def options(self):
        async with entered(self.session()) as session:
            yield {"session": session}
            if session.in_transaction():  # A step has committed already.
                await resolved(session.commit())


class OwnAsyncSession(OwnSession):
    is_async = True


@functools.cache
def django_item():
    from django.db import models

    class Item(models.Model):
        name = models.TextField(primary_key=True)

        class Meta:
            app_label, db_table = "shop", "items"

    return Item


class Django(Layer):
    has = ("after_commit", "guard")
    disconnect = connections.close_all

    async def open(self, url, isolation):
        self.alias, self.other = (shops.DjangoShop(None, url).alias for _ in range(2))
        if isolation:
            level = (
                isolation if url.startswith("mysql") else psycopg.IsolationLevel[isolation.upper().replace(" ", "_")]
            )
            connections.settings[self.alias]["OPTIONS"]["isolation_level"] = level
        return receipts.Django(self.alias)

    def entry_point(self):
        return CursorWrapper, "execute", 1

    @contextlib.asynccontextmanager
    async def transaction(self):
        with transaction.atomic(self.alias):
            yield connections[self.alias]

    async def insert(self, _, name):
        django_item().objects.using(self.alias).create(name=name)

    async def execute(self, tx, sql):
        with tx.cursor() as cursor:
            cursor.execute(sql)
            return cursor.description and cursor.fetchone()[0]

    async def beside(self, sql):
        await self.execute(connections[self.other], sql)

    def savepoint(self, _):
        return transaction.atomic(self.alias)

    def after_commit(self, _, hook):
        transaction.on_commit(lambda: run_blocking(hook()), self.alias)
