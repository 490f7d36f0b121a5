"""Adds retry instructions to the 500 that Starlette sends for an unhandled exception.

`ServerErrorMiddleware` is outside all other middleware, so its `handler` is wrapped. Answering in its place would hide
the exception from the application's own handler and middleware. If it is not found, only the headers are missing.
"""

from __future__ import annotations

import copy
import inspect
from collections.abc import Callable
from typing import Any

from .._introspection import patches
from .._transport.bridge import resolved
from .contract.message import Headers

Instructions = Callable[[int, Headers], list[tuple[str, str]]]


def instruct_error_page(scope: Any, instructions: Instructions) -> None:
    scope["semel.instructions"] = instructions
    patches.starlette_error_page(scope.get("app"), _Handler)


class _Handler:
    def __init__(self, handler: Callable[..., Any]) -> None:
        self._handler = handler

    async def __call__(self, request: Any, error: Exception) -> Any:
        from starlette.concurrency import run_in_threadpool

        if inspect.iscoroutinefunction(self._handler):
            response = await self._handler(request, error)
        else:
            response = await resolved(await run_in_threadpool(self._handler, request, error))
        if (instructions := request.scope.get("semel.instructions")) and hasattr(response, "raw_headers"):
            lines = instructions(response.status_code, Headers(response.headers.items()))
            response = copy.copy(response)  # A handler may return one object for all requests.
            response.raw_headers = [*response.raw_headers, *((name.encode(), value.encode()) for name, value in lines)]
        return response
