"""The store requests that claim a call, ask for due calls and read a call's result."""

from __future__ import annotations

import json
import time
import uuid
from collections.abc import Callable

from .._attempt.claiming import event_result, send_claim
from .._http.contract.failures import note_result_error
from .._transport.bridge import resolved
from .._transport.telemetry import code_of
from .._values.counts import Counts
from ..errors import Pending, Refused, TimedOut
from ..records import Answer
from .host import Host

#: The least time between two questions for a result, if the node does not wait.
RESULT_PAUSE_S = 0.2
#: How long a worker's request waits at the store. Some proxies end a request after 15 s.
DUE_WAIT_MS = 12_000
#: The same if the client knows several nodes. Only a missing answer shows that a node has frozen or is cut off.
CLUSTER_WAIT_MS = 1500
#: If that answer is this late, the client leaves the node.
CLUSTER_MARGIN_S = 1.0

_STATES: dict[str | None, str] = {
    "queued": "it is queued, and no attempt is running",
    "running": "another attempt is running",
    "waiting": "it waits for an outcome",
    "held": "it waits for a person",
}


def new_claim(host: Host, record: Answer, fingerprints: list[Answer]) -> Answer:
    """The members that the claims of a call and of its steps share."""
    client = host.blocking
    body = {"record": record, "fingerprints": fingerprints, "attempt_id": str(uuid.uuid4())}
    if client.service is not None:
        body["service"] = client.service
    return {**body, "ttl_ms": int(client.attempt_s * 1000)}


async def claim(host: Host, body: Answer, wait_ms: int = 0, *, keep: bool = False) -> Answer:
    """With `keep`, no failure of the running attempt frees the key."""
    emit, operation, since = host.blocking._telemetry.emit, body["record"]["operation"], time.monotonic()
    whole = {**body, "supports": _supports(host), **({"keep": True} if keep else {})}
    try:
        answer = await send_claim(host.blocking, host.records, whole, wait_ms)
    except BaseException as error:
        emit("run", "run", operation, code_of(error), since)
        raise
    if answer["answer"] != "new":
        emit("run", "run", operation, event_result(answer), since)
    return answer


async def due(host: Host, query: Answer) -> Answer:
    answer: Answer = await resolved(host.records.call("/v1/due", {**query, "supports": _supports(host)}))
    return answer


async def wait_for_due(host: Host, query: Answer, is_wanted: Callable[[], bool], every_s: float) -> Answer | None:
    """Its failure says nothing about the store, and its time is no latency, so neither is recorded."""
    nodes, attempt_s = host.blocking.transport.nodes, host.blocking.attempt_s
    wait_ms, margin_s = (CLUSTER_WAIT_MS, CLUSTER_MARGIN_S) if len(nodes) > 1 else (DUE_WAIT_MS, attempt_s)
    body = {**query, "supports": _supports(host), "wait_ms": wait_ms}
    try:
        return await host.long_poll("/v1/due", body, time.monotonic() + wait_ms / 1000 + margin_s, is_wanted, every_s)
    except TimedOut:
        nodes.await_election()
        raise


async def result(host: Host, query: Answer, wait_ms: int) -> Answer:
    """Asks again and again, because the node must answer within the time limit of one try."""
    until = time.monotonic() + wait_ms / 1000
    while True:
        asked_at = time.monotonic()
        wait_s = max(0.0, min(until - asked_at, host.blocking.attempt_s / 2))
        try:
            answer: Answer = await resolved(host.records.call("/v1/result", {**query, "wait_ms": int(wait_s * 1000)}))
        except Refused as error:
            note_result_error(error)
            raise
        if answer["answer"] != "in_progress" or answer.get("held") or not wait_s:
            return answer
        await host.sleep(max(0.0, asked_at + min(wait_s, RESULT_PAUSE_S) - time.monotonic()))


def pending(reason: str | None, answer: Answer, is_accepted: bool = False) -> Pending:
    """Says what the store's answer says about an open call. `reason` is why this caller's attempt has ended."""
    held, waiting = answer.get("held"), answer.get("waiting")
    state = "held" if held else "waiting" if waiting else answer.get("activity")
    if waiting:
        reason = f"it waits until {waiting['until']}, or for a wake"
    # While an attempt runs, the store's hint is the rest of its lease, and most attempts end far sooner.
    due_ms = answer.get("retry_after_ms") if state in ("queued", "waiting") else None
    is_accepted = is_accepted or bool(answer.get("accepted") or held or waiting)
    error = Pending(reason or _STATES.get(state, "it is open"), held, due_ms, accepted=is_accepted)
    error.state = state if state in _STATES else None
    error.counts = {one["step"]: Counts(one["done"], one["declined"]) for one in answer.get("step_items", ())}
    if waiting:
        error.waits_until, error.data = waiting["until"], json.loads(waiting.get("data") or "null")
    return error


def _supports(host: Host) -> list[str]:
    return ["calls", "later", "replays", *["context"] * bool(host.blocking._context)]
