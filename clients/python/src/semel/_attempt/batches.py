"""Sends several commands in one request."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

from .._transport.bridge import resolved, sleep
from .._transport.retry import Backoff
from ..errors import SemelError
from ..records import Answer, Commands


async def send_batch(
    records: Commands[Any], commands: list[Answer], limit_s: float, sleep: Callable[[float], Any] = sleep
) -> list[Answer]:
    """Commands that fail with a retryable error are sent again, unchanged, for up to `limit_s`."""
    give_up, backoff = time.monotonic() + limit_s, Backoff()

    async def call(items: list[Answer]) -> list[Answer]:
        answer = await resolved(records.call("/v1/batch", {"items": items}, owner=True, give_up=give_up))
        return list(answer["items"])

    answers = await call(commands)
    while again := [at for at, answer in enumerate(answers) if answer.get("refused", {}).get("retryable")]:
        pause = backoff.pause_s(answers[again[0]]["refused"].get("retry_after_ms"))
        if time.monotonic() + pause >= give_up:
            break
        await resolved(sleep(pause))
        try:
            for at, answer in zip(again, await call([commands[at] for at in again]), strict=False):
                answers[at] = answer
        except SemelError:
            break  # The commands that succeeded still need their report.
    return answers
