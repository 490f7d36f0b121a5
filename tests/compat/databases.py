"""The databases in which programs keep receipts, and their dumps in a fixture."""

import atexit
import re
import threading
import uuid
from contextlib import ExitStack
from subprocess import PIPE
from urllib.parse import urlsplit

from harness import scratch
from kit import ROOT, WAIT_S, Sandbox, need_tools, start_postgres

DROP = "DROP TABLE IF EXISTS semel_receipts"
_servers, _lock, _cleanup = {}, threading.Lock(), ExitStack()
atexit.register(_cleanup.close)


def server(start):
    """The URL of this process's one server of a kind, and the name for a new database in it."""
    with _lock:
        if start not in _servers:
            _servers[start] = start(_cleanup.enter_context(Sandbox(_cleanup.enter_context(scratch()))))
    return urlsplit(_servers[start]), f"test_{uuid.uuid4().hex}"


def start_mysql(box):
    need_tools("mariadbd")
    # The script stops the server when `cat` reaches the end of its input.
    command = [ROOT / "scripts/with-mysql", "sh", "-c", "echo $SEMEL_TEST_MYSQL; cat"]
    process = box.spawn("mysql", *command, stdin=PIPE, stdout=PIPE, stderr=None)
    box.callback(process.communicate, timeout=WAIT_S)
    assert (url := process.stdout.readline().strip()), "MariaDB did not start"
    return url


class Postgres:
    variable, suffix = "DATABASE_URL", "sql"

    def __init__(self, box):
        url, name = server(start_postgres)
        # A recording keeps transactions open until its end, which on a busy machine outlasts the SDKs' own limit.
        patience = f"ALTER DATABASE {name} SET idle_in_transaction_session_timeout = '15min'"
        box.run(f"--command=CREATE DATABASE {name}", f"--command={patience}", url.geturl(), binary="psql")
        self.box, self.url = box, url._replace(path=name).geturl()

    def dump(self):
        text = self.box.run("--inserts", "--no-owner", self.url, binary="pg_dump").stdout
        return re.sub(r"(?m)^(--|\\|SET ).*\n", "", text)

    def load(self, path):
        self.box.run("--set=ON_ERROR_STOP=1", f"--command={DROP}", f"--file={path}", self.url, binary="psql")


class MySQL:
    variable, suffix = "MYSQL_URL", "mysql"

    def __init__(self, box):
        url, name = server(start_mysql)
        flags = ["--no-defaults", f"--host={url.hostname}", f"--port={url.port}", "--user=root"]
        box.run(*flags, f"--execute=CREATE DATABASE {name} CHARACTER SET utf8mb4", binary="mariadb")
        self.box, self.url, self.flags = box, url._replace(path=name).geturl(), [*flags, name]

    def dump(self):
        return self.box.run(*self.flags, "--compact", "--hex-blob", binary="mariadb-dump").stdout

    def load(self, path):
        statements = f"--execute={DROP}; {path.read_text()}"
        self.box.run(*self.flags, "--default-character-set=utf8mb4", statements, binary="mariadb")


class MySQLForJava(MySQL):
    """MariaDB's driver wants TLS, which this server lacks. A release's program copies only the URL's path."""

    def __init__(self, box):
        super().__init__(box)
        self.url += "%3FsslMode=disable"


USED_BY = {
    **{name: [Postgres] for name in ("psycopg", "typescript", "go", "java", "rust-receipts")},
    **{f"{sdk}-adapters": [Postgres, MySQL] for sdk in ("python", "typescript", "go")},
    "java-adapters": [MySQLForJava],
}


def start_databases(box, program):
    return [kind(box) for kind in USED_BY.get(program, [])]
