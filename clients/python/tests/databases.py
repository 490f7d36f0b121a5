"""Temporary databases, and the base class of tests that place orders in one."""

import atexit
import contextlib
import functools
import os
import sqlite3
import subprocess
import sys
import uuid
from urllib.parse import urlsplit

import psycopg
import pymysql
import semel
from semel.resolver import Question

from .support import PACKAGE, missing


def connect(url):
    if url.startswith("mysql:"):
        parts = urlsplit(url)
        return pymysql.connect(
            host=parts.hostname, port=parts.port, user=parts.username, database=parts.path[1:], autocommit=True
        )
    return psycopg.connect(url, autocommit=True) if "://" in url else sqlite3.connect(url, isolation_level=None)


def execute(url, sql):
    with contextlib.closing(connect(url)) as connection:
        cursor = connection.cursor()
        cursor.execute(sql)
        return list(cursor.fetchall()) if cursor.description else None


@functools.cache
def database_on(variable, purpose=None):
    """The URL of one database for each server and purpose."""
    server, name = os.environ.get(variable) or missing(variable), f"py_{uuid.uuid4().hex}"
    execute(server, f"CREATE DATABASE {name}")
    atexit.register(execute, server, f"DROP DATABASE {name}" + " WITH (FORCE)" * server.startswith("postgres"))
    return f"{server.rpartition('/')[0]}/{name}"


class WithShop:
    #: The variable with the server's URL. None for SQLite.
    server = None

    def setUp(self):
        super().setUp()
        self.url = self.database_url()
        self.shop = self.kind(self.client, self.url)
        self.addCleanup(self.shop.close)
        self.sql("CREATE TABLE IF NOT EXISTS orders (item text)")
        self.shop.call("create_table")

    def database_url(self):
        return database_on(self.server) if self.server else str(self.directory() / "shop.db")

    def sql(self, sql):
        return execute(self.url, sql)

    def orders(self):
        return self.sql(f"SELECT count(*) FROM orders WHERE item = '{self.operation}'")[0][0]

    def order(self, then=lambda: "retry", sql=None, key="k", request=1, **options):
        handler = self.shop.handler(self.operation, then, sql)
        return self.shop.call("run", self.operation, key, handler, request=request, **options)

    def owner(self, point, signal_name):
        arguments = [self.kind.__name__, self.node.endpoint, self.url, self.operation, point, signal_name]
        process = subprocess.Popen(
            [sys.executable, "-m", "tests.shops", *arguments], cwd=PACKAGE, stderr=subprocess.PIPE
        )
        self.addCleanup(process.communicate)
        self.addCleanup(process.kill)
        return process

    def abandoned(self, key="k", on_failure="receipt"):
        """Lets a lease expire. Returns a function with which its owner reaches the database late."""
        grant = self.client.records.claim(self.record(key), request=1, lease_ms=100, on_failure=on_failure)
        self.wait_for("indeterminate", key)
        headers = {
            "Semel-Fence": grant["fence"],
            "Semel-Downstream-Key": grant["downstream_key"],
            "Semel-Fingerprint": semel.Fingerprint.json(1).hex,
        }
        return lambda: self.shop.call("commit", headers, self.shop.handler(self.operation, lambda: "late"))

    def verdict(self):
        return self.shop.call("resolve", Question.of_wire(self.client.records.get(self.record())))
