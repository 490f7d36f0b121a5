"""Idempotency-Key middleware for WSGI. In Flask: `app.wsgi_app = IdempotencyMiddleware(app.wsgi_app, principal=...)`.

What follows holds for the other middleware and the route adapters too. The options are those of
docs/reference/http-contract.md, and a bad one raises `ConfigurationError` when the middleware is created. They cover
every route that it wraps, so to set `on_failure` for one path, use the policy of its operation.

- A `principal`, `tenant` or `operation` function returns a string, bytes, integer, UUID or None. Except with this
  module it may be async. `principal` can also be "shared" or {"fixed": NAME}. Without one, list `credential_headers`.
- `required` is True, or paths such as "/orders/{id}" and "/payments/*".
- `key_from` is a dictionary such as {"json": "/id"}, or a list of them.
- Durations are seconds or a `timedelta`.

A key is freed only by a status in `release`, or by evidence that the handler didn't run: `NoEffect`, unless an earlier
attempt failed; a guest's 401 or login redirect; or a router's 307 or 308. A handler may act and then pass on a
provider's 401, so without a `principal` function you must list 401: in `release` if only your login sends it, and
otherwise in `in_flight_statuses`. A webhook `preset` needs `release`, with the statuses of its signature check and
router. If a rate limit is checked inside the middleware, and no handler relays a provider's 429, list 429 there too.

To see a `NoEffect` that an error handler answers, the middleware wraps the function with which Starlette, Flask, Django
and REST framework pick that handler. With other frameworks only the status counts. Behind the proxy the same goes for
an error handler outside the middleware, such as Starlette's for `Exception`, so give `NoEffect` a handler of its own.

Limits:

- If the client disconnects, the application has at least 60 s to finish.
- The default client holds a response for up to 10 s while it cannot record it, and then answers 503.
- Only gzip and deflate are decoded, and the application is offered no other coding for its response.
- Bodies that are compressed or above 16 KiB are parsed one at a time. Parsing JSON takes many times its size in memory,
  so set `body_bytes_max` to what your API needs.
- `REMOTE_USER` is a credential. A client certificate counts only if the server passes it in a header.
- WSGI and Django join repeated header lines, and some WSGI servers give only the decoded path. A retry of such a
  request through another entry point can get a 422.
- If a proxy in front holds the record, the claim's methods send nothing, not even a checkpoint.
"""

from __future__ import annotations

import io
from collections.abc import Callable, Iterable
from typing import Any

from ._http.adapters import call_wsgi, register_with_flask
from ._http.contract.problems import Problem
from ._http.engine import Engine
from ._http.gateway import Headers, Response, wsgi_body, wsgi_headers
from ._http.incoming import FromEnviron
from ._http.options import Options
from ._http.recorder import Recorder
from ._http.relay import Relay
from ._introspection.error_handlers import observed
from ._stored import former_requests
from ._transport.bridge import run_blocking
from .aio import _for_middleware
from .client import Client

__all__ = ["IdempotencyMiddleware"]


class IdempotencyMiddleware:
    """Runs each request that has a key at most once, and replays its response.

    `client` defaults to one configured by the environment. A `principal` function gets the environ. The application
    finds the claim in `environ["semel.claim"]`. This module describes the options and limits.
    """

    def __init__(self, app: Callable[..., Iterable[bytes]], client: Client | None = None, **options: Any) -> None:
        self.app = app
        self._engine = Engine(_for_middleware(client), Options(options), is_async=False)
        register_with_flask(app)

    def __call__(self, environ: dict[str, Any], start_response: Callable[..., Any]) -> Iterable[bytes]:
        root, path = (
            environ.get(name, "").encode("latin-1").decode(errors="surrogateescape")
            for name in ("SCRIPT_NAME", "PATH_INFO")
        )
        query = environ.get("QUERY_STRING", "").encode("latin-1")
        decoded = former_requests.Request(
            environ["REQUEST_METHOD"].upper(), root + path, root, query, wsgi_headers(environ)
        )
        incoming = FromEnviron(environ, environ, decoded)
        engine = self._engine
        try:
            if not engine.applies(incoming):
                return call_wsgi(self.app, environ, start_response)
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
                return call_wsgi(self.app, environ, start_response)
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

        chunks = call_wsgi(self.app, environ, hold_head)
        relay = Relay(recorder, chunks, chunks)
        send_head()
        return relay
