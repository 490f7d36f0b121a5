"""The test application for conformance/http: FastAPI under uvicorn, Flask, Django and DRF under gunicorn."""

from __future__ import annotations

import base64
import hashlib
import importlib
import json
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "src"))

from semel import asgi, wsgi
from semel._http.gateway import asgi_headers, joined, to_asgi_lines, wsgi_headers

METHODS = ["GET", "POST", "PUT", "PATCH", "DELETE", "QUERY"]
PORTS = {name: int(port) for name, port in (one.split("=") for one in os.environ["CONFORMANCE_PORTS"].split(","))}
URLS: dict[int, Any] = {}
ASGI = [name for name in PORTS if name.startswith("fastapi")]


def profiles(headers_of: Callable[[Any], Mapping[str, str]]) -> Iterator[tuple[str, dict[str, Any]]]:
    def reader(header: str) -> Callable[[Any], object]:
        def read(native: Any) -> object:
            value = headers_of(native).get(header.lower(), "").encode("latin-1")
            return 42 if value == b"42" else value

        return read

    def translate(name: str, value: Any) -> tuple[str, Any]:
        if name in ("principal", "tenant") and isinstance(value, dict) and "header" in value:
            return name, reader(value["header"])
        if name == "key":
            return "required", value == "required"
        if name == "wait_ms_max":
            return "wait_s_max", value / 1000
        return {"fingerprint_without": "ignore", "duplicate_window": "duplicate_window_s"}.get(name, name), value

    for profile, options in json.loads(Path(os.environ["CONFORMANCE_PROFILES"]).read_text()).items():
        yield profile, dict(translate(*option) for option in options.items())


def act(script_text: str, body: bytes, context: Mapping[str, Any]) -> tuple[Any, int, list[tuple[str, str]]]:
    """Has the effect, and returns the response's body (bytes or an iterator), status and headers."""
    script, claim = json.loads(script_text), context.get("semel.claim")
    owner = f"{claim.downstream_key} {claim.attempt}" if claim else "- -"
    os.write(1, f"effect {script['id']} {hashlib.sha256(body).hexdigest()} {owner}\n".encode())
    while os.path.exists(script.get("hold", "")):
        time.sleep(0.02)
    if script.get("throw"):
        raise RuntimeError("scripted failure")
    content = base64.b64decode(script["body"])
    halves = iter([content[: len(content) // 2], content[len(content) // 2 :]])
    return halves if script.get("stream") else content, script["status"], list(map(tuple, script["headers"]))


def serve_fastapi(entry: str) -> None:
    import uvicorn
    from fastapi import FastAPI, Request, Response
    from fastapi.concurrency import run_in_threadpool
    from fastapi.responses import StreamingResponse
    from semel.fastapi import idempotent, install

    async def view(request: Any) -> Response:
        script = request.headers["x-script"]
        body, status, headers = await run_in_threadpool(act, script, await request.body(), request.scope)
        response = Response(body, status) if isinstance(body, bytes) else StreamingResponse(body, status)
        response.raw_headers += to_asgi_lines(headers)
        return response

    def by_profile(app: Any) -> Any:
        each = {name: asgi.IdempotencyMiddleware(app, **options) for name, options in profiles(asgi_headers)}
        return lambda scope, *channel: each[asgi_headers(scope).get("x-profile", "default")](scope, *channel)

    def with_route(options: Mapping[str, Any]) -> FastAPI:
        app = FastAPI(redirect_slashes=False, openapi_url=None)
        install(app)
        view.__annotations__ = {"request": Request}
        app.add_api_route("/{path:path}", idempotent(**options)(view), methods=METHODS)
        return app

    def routes_by_profile(app: Any) -> Any:
        each = {name: with_route(options) for name, options in profiles(asgi_headers)}
        return lambda scope, *channel: each[asgi_headers(scope).get("x-profile", "default")](scope, *channel)

    app = FastAPI(redirect_slashes=False, openapi_url=None)
    app.add_route("/{path:path}", view, METHODS)
    app.add_middleware(by_profile if entry == "fastapi" else routes_by_profile)
    uvicorn.run(app, port=PORTS[entry], log_level="error", lifespan="on", timeout_keep_alive=600)


def flask_app() -> Any:
    from flask import Flask, Response, request
    from werkzeug.routing import PathConverter

    class AnyPath(PathConverter):
        regex, part_isolating = "(?s:.*)", False

    class Untyped(Response):
        default_mimetype = None

    app = Flask(__name__, static_folder=None)
    app.url_map.merge_slashes, app.url_map.converters["path"] = False, AnyPath

    @app.route("/<path:path>", methods=METHODS)
    def view(path: str) -> Response:
        return Untyped(*act(request.headers["x-script"], request.get_data(), request.environ))

    each = {name: wsgi.IdempotencyMiddleware(app, **options) for name, options in profiles(wsgi_headers)}
    return lambda environ, start_response: each[environ["HTTP_X_PROFILE"]](environ, start_response)


def urls_by_port(get_response: Callable[[Any], Any]) -> Callable[[Any], Any]:
    def call(request: Any) -> Any:
        request.urlconf = URLS[int(request.META["SERVER_PORT"])]
        return get_response(request)

    return call


def django_app(entry: str) -> Any:
    from django.conf import settings
    from django.core.wsgi import get_wsgi_application
    from django.http import HttpResponse, StreamingHttpResponse
    from django.urls import re_path

    def view(request: Any) -> Any:
        sent = request.body or request.META["wsgi.input"].read()  # Django itself does not read a chunked body.
        body, status, headers = act(request.headers["x-script"], sent, request.META)
        kind = HttpResponse if isinstance(body, bytes) else StreamingHttpResponse
        response = kind(body, status=status, headers=joined(headers))
        if "content-type" not in joined(headers):
            del response["content-type"]
        return response

    if not settings.configured:
        rest: dict[str, Any] = {"UNAUTHENTICATED_USER": None, "DEFAULT_AUTHENTICATION_CLASSES": []}
        settings.configure(ROOT_URLCONF=__name__, DATA_UPLOAD_MAX_MEMORY_SIZE=None, REST_FRAMEWORK=rest)
    settings.MIDDLEWARE = [f"{__name__}.urls_by_port", f"semel.{entry}.IdempotencyMiddleware"]
    from rest_framework.decorators import api_view

    routed = view
    if entry == "drf":
        routed = rest_view = api_view(METHODS)(view)
        rest_view.cls.default_response_headers = property(lambda _: {})  # The script names every header.
    URLS[PORTS[entry]] = (re_path("", routed),)
    each = {}
    for name, options in profiles(lambda request: request.headers):
        settings.SEMEL = options
        each[name] = get_wsgi_application()
    return lambda environ, start_response: each[environ["HTTP_X_PROFILE"]](environ, start_response)


def start_asgi(entries: list[str]) -> None:
    for entry in entries:
        for module in ("uvicorn", "semel.fastapi"):  # Circular imports can deadlock between threads.
            importlib.import_module(module)
        threading.Thread(target=serve_fastapi, args=[entry], daemon=True).start()


def load() -> Any:
    """Runs in gunicorn's one worker, which serves each WSGI application on its port, and uvicorn in a thread."""
    apps = {PORTS[name]: flask_app() if name == "flask" else django_app(name) for name in PORTS if name not in ASGI}
    start_asgi(ASGI)
    return lambda environ, start_response: apps[int(environ["SERVER_PORT"])](environ, start_response)


if __name__ == "__main__":
    if binds := [f"--bind=127.0.0.1:{port}" for name, port in PORTS.items() if name not in ASGI]:
        flags = "--threads=48 --keep-alive=600 --timeout=0 --graceful-timeout=1 --no-control-socket --chdir=conformance"
        flags += " --limit-request-line=0 --limit-request-field_size=1000000"
        os.execv(sys.executable, [sys.executable, "-m", "gunicorn", *binds, *flags.split(), "http_app:load()"])
    start_asgi(ASGI[1:])
    serve_fastapi(ASGI[0])
