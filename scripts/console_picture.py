#!/usr/bin/env python3
"""Takes the README's picture of a held order in the console.

    scripts/console_picture.py [FILE.png]        by default docs/console-order.png

It runs a checkout whose mail times out against a temporary node. It needs Chromium, and `cargo build` or SEMEL_BIN.
"""

import os
import shutil
import sqlite3
import sys
import tempfile
from datetime import timedelta
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
sys.path[:0] = [str(ROOT / "tests"), str(ROOT / "clients/python/src")]

import semel  # noqa: E402
from kit import SEMEL, Sandbox, start_dev  # noqa: E402
from semel.receipts import Receipts, SQLite  # noqa: E402

ORDER = 1042
WINDOW = "1280,652"


def insert_order(db: sqlite3.Connection) -> int:
    db.execute("CREATE TABLE orders AS SELECT ? AS id", [ORDER])
    return ORDER


def send_mail() -> None:
    raise TimeoutError


def place_order(client: semel.Client, database: Path) -> None:
    receipts = Receipts(client, SQLite(str(database)))
    receipts.create_table()

    @client.durable("checkout")
    def checkout(steps: semel.Steps, user: str, item: str) -> object:
        order = steps.transaction("order", receipts, insert_order)
        steps.label("order", order)
        charge = steps.resend("charge", lambda key: "ch_1", within=timedelta(hours=23))
        steps.once("mail", send_mail, optional=True)
        return {"order": order, "charge": charge}

    checkout("ann", "tea", key="cart-7", principal="ann")


def take_picture(box: Sandbox) -> Path:
    node = start_dev(box)
    with semel.Client(node.url) as client:
        # The console offers "It didn't happen" only after this wait.
        client.records.set_policy({"effect_ms_max": 0})
        place_order(client, box.dir / "shop.db")
    url, picture = f"http://{node.admin}/console/records?open=1&q={ORDER}", box.dir / "order.png"
    flags = ["--headless", "--disable-background-networking", "--disable-dev-shm-usage", "--hide-scrollbars"]
    flags.append("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1")
    if os.geteuid() == 0:
        flags.append("--no-sandbox")  # Chromium does not start as root without it.
    box.run(*flags, f"--window-size={WINDOW}", f"--screenshot={picture}", url, binary="chromium", HOME=str(box.dir))
    return picture


if __name__ == "__main__":
    output = sys.argv[1] if len(sys.argv) > 1 else str(ROOT / "docs/console-order.png")
    if len(sys.argv) > 2 or not output.endswith(".png") or not (shutil.which("chromium") and SEMEL.exists()):
        sys.exit(__doc__)
    for name in [name for name in os.environ if name.startswith("SEMEL_")]:
        del os.environ[name]  # The developer's tenant and token don't apply to the temporary node.
    with tempfile.TemporaryDirectory() as directory, Sandbox(Path(directory)) as sandbox:
        print(shutil.copyfile(take_picture(sandbox), output))
