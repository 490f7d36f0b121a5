"""The databases in which programs keep receipts, and their dumps in a fixture."""

import re
from subprocess import PIPE
from urllib.parse import urlsplit

from kit import ROOT, WAIT_S, need_tools, start_postgres


class Postgres:
    variable, suffix = "DATABASE_URL", "sql"

    def __init__(self, box):
        self.box, self.url = box, start_postgres(box)

    def dump(self):
        text = self.box.run("--inserts", "--no-owner", self.url, binary="pg_dump").stdout
        return re.sub(r"(?m)^(--|\\|SET ).*\n", "", text)

    def load(self, path):
        self.box.run("--set=ON_ERROR_STOP=1", f"--file={path}", self.url, binary="psql")


class MySQL:
    variable, suffix = "MYSQL_URL", "mysql"

    def __init__(self, box):
        need_tools("mariadbd")
        # The script stops the server when `cat` reaches the end of its input.
        command = [ROOT / "scripts/with-mysql", "sh", "-c", "echo $SEMEL_TEST_MYSQL; cat"]
        process = box.spawn("mysql", *command, stdin=PIPE, stdout=PIPE, stderr=None)
        box.callback(process.communicate, timeout=WAIT_S)
        self.box, self.url = box, process.stdout.readline().strip()
        assert self.url, "MariaDB did not start"
        url = urlsplit(self.url)
        self.flags = ["--no-defaults", f"--host={url.hostname}", f"--port={url.port}", "--user=root", url.path[1:]]

    def dump(self):
        return self.box.run(*self.flags, "--compact", "--hex-blob", binary="mariadb-dump").stdout

    def load(self, path):
        self.box.run(*self.flags, "--default-character-set=utf8mb4", f"--execute={path.read_text()}", binary="mariadb")


USED_BY = {
    **{name: [Postgres] for name in ("psycopg", "typescript", "go", "java", "rust-receipts")},
    **{f"{sdk}-adapters": [Postgres, MySQL] for sdk in ("python", "typescript", "go")},
    "java-adapters": [MySQL],
}


def start_databases(box, program):
    return [kind(box) for kind in USED_BY.get(program, [])]
