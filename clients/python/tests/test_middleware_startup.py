"""A bad option, when FastAPI creates the middleware only after the server has called the application."""

import asyncio
import subprocess
import sys
from unittest import mock

import pytest
import semel
from fastapi import FastAPI
from semel.asgi import IdempotencyMiddleware
from semel.fastapi import idempotent

from .support import PACKAGE


def misconfigured():
    app = FastAPI()
    app.add_middleware(IdempotencyMiddleware, on_failure="resend")
    return app


def test_uvicorn_stops_with_the_message():
    command = [sys.executable, "-m", "uvicorn", "--port", "0", "--factory", f"{__name__}:misconfigured"]
    log = ""
    with subprocess.Popen(command, cwd=PACKAGE, stderr=subprocess.PIPE, text=True) as server:
        for line in server.stderr:
            log += line
            if "running on" in line:
                server.terminate()
    assert "startup failed" in log and "resend_for" in log and server.returncode > 0, log


def test_no_request_runs_without_a_lifespan():
    app = misconfigured()
    scope = {"type": "http", "method": "POST", "path": "/", "query_string": b"", "headers": []}
    for _ in range(2):
        with pytest.raises(semel.ConfigurationError, match="resend_for"):
            asyncio.run(app(scope, mock.AsyncMock(), mock.AsyncMock()))


def test_a_route_that_may_know_no_user_must_say_what_a_401_means():
    for options in [{"credential_headers": ["Authorization"]}, {"principal": "shared"}]:
        with pytest.raises(semel.ConfigurationError, match=r"release=\[401\]"):
            idempotent(**options)
        idempotent(**options, in_flight_statuses=[401])


def test_direct_construction_raises_even_in_an_event_loop():
    async def create():
        IdempotencyMiddleware(FastAPI(), on_failure="resend")

    with pytest.raises(semel.ConfigurationError, match="resend_for"):
        asyncio.run(create())
