"""One small shop for each database adapter. As a program, an owner that dies or pauses at a chosen point."""

from __future__ import annotations

import asyncio
import functools
import os
import signal
import sys
import uuid
from urllib.parse import urlsplit

import semel
from semel import receipts

INSERT = "INSERT INTO orders (item) VALUES ('{}')"


def engine_url(url):
    driver = "+pymysql:" if url.startswith("mysql:") else "+psycopg:"
    return url.replace(":", driver, 1) if "://" in url else f"sqlite:///{url}"


class Shop:
    """`url` is a PostgreSQL or MySQL URL or the path of a SQLite file."""

    def __init__(self, client, url, **settings):
        self.receipts = receipts.Receipts(client, self.database(url), **settings)

    def call(self, method, *args, **options):
        return getattr(self.receipts, method)(*args, **options)

    def execute(self, tx, sql):
        tx.execute(sql)

    def insert(self, tx, item):
        self.execute(tx, INSERT.format(item))

    def handler(self, item, then, sql=None):
        """Inserts an order, runs `sql` and returns `then()`."""

        def handler(tx, *_):
            self.insert(tx, item)
            if sql:
                self.execute(tx, sql)
            return then()

        return handler

    def close(self):
        pass


class PsycopgShop(Shop):
    database = receipts.Psycopg


class SQLiteShop(Shop):
    database = receipts.SQLite


class SQLAlchemyShop(Shop):
    def database(self, url):
        import sqlalchemy.orm

        class Order(sqlalchemy.orm.declarative_base()):
            __tablename__ = "orders"
            item = sqlalchemy.Column(sqlalchemy.Text, primary_key=True)

        self.order = Order
        self.engine = sqlalchemy.create_engine(engine_url(url))
        return receipts.SQLAlchemy(self.engine)

    def insert(self, tx, item):
        tx.add(self.order(item=item))

    def execute(self, tx, sql):
        tx.commit()
        tx.connection().exec_driver_sql(sql)

    def close(self):
        self.engine.dispose()


@functools.cache
def django_order():
    import django
    from django.conf import settings
    from django.db import models

    settings.configure()
    django.setup()

    class Order(models.Model):
        item = models.TextField(primary_key=True)

        class Meta:
            app_label = "shop"
            db_table = "orders"

    return Order


class DjangoShop(Shop):
    def database(self, url):
        from django.db import connections

        django_order()
        config = {"ENGINE": "django.db.backends.sqlite3", "NAME": url}
        if "://" in url:
            parts = urlsplit(url)
            config = {"ENGINE": f"django.db.backends.{parts.scheme}", "NAME": parts.path[1:], "USER": parts.username}
            config.update(HOST=parts.hostname, PORT=parts.port)
        if url.startswith("mysql:"):
            import pymysql

            pymysql.install_as_MySQLdb()
        self.alias = uuid.uuid4().hex
        connections.settings[self.alias] = connections.configure_settings({"default": config})["default"]
        self.close = connections.close_all
        return receipts.Django(self.alias)

    def insert(self, tx, item):
        django_order().objects.using(self.alias).create(item=item)

    def execute(self, tx, sql):
        tx.cursor().execute(sql)


class AsyncPsycopgShop(Shop):
    def __init__(self, client, url, **settings):
        self.client, self.url, self.settings = client and semel.AsyncClient(client), url, settings

    def call(self, method, *args, **options):
        def call(database):
            return getattr(receipts.AsyncReceipts(self.client, database, **self.settings), method)(*args, **options)

        return asyncio.run(self.connected(call))

    async def connected(self, call):
        return await call(receipts.AsyncPsycopg(self.url))

    def handler(self, item, then, sql=None):
        async def handler(tx, *_):
            await tx.execute(INSERT.format(item))
            if sql:
                await tx.execute(sql)
            return then()

        return handler


class AsyncpgShop(AsyncPsycopgShop):
    async def connected(self, call):
        import asyncpg

        pool = await asyncpg.create_pool(self.url, min_size=0)
        try:
            return await call(receipts.Asyncpg(pool))
        finally:
            pool.terminate()


class AsyncSQLAlchemyShop(AsyncPsycopgShop):
    async def connected(self, call):
        from sqlalchemy.ext.asyncio import create_async_engine

        self.engine = create_async_engine(self.url.replace(":", "+asyncpg:", 1))
        try:
            return await call(receipts.AsyncSQLAlchemy(self.engine))
        finally:
            await self.engine.dispose()

    def handler(self, item, then, sql=None):
        async def handler(tx, *_):
            for statement in filter(None, [INSERT.format(item), sql]):
                await (await tx.connection()).exec_driver_sql(statement)
            return then()

        return handler


def main(kind, endpoint, url, operation, point, signal_name):
    def reach(here):
        if here == point:
            os.kill(os.getpid(), getattr(signal, signal_name))
        return "first"

    client = semel.Client(endpoint)
    encode = client.transport.encode

    def encode_and_watch(path, body):
        if "outcome" in body:
            reach("after-commit")
        return encode(path, body)

    client.transport.encode = encode_and_watch
    shop = globals()[kind](client, url, idle_timeout_s=2)
    handler = shop.handler(operation, lambda: reach("before-commit"), "SELECT 1")
    shop.call("run", operation, "k", handler, request=1, lease_s=2)


if __name__ == "__main__":
    main(*sys.argv[1:])
