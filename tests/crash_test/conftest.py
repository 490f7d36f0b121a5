import json
import os
import shlex
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
from kit import ROOT, SEMEL, WAIT_S

HERE = Path(__file__).parent
SEED = int(os.environ.get("SEMEL_TEST_SEED") or 1)
#: Multiplies the whole runs that depend on the seed.
SEEDS = int(os.environ.get("SEMEL_TEST_CRASH_SEEDS") or 1)
PYTHON = shlex.quote(sys.executable)
ORDERS = (
    "import sqlite3; print(*sqlite3.connect('shop.db', timeout=60).execute('SELECT count(*) FROM orders').fetchone())"
)
COUNTS = {"mails": "wc -l < mails", "charges": "ls charges | wc -l", "orders": f'{PYTHON} -IS -c "{ORDERS}"'}
REQUEST = """POST http://localhost:8000/orders
Authorization: Bearer a.0.signature
Content-Type: application/json

{"item": "tea", "count": 1}
"""
USERS = [
    "--other-user=Authorization: Bearer b.0.signature",
    "--login=Authorization: Bearer a.$(echo $$).signature",
]


class Shop:
    """A directory with the effects of shop.py, in which the crash test runs."""

    def __init__(self, box):
        self.box, self.temporary = box, box.dir / "tmp"
        self.temporary.mkdir()
        (box.dir / "charges").mkdir()
        box.file("mails", "")
        box.file("order.http", REQUEST)
        with closing(sqlite3.connect(box.dir / "shop.db")) as db:
            db.executescript(
                "PRAGMA journal_mode = WAL; CREATE TABLE keys (name PRIMARY KEY, body, result);"
                "CREATE TABLE orders (id INTEGER PRIMARY KEY); CREATE TABLE jobs (id INTEGER PRIMARY KEY)"
            )
        box.env |= {
            "PYTHONPATH": f"{ROOT / 'clients/python/src'}:{HERE}",
            "TMPDIR": str(self.temporary),
            "HOME": str(box.dir),
        }

    def arguments(self, application, effects, *options):
        """`application` is a function of shop.py, or a command."""
        start = application if " " in application else f"{PYTHON} -m shop {application}"
        counts = [f"--effect={name}={COUNTS[name]}" for name in effects.split()]
        request = [] if "--request" in options else ["--request=order.http"]
        return ["crash-test", "--start", start, *request, *counts, *options]

    def run(self, *arguments):
        return self.command(*self.arguments(*arguments))

    def command(self, *arguments, program=SEMEL):
        options = {"cwd": self.box.dir, "env": self.box.env, "capture_output": True, "text": True}
        done = subprocess.run([program, *arguments], timeout=30 * WAIT_S, **options)
        print(done.stderr, done.stdout)
        assert self.leftovers() == []
        return done

    def report(self, *arguments):
        return read_report(self.run(*arguments, "--json"))

    def leftovers(self):
        """The temporary directories, and the processes that have this test's TMPDIR and are not the test's own."""
        found = [str(path) for path in self.temporary.glob("semel-*")]
        for process in Path("/proc").glob("[0-9]*"):
            try:
                variables = (process / "environ").read_bytes().split(b"\0")
                is_ours = f"TMPDIR={self.temporary}".encode() in variables
                if is_ours and any(variable.startswith(b"PORT=") for variable in variables):
                    found.append((process / "cmdline").read_text())
            except OSError:
                continue
        return found


def read_report(done):
    report = json.loads(done.stdout)
    scenarios = {scenario["name"]: scenario for scenario in report["scenarios"]}
    verdicts = {name: scenario["verdict"] for name, scenario in scenarios.items()}
    return report | {"status": done.returncode, "scenarios": scenarios, "verdicts": verdicts}


@pytest.fixture
def shop(box):
    return Shop(box)
