"""The same service in FastAPI, Flask and Django. Every execution answers with a new id."""

import asyncio
import json
import time
import uuid
from pathlib import Path

from semel import NoEffect

OPTIONS = {"required": ["/required/{id}"], "body_bytes_max": 4 << 20, "lease_s": 3}


class AppError(Exception):
    """Each application's error handler answers it, and Declined, with `status_of`."""


class Declined(NoEffect):
    pass


def status_of(error):
    return {"expired": 401, "unpaid": 402}.get(getattr(error, "evidence", str(error)), 429)


def fail_if_asked(query, denied):
    if "error" in query:
        errors = {
            "denied": denied,
            "no_effect": Declined("declined"),
            "unpaid": Declined("unpaid"),
            "unhandled": NoEffect("not sent"),
            "no_evidence": NoEffect(" "),
        }
        raise errors.get(query["error"], AppError(query["error"]))


def events(gate):
    yield b"data: first\n\n"
    while not Path(gate).exists():
        time.sleep(0.02)
    for _ in range(3):
        time.sleep(0.05)
        yield b"data: more\n\n"


def broken():
    yield b"half"
    raise RuntimeError


def respond(path, query, size, context):
    """The status, headers and body (bytes or an iterator) that the path and query ask for."""
    claim = context.get("semel.claim")
    headers = {"content-type": "application/json", "set-cookie": "s=1", "location": "/orders/1"}
    body = json.dumps({"id": uuid.uuid4().hex, "size": size, "fence": claim and claim.fence}).encode()
    if path == "slow":
        time.sleep(1)
    elif path == "raise" or "raise" in query:
        raise TimeoutError
    elif path == "broken":
        body = broken()
    elif path == "large":
        body = iter([b"x" * 500_000] * 3)
    elif path == "events":
        headers["content-type"], body = "text/event-stream", events(query["gate"])
    if "relay" in query:
        headers["semel-error"] = "store_unavailable"
    if "again" in query:
        headers["x-should-retry"] = "true"
    statuses = query.get("status", "201").split(",")  # One for each attempt.
    status = int(statuses[min(claim.attempt if claim else 1, len(statuses)) - 1])
    return status, headers, b"" if status == 204 else body


def fastapi_app():
    from fastapi import FastAPI, HTTPException, Request, Response
    from fastapi.responses import StreamingResponse
    from semel.asgi import IdempotencyMiddleware
    from semel.resolver import Resolver, Verdict

    handlers = dict.fromkeys([AppError, Declined], lambda _, error: Response(status_code=status_of(error)))
    app = FastAPI(exception_handlers=handlers)
    app.add_middleware(
        IdempotencyMiddleware, principal=lambda scope: dict(scope["headers"]).get(b"x-caller"), **OPTIONS
    )
    resolver = Resolver(lambda question: Verdict.completed(question.labels["path"], "found"), secret="test secret")
    app.add_route("/resolver", resolver, methods=["POST"])

    @app.post("/{path:path}")
    async def view(path: str, request: Request):
        fail_if_asked(request.query_params, HTTPException(429))
        size = len(await request.body())
        status, headers, body = await asyncio.to_thread(respond, path, request.query_params, size, request.scope)
        return (Response if isinstance(body, bytes) else StreamingResponse)(body, status, headers)

    return app


def fastapi_route_app():
    from fastapi import Depends, FastAPI
    from semel.fastapi import idempotent, install

    def resource():
        yield

    def caller(request):
        return request.headers.get("x-caller")

    outer = fastapi_app()
    app = FastAPI(exception_handlers=outer.exception_handlers, dependencies=[Depends(resource)])
    install(app)
    app.post("/{path:path}")(idempotent(principal=caller, **OPTIONS)(outer.routes[-1].endpoint))
    return app


def flask_app():
    from flask import Flask, request
    from semel.wsgi import IdempotencyMiddleware
    from werkzeug.exceptions import TooManyRequests

    app = Flask(__name__)
    for kind in (AppError, Declined):
        app.register_error_handler(kind, lambda error: ("", status_of(error)))
    app.wsgi_app = IdempotencyMiddleware(
        app.wsgi_app, principal=lambda environ: environ.get("HTTP_X_CALLER"), **OPTIONS
    )

    @app.post("/<path:path>")
    def view(path):
        fail_if_asked(request.args, TooManyRequests())
        status, headers, body = respond(path, request.args, len(request.get_data()), request.environ)
        return body, status, headers

    return app


urlpatterns = []


def django_caller(request):
    return request.headers.get("x-caller")


def answer_error(error, *_):
    from django.http import HttpResponse

    return HttpResponse(status=status_of(error))


def django_errors(get_response):
    from django.core.exceptions import PermissionDenied
    from django.utils.deprecation import MiddlewareMixin

    class Errors(MiddlewareMixin):
        def process_exception(self, request, error):
            return answer_error(error) if isinstance(error, (AppError, Declined, PermissionDenied)) else None

    return Errors(get_response)


django_errors.async_capable = True


def drf_view():
    from rest_framework.decorators import api_view
    from rest_framework.exceptions import PermissionDenied

    return api_view(["POST"])(lambda request: fail_if_asked(request.GET, PermissionDenied()))


def configure_django(is_rest=False):
    from django import urls
    from django.conf import settings
    from django.core.exceptions import PermissionDenied
    from django.http import HttpResponse, StreamingHttpResponse

    def view(request, path):
        fail_if_asked(request.GET, PermissionDenied())
        size = request.FILES["file"].size if request.FILES else len(request.body)
        status, headers, body = respond(path, request.GET, size, request.META)
        return (HttpResponse if isinstance(body, bytes) else StreamingHttpResponse)(
            body, status=status, headers=headers
        )

    settings.configure(
        ROOT_URLCONF=__name__,
        ALLOWED_HOSTS=["127.0.0.1"],
        MIDDLEWARE=[
            "django.middleware.common.CommonMiddleware",
            "semel.django.IdempotencyMiddleware",
            "tests.apps.django_errors",
        ],
        REST_FRAMEWORK={
            "EXCEPTION_HANDLER": answer_error,
            "UNAUTHENTICATED_USER": None,
            "DEFAULT_AUTHENTICATION_CLASSES": [],
        },
        SEMEL={"principal": "tests.apps.django_caller", **OPTIONS},
    )
    if is_rest:
        from rest_framework.decorators import api_view

        settings.MIDDLEWARE[1] = "semel.drf.IdempotencyMiddleware"
        settings.REST_FRAMEWORK["EXCEPTION_HANDLER"] = lambda *_: None
        urlpatterns.append(
            urls.path("<path:path>", api_view(["POST"])(lambda request, path: view(request._request, path)))
        )
    urlpatterns.extend([urls.path("drf/orders", drf_view()), urls.path("<path:path>", view)])


def django_wsgi_app():
    from django.core.wsgi import get_wsgi_application

    configure_django()
    return get_wsgi_application()


def django_asgi_app():
    from django.core.asgi import get_asgi_application

    configure_django()
    return get_asgi_application()


def drf_asgi_app():
    from django.core.asgi import get_asgi_application

    configure_django(is_rest=True)
    return get_asgi_application()
