"""A checkout with a transaction, a resend and a `once` step. Semel's client reads only the environment."""

import json
import sqlite3
import sys
from datetime import timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.request import urlopen

import semel
from semel.receipts import Receipts, SQLite

PORT, PROVIDER = sys.argv[1:]
client = semel.Client()
receipts = Receipts(client, SQLite(lambda: sqlite3.connect("shop.db", timeout=60)))


def call(path: str) -> str:
    with urlopen(f"{PROVIDER}/{path}", b"") as response:
        return str(response.read().decode())


def checkout(order: str, steps: semel.Steps) -> str:
    steps.transaction("order", receipts, lambda db: db.execute("INSERT INTO orders VALUES (?)", [order]).lastrowid)
    if steps.resend("charge", lambda key: call(f"charge/{order}/{key}"), within=timedelta(hours=23)) == "declined":
        return "declined"
    return steps.once("ship", lambda: call(f"ship/{order}"))


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        order = self.path[1:]
        try:
            result = client.run("checkout", order, lambda steps: checkout(order, steps), request={}, steps=True).value
        except semel.Indeterminate as error:
            result = "held" if error.held else None
        except (semel.SemelError, OSError) as error:
            print(order, repr(error), flush=True)
            result = None
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(json.dumps(result).encode())


if __name__ == "__main__":
    receipts.create_table()
    ThreadingHTTPServer(("127.0.0.1", int(PORT)), Handler).serve_forever()
