"""Checks what a caller gets for each row of endings.json, and what becomes of the call. See conformance/endings.md."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

from runner.cluster import Json
from runner.steps import expect
from runner.waiting import WAIT_S, Failure, eventually

from .fixture import Fixture
from .scenarios import ends, enter
from .script import LATER_MS, Script

TABLE = Path(__file__).resolve().parents[2] / "endings.json"
SDKS = ("python", "typescript", "go", "java", "rust")
ROWS_AT_ONCE = 6
#: The table's name for an error, by the `Semel-Error` header of its HTTP response.
ERRORS = {
    "key_reused": "conflict",
    "key_expired": "expired",
    "outcome_not_stored": "not_stored",
    "unavailable": "no_effect",
}


def rows_for(sdk: str, supports: frozenset[str]) -> list[Json]:
    """Each row with its column for this SDK applied."""
    rows = []
    for row in json.loads(TABLE.read_text()):
        if unknown := row.keys() - {"name", "needs", "unless", "do", "gets", "call", "says", "delayed", *SDKS}:
            raise Failure(f"the row {row['name']!r} has the unknown members {sorted(unknown)}")
        if sdk in row and not row[sdk].get("why"):
            raise Failure(f"the row {row['name']!r} must say why {sdk} differs")
        if supports.issuperset(row.get("needs", "").split()) and row.get("unless") not in supports:
            rows.append({**row, **row.get(sdk, {})})
    return rows


async def check_rows(fixture: Fixture, rows: list[Json]) -> dict[str, str]:
    """Returns what is wrong, by the row's name. No worker may be running."""
    slots, wrong = asyncio.Semaphore(ROWS_AT_ONCE), {}

    async def check(row: Json) -> None:
        async with slots:
            script = Script(fixture)
            try:
                await asyncio.wait_for(_check(fixture, script, row), 2 * WAIT_S)
            except (Failure, TimeoutError) as failure:
                wrong[row["name"]] = f"{'; '.join(row['do'])}\n{str(failure)[:1000] or 'timed out'}"
            await _stop(fixture, script.key)
            if script.inner_key in fixture.functions:  # The status of an unused key is slow in a debug build.
                await _stop(fixture, script.inner_key)

    await asyncio.gather(*map(check, rows))
    return wrong


async def _check(fixture: Fixture, script: Script, row: Json) -> None:
    done = await script.play(row["do"])
    # The store must have the call's state by the time at which the caller is answered.
    state = _state(status := await fixture.status(script.key))
    expect(f"the answer and the call, after {done}", (_kind(done, script), state), (row["gets"], row["call"]))
    expect("the committed rows", fixture.committed(list(script.rows)), {one for one, ok in script.rows.items() if ok})
    if "says" in row:
        reason = status["record"].get("reason") or ""
        words = script.last["needs_person"] if row["says"] == "needs_person" else row["says"]
        expect(f"whether the reason {reason!r} has {words!r}", words.lower() in reason.lower(), True)
    if row.get("delayed"):
        seconds = int((done.get("headers") or {}).get("retry-after", 0))
        expect(f"whether {done} has the step's delay", 0 <= LATER_MS / 1000 - seconds <= 2 * WAIT_S, True)
    if row["gets"] in ("result", "declined"):
        expect("the value", done.get("value"), script.last["return" if row["gets"] == "result" else "decline"])
    elif row["gets"] == "pending":
        should_retry = "false" if state.startswith("held") else "true"
        expect(f"whether to retry, in {done}", (done.get("headers") or {}).get("x-should-retry"), should_retry)
        expect(f"the store's promise, in {done}", done.get("accepted"), True)
        expect("the data", done.get("data"), script.last["later"] if state == "waiting" else None)
    if state == "finished":
        again = await script.repeat()
        expect(f"a retry's answer, in {again}", _kind(again, script), row["gets"])
        if row["gets"] != "not_stored":
            expect("a retry's value", again.get("value"), done.get("value"))
    elif state == "freed":
        call, lane = await eventually(lambda: enter(fixture, script.key))
        lane.end("return", "new")
        expect("a retry's result", await ends(call, "ok"), "new")


def _kind(done: Json, script: Script) -> str:
    if done["result"] != "error":
        return "result" if done["result"] == "ok" else str(done["result"])
    if "throw" in script.first and script.first["throw"] in done["value"]:
        return "error"
    return ERRORS.get((done.get("headers") or {}).get("semel-error", ""), "failure")


def _state(status: Json) -> str:
    record = status.get("record")
    if not record:
        return "freed"
    if record["state"] in ("completed", "expired"):
        return "finished" if record["state"] == "completed" else "cancelled"
    if record.get("held"):
        return f"held {record['held']}"
    if status.get("activity") == "waiting":
        return "waiting"
    return "due" if record.get("next") == "retry" else str(record["state"])


async def _stop(fixture: Fixture, key: str) -> None:
    """Keeps a later worker from the call."""
    if (record := await fixture.record(key)).get("durable"):
        await fixture.api("stop", record=record["record"], reason="its test is over")
