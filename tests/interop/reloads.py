"""Counts the keys that graceful reloads of uvicorn and Node leave indeterminate. Usage: reloads.py [RELOADS]"""

import os
import signal
import sys
import tempfile
import threading
import time
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent))

from kit import WAIT_S, Sandbox, request, start_dev, start_proxy, until  # noqa: E402

CALLERS = 16
RELOAD_EVERY_S = 3


async def app(scope: Any, receive: Any, send: Any) -> None:
    with open(os.environ["HANDLED"], "a") as handled:
        handled.write(f"{scope['path']}\n")
    await receive()
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": b"{}"})


def call(url: str, stop: threading.Event) -> dict[str, int]:
    """Sends new keys, each with a path of its own, and retries a 502 once. Returns each path's last status."""
    connection, statuses = HTTPConnection(url.removeprefix("http://"), timeout=WAIT_S), {}
    while not stop.is_set():
        path = f"/{uuid.uuid4()}"
        for _ in range(2):
            connection.request("POST", path, b"{}", {"Idempotency-Key": path})
            response = connection.getresponse()
            response.read()
            statuses[path] = response.status
            if response.status != 502:
                break
    return statuses


def measure(box: Sandbox, store: str, name: str, command: list[object], reloads: int) -> None:
    port, handled, stop = box.port(), box.file(f"{name}.handled", ""), threading.Event()
    server = box.spawn(name, *command, port, env={"HANDLED": str(handled)}, start_new_session=True)
    url = start_proxy(box, store, f"http://127.0.0.1:{port}")
    until(lambda: request(url).status == 200, name)
    with ThreadPoolExecutor(CALLERS) as pool:
        callers = [pool.submit(call, url, stop) for _ in range(CALLERS)]
        for _ in range(reloads):
            time.sleep(RELOAD_EVERY_S)
            server.send_signal(signal.SIGHUP)
        time.sleep(RELOAD_EVERY_S)
        stop.set()
    statuses = {path: status for caller in callers for path, status in caller.result().items()}
    runs = Counter(path for path in handled.read_text().split() if path in statuses)
    held = [path for path, status in statuses.items() if status == 409]
    print(f"{name}: {len(statuses)} keys, {reloads} reloads, {len(held)} held", end="")
    print(f" ({sum(path in runs for path in held)} of them had run), {runs.total() - len(runs)} ran twice")
    lines = box.log(url).splitlines()
    for reason, count in Counter(line.partition("reason")[2] for line in lines if "indeterminate" in line).items():
        print(f"  {count} with reason{reason}")


def main() -> None:
    uvicorn = [sys.executable, "-m", "uvicorn", f"--app-dir={HERE}", "--workers=2", "--lifespan=off", "reloads:app"]
    commands: dict[str, list[object]] = {
        "uvicorn": [*uvicorn, "--no-access-log", "--port"],
        "node": ["node", HERE / "reloading_server.mjs", 0],
        "node-draining": ["node", HERE / "reloading_server.mjs", 1500],
    }
    with tempfile.TemporaryDirectory() as directory, Sandbox(Path(directory)) as box:
        store = start_dev(box).url
        for name, command in commands.items():
            measure(box, store, name, command, int(sys.argv[1]) if sys.argv[1:] else 5)


if __name__ == "__main__":
    main()
