"""Idempotency-Key middleware for WSGI. In Flask: `app.wsgi_app = IdempotencyMiddleware(app.wsgi_app)`."""

from __future__ import annotations

import io
from collections.abc import Callable, Iterable
from typing import Any

from ._contract.problems import Problem
from ._middleware import legacy
from ._middleware.engine import Engine
from ._middleware.exceptions import observed
from ._middleware.gateway import Headers, Response, wsgi_body, wsgi_headers
from ._middleware.incoming import FromEnviron
from ._middleware.options import Options
from ._middleware.recorder import Recorder
from ._middleware.relay import Relay
from ._transport.bridge import run_blocking
from .client import Client

__all__ = ["IdempotencyMiddleware"]


class IdempotencyMiddleware:
    """Runs each request that has a key at most once, and replays its response.

    `client` defaults to one configured by the environment. A `principal` function gets the environ. The application
    finds the claim in `environ["semel.claim"]`. docs/middleware.md lists the options.
    """

    def __init__(self, app: Callable[..., Iterable[bytes]], client: Client | None = None, **options: Any) -> None:
        self.app = app
        self._engine = Engine(client, Options(options), is_async=False)

    def __call__(self, environ: dict[str, Any], start_response: Callable[..., Any]) -> Iterable[bytes]:
        root, path = (
            environ.get(name, "").encode("latin-1").decode(errors="surrogateescape")
            for name in ("SCRIPT_NAME", "PATH_INFO")
        )
        query = environ.get("QUERY_STRING", "").encode("latin-1")
        decoded = legacy.Request(environ["REQUEST_METHOD"].upper(), root + path, root, query, wsgi_headers(environ))
        incoming = FromEnviron(environ, environ, decoded)
        engine = self._engine.at(incoming)
        try:
            if not engine.applies(incoming):
                return self.app(environ, start_response)
            return run_blocking(self._protect(engine, incoming, start_response))
        except Problem as problem:
            return engine.refuse(incoming.sent, problem).to_wsgi(start_response)

    async def _protect(
        self, engine: Engine, incoming: FromEnviron, start_response: Callable[..., Any]
    ) -> Iterable[bytes]:
        environ = incoming.native
        async with engine.buffered(incoming, wsgi_body(environ)) as body:
            environ.update({"wsgi.input": io.BytesIO(body), "CONTENT_LENGTH": str(len(body))})
            admitted = await engine.admit(incoming, body)
            environ["wsgi.input"] = io.BytesIO(body)  # A `principal` function may have read the first.
            if admitted is None:
                return self.app(environ, start_response)
            if isinstance(admitted, Response):
                return admitted.to_wsgi(start_response)
            try:
                with observed(admitted.caught), admitted.commits.watching():
                    return self._run(environ, admitted, start_response)
            except BaseException as error:
                await admitted.raised(error)
                raise

    def _run(self, environ: dict[str, Any], recorder: Recorder, start_response: Callable[..., Any]) -> Relay:
        head: list[Any] = []
        writers: list[Callable[[bytes], object]] = []

        def send_head() -> Callable[[bytes], object]:
            if not writers:
                writers.append(start_response(*head))
            return writers[0]

        def write(chunk: bytes) -> None:
            if ready := recorder.feed(chunk):
                send_head()(ready)

        def hold_head(status: str, headers: Headers, exc_info: Any = None) -> Callable[[bytes], None]:
            if exc_info and recorder.has_body:
                raise exc_info[1]
            if exc_info and exc_info[1]:
                recorder.caught(exc_info[1])
            head[:] = status, recorder.start(int(status[:3]), headers)
            return write

        chunks = self.app(environ, hold_head)
        relay = Relay(recorder, chunks, chunks)
        send_head()
        return relay
