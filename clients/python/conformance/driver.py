"""The driver for conformance/clients: `semel.Client`, or `semel.AsyncClient` with --async."""

from __future__ import annotations

import asyncio
import contextvars
import json
import os
import queue
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest import mock

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "src"))

import semel
from semel._transport import thread_sharing
from semel._transport.bridge import run_blocking
from semel.imports import import_rows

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
KEY_CALLS = ("status", "cancel_key")
output = threading.Lock()
errors: set[BaseException] = set()
trace: contextvars.ContextVar[dict[str, str] | None] = contextvars.ContextVar("trace", default=None)


def emit(event: str, **members: Any) -> None:
    with output:
        print(json.dumps({"event": event, **members}), flush=True)


def connect(command: Command) -> semel.Client:
    def on_event(event: semel.Event) -> None:
        if event.kind == "report":
            emit("report", id=command["id"], result=event.result)

    os.environ.update(command["env"])
    client = semel.Client(
        deadline_s=command["deadline_ms"] / 1000,
        report_s=(command.get("report_ms") or command["deadline_ms"]) / 1000,
        drain_timeout_s=command["drain_ms"] / 1000,
        share_requests=command.get("share_requests"),
        reports_max=command["reports_max"],
        report_bytes_max=command["report_bytes_max"],
        on_event=on_event,
        trace_context=trace.get,
    )
    emit("done", id=command["id"], result="connected")
    return client


def attempt(command: Command) -> tuple[str, Command, float]:
    trace.set({"traceparent": command["traceparent"], "tracestate": "a=b"})
    return f"/v1/{command['verb']}", command["body"], time.monotonic() + command["timeout_ms"] / 1000


def arguments(run: Command) -> Command:
    names = ("operation", "key", "request", "on_failure", "resend_for_s", "service", "keep_request")
    named = {name: run[name] for name in (*names, "formerly", "reserve_former") if name in run}
    named["begun"] = not run.get("staged", True)
    return {**named, "lease_s": run["lease_ms"] / 1000 if "lease_ms" in run else None, "wait_s": run["wait_ms"] / 1000}


def entered(run: Command, claim: semel.Claim | semel.AsyncClaim) -> None:
    members = {name: getattr(claim, name) for name in ("fence", "downstream_key", "attempt", "recovering")}
    emit("handler", id=run["id"], downstream_uuid=claim.downstream_uuid(), **members)


def obey(command: Command) -> Any:
    if command["op"] == "return":
        return command["value"]
    raise semel.NoEffect(command["evidence"]) if command["op"] == "no_effect" else HandlerError()


def ask(client: Any, command: Command) -> Any:
    options = {name: command[name] for name in ("principal", "formerly", "reason") if name in command}
    call = client.status if command["op"] == "status" else client.cancel
    return call(command["operation"], command["key"], **options)


def run_import(client: semel.Client, run: Command, inbox: queue.Queue[Command]) -> None:
    started = []

    def handler(row: int, _: str) -> None:
        started.append(row)
        if row in run["pause_at"]:
            emit("handler", id=run["id"])
            obey(inbox.get())

    options: Command = {name: run[name] for name in ("on_failure", "resend_for_s") if name in run}
    options["lease_s"] = run["lease_ms"] / 1000
    import_rows(client, run["operation"], range(run["rows"]), handler, key=str, **options)
    emit("done", id=run["id"], result="imported", value=started)


def report_status(command: Command, status: semel.KeyStatus) -> None:
    emit("done", id=command["id"], result=status.state, value=status.outcome and status.outcome.value())


def report(run: Command, done: semel.Done) -> None:
    emit("done", id=run["id"], result="replayed" if done.replayed else "ran", value=done.value)


@contextmanager
def reporting_errors(run: Command) -> Iterator[None]:
    try:
        yield
    except (Exception, asyncio.CancelledError) as error:
        other = "unavailable" if isinstance(error, semel.SemelError) and error.retryable else "error"
        result = RESULTS.get(type(error), "failed" if run["op"] == "try" and error not in errors else other)
        errors.add(error)
        members = {"code": error.code, "effect": error.effect} if isinstance(error, semel.SemelError) else {}
        if isinstance(error, semel.Indeterminate) and error.step:
            members["step"] = error.step["operation"]
        emit("done", id=run["id"], result=result, detail=repr(error), **members)


def serve(client: semel.Client) -> None:
    inboxes: dict[str, queue.Queue[Command]] = {}
    threads: dict[str, threading.Thread] = {}

    def call(run: Command) -> None:
        def handler(claim: semel.Claim) -> Any:
            entered(run, claim)
            return obey(inboxes[run["id"]].get())

        with reporting_errors(run):
            if run["op"] == "close":
                client.close()
                return emit("done", id=run["id"], result="closed")
            if run["op"] in KEY_CALLS:
                return report_status(run, ask(client, run))
            if run["op"] == "import":
                return run_import(client, run, inboxes[run["id"]])
            if run["op"] == "try":
                return emit("done", id=run["id"], result="answered", answer=client.transport.post(*attempt(run)))
            if run.get("on_failure") != "receipt":
                return report(run, client.run(handler=handler, **arguments(run)))
            once = client.claim(**arguments(run))
            if once.claim is None:
                return report(run, semel.Done(once.outcome, True))
            once.claim.start()
            with once.claim as claim:
                report(run, run_blocking(claim._record(handler(claim))))

    def together(commands: list[Command]) -> None:
        sharing = client.transport._sharing
        busy = set(range(thread_sharing.CONCURRENT_MIN))

        def held() -> set[object]:
            return {one for group, _ in list(sharing._open.values()) for one in group.calls}

        sharing._running |= busy
        with mock.patch.object(thread_sharing, "HOLD_S_MAX", 3600):
            for command in commands:
                before = held()
                dispatch(command)
                while (thread := threads.get(command["id"])) and thread.is_alive() and held() <= before:
                    thread.join(0.0005)
        sharing._running -= busy
        with sharing._lock:
            for _, hold in sharing._open.values():
                hold.set_result(None)
        while sharing._open:  # Or a later call could join.
            time.sleep(0.0005)

    def dispatch(command: Command) -> None:
        nonlocal client
        if command["op"] in ("run", "try", "close", "import", *KEY_CALLS):
            inboxes[command["id"]] = queue.Queue()
            threads[command["id"]] = threading.Thread(target=call, args=(command,), daemon=True)
            threads[command["id"]].start()
        elif command["op"] == "connect":
            with reporting_errors(command):
                client = connect(command)
        elif command["op"] == "together":
            together(command["commands"])
        elif command["op"] == "token":
            Path(command["path"]).write_text(command["text"])
        elif command["op"] == "expire":
            threads[command["id"]].join()
        else:
            inboxes[command["id"]].put(command)

    capabilities = ("connect", "report_bytes_max", "fails_fast", "imports", "imports_by_row")
    emit("ready", **dict.fromkeys(capabilities, True))
    for command in map(json.loads, sys.stdin.buffer):
        dispatch(command)


async def serve_async(client: semel.AsyncClient) -> None:
    inboxes: dict[str, asyncio.Queue[Command]] = {}
    tasks = {}

    async def call(run: Command) -> None:
        async def handler(claim: semel.AsyncClaim) -> Any:
            entered(run, claim)
            return obey(await inboxes[run["id"]].get())

        with reporting_errors(run):
            if run["op"] == "close":
                await client.aclose()
                return emit("done", id=run["id"], result="closed")
            if run["op"] in KEY_CALLS:
                return report_status(run, await ask(client, run))
            if run["op"] == "try":
                path, body, until = attempt(run)
                answer = await client._transport.post(path, body, until, until)
                return emit("done", id=run["id"], result="answered", answer=answer)
            if run.get("on_failure") != "receipt":
                return report(run, await client.run(handler=handler, **arguments(run)))
            once = await client.claim(**arguments(run))
            if once.claim is None:
                return report(run, semel.Done(once.outcome, True))
            await once.claim.start()
            async with once.claim as claim:
                report(run, await claim._record(await handler(claim)))

    async def together(commands: list[Command]) -> None:
        """The calls take their first steps, and the other commands happen between those, in one turn of the loop."""
        pool = client._transport._pools[loop := asyncio.get_running_loop()]
        pool.shareable += 1
        for command in commands:
            if command["op"] in ("run", "try"):
                dispatch(command)
            else:
                loop.call_soon(dispatch, command)
        await asyncio.sleep(0)
        pool.shareable -= 1

    def dispatch(command: Command) -> None:
        nonlocal client
        if command["op"] in ("run", "try", "close", *KEY_CALLS):
            inboxes[command["id"]] = asyncio.Queue()
            tasks[command["id"]] = asyncio.create_task(call(command))
        elif command["op"] == "connect":
            with reporting_errors(command):
                client = semel.AsyncClient(connect(command))
                client._owns_blocking = True
        elif command["op"] == "cancel":
            tasks[command["id"]].cancel()
        elif command["op"] == "token":
            Path(command["path"]).write_text(command["text"])
        elif command["op"] == "expire":
            time.sleep(command["timeout_ms"] / 1000)
        else:
            inboxes[command["id"]].put_nowait(command)

    emit("ready", cancel=True, connect=True, knows_unsent=True, report_bytes_max=True, fails_fast=True)
    while line := await asyncio.to_thread(sys.stdin.buffer.readline):
        if (command := json.loads(line))["op"] == "together":
            await together(command["commands"])
        else:
            dispatch(command)


if __name__ == "__main__":
    limit_s = int(os.environ["CONFORMANCE_DEADLINE_MS"]) / 1000
    if "--async" in sys.argv:
        asyncio.run(serve_async(semel.AsyncClient(deadline_s=limit_s, report_s=limit_s, drain_timeout_s=0)))
    else:
        serve(semel.Client(deadline_s=limit_s, report_s=limit_s, drain_timeout_s=0))
