"""Counts the instructions that the SDK adds to a checkout. It needs valgrind, Git, and the server in SEMEL_BIN.

    scripts/with-postgres python3 clients/python/bench/instructions.py [psycopg|sqlalchemy|async]...

The checkout is a whole durable call with a transaction on PostgreSQL, a `resend` and a `once`, one at a time.
Its provider calls do nothing, and it has no web framework. Cachegrind counts the user-space instructions of all
threads after a warm-up, and the same checkout without Semel is subtracted. The receipt's statements count as the SDK's.
The SDK's short timers are stretched, so that they fire as rarely as at full speed, even on a busy machine.

The counts depend on how Python was built. So the limits are ratios to release 0.5.0, which is counted in the same run.
"""

from __future__ import annotations

import asyncio
import os
import re
import subprocess
import sys
import tempfile
import uuid
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

#: About 3% above the measured ratios. Lower one when the path gets shorter, and give the reason for raising one.
#: They include two readings of the clocks for each event, by which an owner notices that its machine has slept.
RATIOS_MAX = {"psycopg": 0.83, "sqlalchemy": 0.69, "async": 0.92}
RELEASE_COMMIT = "0ba3a178"
WARM_UP, COUNTED = 30, 100
SDK = Path(__file__).resolve().parents[1]
CREATE = "CREATE TABLE IF NOT EXISTS bench_orders (id serial)"
INSERT = "INSERT INTO bench_orders DEFAULT VALUES RETURNING id"
WINDOW_S = 82_800
#: About how much slower a program runs under Cachegrind.
SLOWDOWN = 50
#: How long a result waits for the next write, and how often the timers' thread wakes. `HOLD_S` is 0.5.0's name.
SHORT_TIMERS = ("HOLD_MS", "HOLD_S", "TICK_S")


def shop(library: str, is_durable: bool) -> Callable[[], object]:
    import psycopg_pool
    import semel
    from semel.receipts import Psycopg, Receipts, SQLAlchemy

    url = os.environ["SEMEL_TEST_POSTGRES"]
    database: Any
    begin: Any
    sql: Callable[[str], Any] = str
    if library == "psycopg":
        begin = psycopg_pool.ConnectionPool(url, min_size=1, open=True).connection
        database = Psycopg(begin)
    else:
        from sqlalchemy import create_engine, orm, text

        engine = create_engine(url.replace(":", "+psycopg:", 1))
        begin, database, sql = orm.sessionmaker(engine).begin, SQLAlchemy(engine), text
    client = semel.Client()
    receipts: Receipts[Any] = Receipts(client, database)
    receipts.create_table()
    with begin() as db:
        db.execute(sql(CREATE))

    def plain() -> object:
        with begin() as db:
            return uuid.uuid4().hex, db.execute(sql(INSERT)).fetchone()[0]

    @client.durable("checkout")
    def checkout(steps: Any, cart: str) -> dict[str, Any]:
        return {
            "order": steps.transaction("order", receipts, lambda db: db.execute(sql(INSERT)).fetchone()[0]),
            "charge": steps.resend("charge", lambda key: "ch_1", within=WINDOW_S),
            "mail": steps.once("mail", lambda: "sent"),
        }

    return (lambda: checkout("tea", key=uuid.uuid4().hex, principal="user")) if is_durable else plain


async def async_shop(is_durable: bool) -> Callable[[], Awaitable[object]]:
    import psycopg_pool
    import semel
    from semel.receipts import AsyncPsycopg, AsyncReceipts

    pool = psycopg_pool.AsyncConnectionPool(os.environ["SEMEL_TEST_POSTGRES"], min_size=1, open=False)
    await pool.open()
    client = semel.AsyncClient()
    receipts = AsyncReceipts(client, AsyncPsycopg(pool.connection))
    await receipts.create_table()
    async with pool.connection() as db:
        await db.execute(CREATE)

    async def insert(db: Any) -> Any:
        return (await (await db.execute(INSERT)).fetchone())[0]

    async def answer(text: str) -> str:
        return text

    async def plain() -> object:
        async with pool.connection() as db:
            return uuid.uuid4().hex, await insert(db)

    @client.durable("checkout")
    async def checkout(steps: Any, cart: str) -> dict[str, Any]:
        return {
            "order": await steps.transaction("order", receipts, insert),
            "charge": await steps.resend("charge", lambda key: answer("ch_1"), within=WINDOW_S),
            "mail": await steps.once("mail", lambda: answer("sent")),
        }

    return (lambda: checkout("tea", key=uuid.uuid4().hex, principal="user")) if is_durable else plain


def stretch_timers() -> None:
    """Otherwise a slow run sends results in requests of their own, and the count depends on the machine's load."""
    modules = [vars(module) for name, module in sys.modules.items() if name.startswith("semel.")]
    timers = [(module, name) for module in modules for name in SHORT_TIMERS if name in module]
    if len(timers) != 2:
        sys.exit(f"expected two of {SHORT_TIMERS} in the SDK, but found {len(timers)}; update SHORT_TIMERS")
    for module, name in timers:
        module[name] *= SLOWDOWN


def check_out(library: str, is_durable: bool, counts: list[int]) -> None:
    """After each count of checkouts, a fork ends at once, which makes Cachegrind print the total so far."""
    loop = asyncio.new_event_loop()
    order: Any = loop.run_until_complete(async_shop(is_durable)) if library == "async" else shop(library, is_durable)
    stretch_timers()

    async def repeat(count: int) -> None:
        for _ in range(count):
            await order()

    for count in counts:
        if library == "async":
            loop.run_until_complete(repeat(count))
        else:
            for _ in range(count):
                order()
        if not (child := os.fork()):
            os._exit(0)
        os.waitpid(child, 0)
    os._exit(0)  # The pools and the client are still open.


def instructions(library: str, source: Path, kind: str, endpoint: str, scratch: str) -> float:
    """For one checkout, in millions."""
    settings = {"PYTHONPATH": str(source), "PYTHONHASHSEED": "0", "PYTHONPYCACHEPREFIX": scratch}
    environment = {**os.environ, **settings, "PYTHONDONTWRITEBYTECODE": "", "SEMEL_ENDPOINT": endpoint}

    def run(counts: list[int], *tool: str) -> str:
        command = [*tool, sys.executable, __file__, "--run", library, kind, *map(str, counts)]
        done = subprocess.run(command, env=environment, capture_output=True, text=True)
        if done.returncode:
            sys.exit(f"the {kind} checkout on {library} failed:\n{done.stderr}")
        return done.stderr

    run([1])  # Compiles the modules.
    tool = ("valgrind", "--tool=cachegrind", "--cache-sim=no", f"--cachegrind-out-file={scratch}/out")
    *_, before, after, _ = re.findall(r"I +refs: +(\d+)", run([WARM_UP, COUNTED], *tool).replace(",", ""))
    return (int(after) - int(before)) / COUNTED / 1e6


def main(libraries: list[str]) -> None:
    sys.path.insert(0, str(SDK / "src"))
    from semel.testing._node import dev_node

    over = []
    with dev_node() as port, tempfile.TemporaryDirectory() as scratch:
        archive = subprocess.check_output(["git", "archive", RELEASE_COMMIT, "src"], cwd=SDK)
        subprocess.run(["tar", "-x"], cwd=scratch, input=archive, check=True)
        runs = [(SDK / "src", "plain"), (SDK / "src", "durable"), (Path(scratch, "src"), "durable")]
        for library in libraries:
            plain, today, release = (instructions(library, *run, f"http://127.0.0.1:{port}", scratch) for run in runs)
            ratio = (today - plain) / (release - plain)
            print(
                f"{library}: the SDK adds {today - plain:.2f} million to {plain:.2f}, and 0.5.0 adds "
                f"{release - plain:.2f}; the ratio is {ratio:.2f}, and its limit {RATIOS_MAX[library]}",
                flush=True,
            )
            if not 0 < ratio <= RATIOS_MAX[library]:
                over.append(library)
    if over:
        sys.exit(f"over the limit: {', '.join(over)}. Shorten the path, or raise RATIOS_MAX and give the reason.")


if __name__ == "__main__":
    if sys.argv[1:2] == ["--run"]:
        check_out(sys.argv[2], sys.argv[3] == "durable", [*map(int, sys.argv[4:])])
    elif set(sys.argv[1:]) <= set(RATIOS_MAX):
        main(sys.argv[1:] or [*RATIOS_MAX])
    else:
        sys.exit(__doc__)
