"""The ways in which asyncio programs run steps side by side, for the `together` order of conformance/handlers.md."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

ASYNCIO_WAYS = ["gather", "completed", "race", "group"]


async def run(
    how: str, lane: Callable[[int], Awaitable[int]], numbers: range, limit: int, take: Callable[[int], Awaitable[None]]
) -> None:
    slots = asyncio.Semaphore(limit)
    ended: list[int] = []

    async def limited(number: int) -> int:
        async with slots:
            ended.append(await lane(number))
        return number

    if how in ("completed", "race"):
        tasks = [asyncio.create_task(limited(number)) for number in numbers]
        if how == "completed":
            for task in tasks:
                # The loop ends at the first refusal. A second one that nobody retrieves would hold the call.
                task.add_done_callback(lambda task: task.cancelled() or task.exception())
            for result in asyncio.as_completed(tasks):
                await take(await result)
            return
        done, losers = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in losers:
            task.cancel()
        await take(next(task for task in tasks if task in done).result())
        return
    if how == "gather":
        await asyncio.gather(*map(limited, numbers))
    else:
        try:
            async with asyncio.TaskGroup() as group:
                for number in numbers:
                    group.create_task(limited(number))
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None
    for number in ended:
        await take(number)
