"""Every entry point of the Python SDK: `shop.py asgi|wsgi|calls PORT`. See ../README.md."""

import asyncio
import dataclasses
import datetime
import decimal
import json
import os
import sys
import uuid
from urllib.parse import unquote
from wsgiref.simple_server import make_server

import semel
from semel import asgi, receipts, wsgi
from semel.consumer import consume
from semel.imports import import_rows

WINDOW_S = 20 * 366 * 86400
client = semel.Client()
urlpatterns = []


def effect(*_):
    order = uuid.uuid4().hex[:8]
    print("order", order, flush=True)
    return order


async def async_effect(*_):
    return effect()


def modes(name, create, user_header):
    def principal(request):
        user = unquote(user_header(request) or "")
        return int(user) if user.isdecimal() else user or None

    return {name: create(), f"{name}-user": create(principal=principal), f"{name}-shared": create(principal="shared")}


def django_apps(get_application):
    from django.conf import settings
    from django.http import HttpResponse
    from django.urls import re_path

    middleware = ["semel.django.IdempotencyMiddleware"]
    settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], MIDDLEWARE=middleware)
    urlpatterns.append(re_path("", lambda _: HttpResponse(effect())))

    def create(**options):
        settings.SEMEL = options
        return get_application()

    return modes("django", create, lambda request: request.headers.get("x-user"))


def serve_asgi(port):
    import fastapi
    import uvicorn
    from django.core.asgi import get_asgi_application

    def create(**options):
        app = fastapi.FastAPI()
        app.add_middleware(asgi.IdempotencyMiddleware, **options)
        app.add_api_route("/{path:path}", lambda: effect(), methods=["POST", "PATCH"])
        return app

    def header(scope, name):
        return dict(scope["headers"]).get(name, b"").decode()

    apps = modes("fastapi", create, lambda scope: header(scope, b"x-user")) | django_apps(get_asgi_application)

    async def dispatch(scope, receive, send):
        await apps[header(scope, b"idempotency-key").strip('"').split(".")[0]](scope, receive, send)

    uvicorn.run(dispatch, port=port, lifespan="off", access_log=False)


def serve_wsgi(port):
    import flask
    from django.core.wsgi import get_wsgi_application
    from werkzeug.serving import run_simple

    def create(**options):
        app = flask.Flask("shop")
        app.before_request(effect)
        app.wsgi_app = wsgi.IdempotencyMiddleware(app.wsgi_app, **options)
        return app

    apps = modes("flask", create, lambda environ: environ.get("HTTP_X_USER")) | django_apps(get_wsgi_application)

    def dispatch(environ, start):
        return apps[environ["HTTP_IDEMPOTENCY_KEY"].strip('"').split(".")[0]](environ, start)

    run_simple("127.0.0.1", port, dispatch)


@dataclasses.dataclass
class Invoice:
    amount: decimal.Decimal = decimal.Decimal("19.90")
    due: datetime.datetime = datetime.datetime(2030, 1, 2, tzinfo=datetime.timezone.utc)
    id: uuid.UUID = uuid.UUID(int=7)
    scan: bytes = b"\x00\xff"
    tags: frozenset = frozenset([2, 1])


def powertools(operation, key, principal, request):
    from aws_lambda_powertools.utilities.idempotency import IdempotencyConfig, idempotent_function
    from semel.powertools import SemelPersistenceLayer

    @idempotent_function(
        data_keyword_argument="event",
        persistence_store=SemelPersistenceLayer(client, principal=principal),
        config=IdempotencyConfig("key", "request", expires_after_seconds=WINDOW_S),
        key_prefix=operation,
    )
    def handler(event):
        return effect()

    return handler(event={"key": key, "request": request})


def call(entry, operation, key, principal, request):
    options = {"principal": principal, "request": request}
    import_options = {"principal": principal, "key": lambda _: key}

    @client.idempotent(operation, key=lambda *_, **__: key, principal=principal)
    def decorated(order, invoice, currency="EUR"):
        return effect(), invoice

    async def run_async():
        async with semel.AsyncClient() as async_client:
            return (await async_client.run(operation, key, async_effect, **options)).value

    def table():
        url = os.environ.get("DATABASE_URL")
        created = receipts.Receipts(client, receipts.Psycopg(url) if url else receipts.SQLite("receipts.db"))
        created.create_table()
        return created

    return {
        "run": lambda: client.run(operation, key, effect, **options).value,
        "async": lambda: asyncio.run(run_async()),
        "decorator": lambda: decorated(request, invoice=Invoice()),
        "consumer": lambda: consume(client, operation, key, effect, **options).action.name,
        "import": lambda: import_rows(client, operation, [request], effect, **import_options).failed,
        "powertools": lambda: powertools(operation, key, principal, request),
        "receipts": lambda: table().run(operation, key, effect, **options).value,
        "batches": lambda: table().import_batches(operation, [request], effect, **import_options).failed,
    }[entry]()


def serve_calls(port):
    def app(environ, start):
        value = call(**json.loads(environ["wsgi.input"].read(int(environ["CONTENT_LENGTH"]))))
        start("200 OK", [])
        return [repr(value).encode()]

    make_server("127.0.0.1", port, app).serve_forever()


if __name__ == "__main__":
    {"asgi": serve_asgi, "wsgi": serve_wsgi, "calls": serve_calls}[sys.argv[1]](int(sys.argv[2]))
