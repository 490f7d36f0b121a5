"""The driver for conformance/clients: `semel.Client`, or `semel.AsyncClient` with --async."""

from __future__ import annotations

import asyncio
import json
import os
import queue
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "src"))

import semel
from semel._transport.bridge import run_blocking

Command = dict[str, Any]


class HandlerError(Exception):
    pass


RESULTS: dict[type[BaseException], str] = {
    semel.Conflict: "conflict",
    semel.InProgress: "in_progress",
    semel.Indeterminate: "indeterminate",
    semel.Expired: "expired",
    semel.NoEffect: "no_effect",
    semel.Unrecorded: "unrecorded",
    HandlerError: "threw",
    asyncio.CancelledError: "cancelled",
}
output = threading.Lock()


def emit(event: str, **members: Any) -> None:
    with output:
        print(json.dumps({"event": event, **members}), flush=True)


def arguments(run: Command) -> Command:
    names = ("operation", "key", "request", "on_failure", "resend_for_s", "service", "keep_request")
    named = {name: run[name] for name in (*names, "formerly", "reserve_former") if name in run}
    return {**named, "lease_s": run["lease_ms"] / 1000 if "lease_ms" in run else None, "wait_s": run["wait_ms"] / 1000}


def entered(run: Command, claim: semel.Claim | semel.AsyncClaim) -> None:
    members = {name: getattr(claim, name) for name in ("fence", "downstream_key", "attempt", "recovering")}
    emit("handler", id=run["id"], downstream_uuid=claim.downstream_uuid(), **members)


def obey(command: Command) -> Any:
    if command["op"] == "return":
        return command["value"]
    raise semel.NoEffect(command["evidence"]) if command["op"] == "no_effect" else HandlerError()


def report(run: Command, done: semel.Done) -> None:
    emit("done", id=run["id"], result="replayed" if done.replayed else "ran", value=done.value)


@contextmanager
def reporting_errors(run: Command) -> Iterator[None]:
    try:
        yield
    except (Exception, asyncio.CancelledError) as error:
        other = "unavailable" if isinstance(error, semel.SemelError) and error.retryable else "error"
        emit("done", id=run["id"], result=RESULTS.get(type(error), other), detail=repr(error))


def serve(client: semel.Client) -> None:
    inboxes: dict[str, queue.Queue[Command]] = {}

    def call(run: Command) -> None:
        def handler(claim: semel.Claim) -> Any:
            entered(run, claim)
            return obey(inboxes[run["id"]].get())

        with reporting_errors(run):
            if run.get("on_failure") != "receipt":
                return report(run, client.run(handler=handler, **arguments(run)))
            once = client.claim(**arguments(run))
            if once.claim is None:
                return report(run, semel.Done(once.outcome, True))
            once.claim.start()
            with once.claim as claim:
                report(run, run_blocking(claim._record(handler(claim))))

    emit("ready", cancel=False)
    for command in map(json.loads, sys.stdin.buffer):
        if command["op"] == "run":
            inboxes[command["id"]] = queue.Queue()
            threading.Thread(target=call, args=(command,), daemon=True).start()
        else:
            inboxes[command["id"]].put(command)


async def serve_async(client: semel.AsyncClient) -> None:
    inboxes: dict[str, asyncio.Queue[Command]] = {}
    tasks = {}

    async def call(run: Command) -> None:
        async def handler(claim: semel.AsyncClaim) -> Any:
            entered(run, claim)
            return obey(await inboxes[run["id"]].get())

        with reporting_errors(run):
            if run.get("on_failure") != "receipt":
                return report(run, await client.run(handler=handler, **arguments(run)))
            once = await client.claim(**arguments(run))
            if once.claim is None:
                return report(run, semel.Done(once.outcome, True))
            await once.claim.start()
            async with once.claim as claim:
                report(run, await claim._record(await handler(claim)))

    emit("ready", cancel=True)
    while line := await asyncio.to_thread(sys.stdin.buffer.readline):
        command = json.loads(line)
        if command["op"] == "run":
            inboxes[command["id"]] = asyncio.Queue()
            tasks[command["id"]] = asyncio.create_task(call(command))
        elif command["op"] == "cancel":
            tasks[command["id"]].cancel()
        else:
            inboxes[command["id"]].put_nowait(command)


if __name__ == "__main__":
    limit_s = int(os.environ["CONFORMANCE_DEADLINE_MS"]) / 1000
    if "--async" in sys.argv:
        asyncio.run(serve_async(semel.AsyncClient(deadline_s=limit_s, report_s=limit_s, drain_timeout_s=0)))
    else:
        serve(semel.Client(deadline_s=limit_s, report_s=limit_s, drain_timeout_s=0))
