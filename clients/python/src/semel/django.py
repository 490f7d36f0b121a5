"""Idempotency-Key middleware for Django: add `"semel.django.IdempotencyMiddleware"` to `MIDDLEWARE`."""

from __future__ import annotations

import asyncio
import contextlib
import io
import time
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any

from asgiref.sync import async_to_sync, iscoroutinefunction, markcoroutinefunction, sync_to_async
from django.conf import settings
from django.core.exceptions import RequestDataTooBig
from django.http import HttpResponse
from django.utils.module_loading import import_string

from ._bridge import resolved, run_blocking
from ._gateway import Response, content_length, joined, stream_body, wsgi_headers
from ._middleware.encoding import narrowed
from ._middleware.engine import Engine
from ._middleware.options import Options
from ._middleware.problems import Problem
from ._middleware.recorder import DRAIN_S_MAX, Recorder, Relay
from ._middleware.request import Request
from ._owner import describe

__all__ = ["IdempotencyMiddleware"]


class IdempotencyMiddleware:
    """Runs each request that has a key at most once, and replays its response. Works under WSGI and ASGI.

    The setting `SEMEL` is a dictionary of `client` and the options in docs/middleware.md. `principal` is a function of
    the request, or its dotted path. Views find the claim in `request.META["semel.claim"]`.
    """

    sync_capable = True
    async_capable = True

    def __init__(self, get_response: Callable[[Any], Any]) -> None:
        self._get_response = get_response
        self._is_async = iscoroutinefunction(get_response)
        if self._is_async:
            markcoroutinefunction(self)
        options = {name.lower(): value for name, value in getattr(settings, "SEMEL", {}).items()}
        principal = options.pop("principal", None)
        if isinstance(principal, str) and "." in principal:
            principal = import_string(principal)
        if callable(principal) and iscoroutinefunction(principal) != self._is_async:
            principal = sync_to_async(principal) if self._is_async else async_to_sync(principal)
        self._engine = Engine(options.pop("client", None), Options(principal, **options), is_async=self._is_async)

    def __call__(self, request: Any) -> Any:
        return self._handle(request) if self._is_async else run_blocking(self._handle(request))

    async def _handle(self, native: Any) -> Any:
        root, query = native.META.get("SCRIPT_NAME", ""), native.META.get("QUERY_STRING", "").encode()
        request = Request(native.method, native.path, root, query, wsgi_headers(native.META), native)
        try:
            key = self._engine.key(request)
            if key is None:
                return await resolved(self._get_response(native))
            work = self._protect(request, key)
            return await (_outlive_disconnect(asyncio.ensure_future(work)) if self._is_async else work)
        except Problem as problem:
            return _to_django(problem.response)

    async def _protect(self, request: Request, key: str) -> Any:
        native = request.native
        async with self._engine.buffered(request, _body(request)) as body:
            native._body, native._stream = body, io.BytesIO(body)
            recorder = await self._engine.admit(request, key, body)
            if isinstance(recorder, Response):
                return _to_django(recorder)
            native.META["semel.claim"] = recorder.claim
            native.META["HTTP_ACCEPT_ENCODING"] = narrowed(request.headers.get("accept-encoding", ""))
            try:
                response = await resolved(self._get_response(native))
                await self._record(recorder, response)
            except BaseException as error:
                await recorder.raised(error)
                raise
            return response

    async def _record(self, recorder: Recorder, response: Any) -> None:
        recorder.start(response.status_code, joined(response.items()))
        if not response.streaming:
            recorder.feed(response.content)
            await recorder.finish()
            return
        # After a disconnect Django closes the view's generator, which would look like the end of the body.
        resources = contextlib.ExitStack()
        while response._resource_closers:
            resources.callback(response._resource_closers.pop())
        if self._is_async:
            chunks = response.streaming_content if response.is_async else _in_thread(response.streaming_content)
            relay = _AsyncRelay(recorder, chunks)
            self._engine.client._spawn(relay.pump(resources))
            response.streaming_content = relay.output()
        else:
            response.streaming_content = Relay(recorder, iter(response), resources)


async def _outlive_disconnect(task: asyncio.Future[Any]) -> Any:
    """Django cancels a request whose client has gone. The view gets time to finish, so that a retry is replayed."""
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        with contextlib.suppress(Exception):
            await asyncio.wait_for(task, DRAIN_S_MAX)
        raise


class _AsyncRelay:
    """Passes a streaming response through the recorder in a separate task, which a disconnect does not cancel."""

    #: Chunks that may wait for a slow client.
    QUEUED_MAX = 64

    def __init__(self, recorder: Recorder, chunks: AsyncIterator[bytes]) -> None:
        self._recorder, self._chunks = recorder, chunks
        self._queue: asyncio.Queue[bytes | None] = asyncio.Queue(self.QUEUED_MAX)
        self._error: BaseException | None = None
        self._give_up: float | None = None

    async def pump(self, resources: contextlib.ExitStack) -> None:
        try:
            async for chunk in self._chunks:
                if ready := self._recorder.feed(chunk):
                    await self._put(ready)
            await self._put(await self._recorder.finish())
            await self._put(None)
        except (Exception, asyncio.CancelledError) as error:
            self._error = error
            await self._recorder.fail(describe(error), ended=False)
            self._discard()
            self._queue.put_nowait(None)
        finally:
            await sync_to_async(resources.close)()

    async def output(self) -> AsyncIterator[bytes]:
        try:
            while (chunk := await self._queue.get()) is not None:
                yield chunk
            if self._error is not None:
                raise self._error
        finally:
            self._give_up = time.monotonic() + DRAIN_S_MAX
            self._discard()

    async def _put(self, chunk: bytes | None) -> None:
        if self._give_up is None:
            await asyncio.wait_for(self._queue.put(chunk), DRAIN_S_MAX)
        elif time.monotonic() > self._give_up:
            raise TimeoutError("the client has gone, and the response did not end")

    def _discard(self) -> None:
        while not self._queue.empty():
            self._queue.get_nowait()


async def _in_thread(chunks: Iterator[bytes]) -> AsyncIterator[bytes]:
    while (chunk := await sync_to_async(lambda: next(chunks, None))()) is not None:
        yield chunk


async def _body(request: Request) -> AsyncIterator[bytes]:
    native, length = request.native, content_length(request.headers)
    if native.content_type == "multipart/form-data" and not native._read_started:
        # `request.body` would apply DATA_UPLOAD_MAX_MEMORY_SIZE, from which uploaded files are exempt.
        async for chunk in stream_body(native, length):
            yield chunk
        return
    try:
        body = native.body
    except RequestDataTooBig:
        raise Problem("body_too_large", "the request body is larger than DATA_UPLOAD_MAX_MEMORY_SIZE") from None
    if len(body) < (length or 0):
        raise EOFError
    yield body


def _to_django(response: Response) -> Any:
    converted = HttpResponse(response.body, status=response.status)
    del converted["content-type"]
    for name, value in response.headers:
        converted[name] = value
    return converted
