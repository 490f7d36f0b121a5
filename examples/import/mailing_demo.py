"""Runs a mailing through kills, a deploy and a provider's 429, settles what is held, and checks every mailbox."""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import threading
import time
import uuid
from collections import Counter
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import semel
from mailing import client, mailing

MAILS_MIN = 100
#: The demo fails if nothing happens for this long.
STALL_S = 600
SEMEL = os.environ.get("SEMEL_BIN", "semel")


class Provider(HTTPServer):
    """A mail provider that also starts the worker, so that it can disturb it in the middle of a mail."""

    def __init__(self, count: int) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.delivered = Counter[str]()
        self.requests, self.too_early, self.limited_until = 0, 0, 0.0
        #: The mails during which the worker was killed.
        self.interrupted: list[str] = []
        faults = ["kill after delivery", "429 for 1 s", "deploy", "kill before delivery", "429 for 6 s"]
        self.faults = {count * (place + 1) // 7: fault for place, fault in enumerate(faults)}
        self.start_worker()

    def start_worker(self) -> None:
        env = {**os.environ, "MAIL_URL": f"http://127.0.0.1:{self.server_port}"}
        self.worker = subprocess.Popen([sys.executable, Path(__file__).with_name("mailing.py")], env=env)

    def take(self, address: str) -> tuple[int, int]:
        """Returns the status and the `Retry-After`."""
        self.requests += 1
        self.too_early += time.monotonic() < self.limited_until
        if fault := self.faults.pop(self.requests, ""):
            print(f"{fault}, at request {self.requests}", flush=True)
        if fault.startswith("429"):
            seconds = int(fault.split()[2])
            self.limited_until = time.monotonic() + seconds
            return 429, seconds
        if fault.startswith("kill"):
            self.worker.kill()
            self.interrupted.append(address)
        elif fault == "deploy":
            self.worker.terminate()
        if is_unknown(address):
            return 422, 0
        self.delivered[address] += fault != "kill before delivery"
        return 200, 0


class Handler(BaseHTTPRequestHandler):
    server: Provider

    def do_POST(self) -> None:
        status, retry_after = self.server.take(json.loads(self.rfile.read(int(self.headers["Content-Length"])))["to"])
        self.send_response(status)
        self.send_header("Retry-After", str(retry_after))
        self.send_header("Content-Length", "0")
        try:
            self.end_headers()
        except OSError:
            pass  # The worker was killed.

    def log_message(self, format: str, *args: Any) -> None:
        pass


def is_unknown(address: str) -> bool:
    return address.endswith("@gone.example")


def semel_cli(*arguments: str) -> str:
    return subprocess.run([SEMEL, *arguments], input="null", stdout=subprocess.PIPE, text=True, check=True).stdout


def settle_held(provider: Provider) -> list[str]:
    """Does what a person would: lists the held mails, looks each up at the provider, and gives the verdict."""
    held = json.loads(semel_cli("list", "--needs-person", "--json")).get("records", [])
    for record in held:
        address = record["labels"]["id"]
        verdict = ["--completed", "-"] if provider.delivered[address] else ["--no-effect"]
        print(f"held: {address}, settled with {verdict[0]}", flush=True)
        semel_cli("resolve", "mail", record["record"]["key"], *verdict, "--evidence", "the provider's log")
    return [record["labels"]["id"] for record in held]


def follow(provider: Provider, key: str, count: int) -> tuple[dict[str, int], list[str]]:
    """Restarts the worker whenever it has ended. Returns the call's result, and the mails that needed a person."""
    held: list[str] = []
    seen, seen_at = 0, time.monotonic()
    while time.monotonic() < seen_at + STALL_S:
        if provider.requests > seen:
            seen, seen_at = provider.requests, time.monotonic()
        if provider.worker.poll() is not None:
            provider.start_worker()
        try:
            return mailing.result(key=key, principal="demo"), held
        except semel.Pending as pending:
            if pending.waits_until and seen >= count:
                held += settle_held(provider)
        time.sleep(0.2)
    sys.exit(f"the mailing has stalled after {seen} requests")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--mails", type=int, default=20_000)
    count = parser.parse_args().mails
    if count < MAILS_MIN:
        parser.error(f"--mails must be at least {MAILS_MIN}")
    addresses = [f"user{number}@{'gone' if number % 100 == 99 else 'mail'}.example" for number in range(count)]
    # This provider acts at once, so the verdict "no effect" need not wait for the default minute.
    semel_cli("policy", "set", "--operation", "mail", "effect_ms_max=1")
    with tempfile.TemporaryDirectory() as directory, client, Provider(count) as provider:
        threading.Thread(target=provider.serve_forever, daemon=True).start()
        try:
            path, key = Path(directory, "addresses.txt"), str(uuid.uuid4())
            path.write_text("\n".join(addresses), "utf-8")
            mailing.start(str(path), key=key, principal="demo")
            counts, held = follow(provider, key, count)
        finally:
            provider.worker.terminate()
            provider.worker.wait()
            provider.shutdown()
    expected = Counter(address for address in addresses if not is_unknown(address))
    twice, missing = sum((provider.delivered - expected).values()), sum((expected - provider.delivered).values())
    print(f"{counts['sent']} sent, {counts['declined']} declined, {len(held)} held: {twice} twice, {missing} missing")
    are_counts_true = counts == {"sent": len(expected), "declined": count - len(expected)}
    is_right = are_counts_true and sorted(held) == sorted(provider.interrupted)
    return 0 if is_right and not (twice or missing or provider.too_early) else 1


if __name__ == "__main__":
    sys.exit(main())
