"""Every entry point of the Python SDK: `shop.py asgi|wsgi|calls PORT`. See ../README.md."""

import asyncio
import dataclasses
import datetime
import decimal
import functools
import json
import os
import sys
import uuid
from typing import NamedTuple, Optional
from urllib.parse import unquote
from wsgiref.simple_server import make_server

import attrs
import pydantic
import semel
from semel import asgi, receipts, wsgi
from semel.consumer import consume, consume_async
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

    return {
        name: create(credential_headers=["Authorization"], release=[401]),
        f"{name}-user": create(principal=principal),
        f"{name}-shared": create(principal="shared", release=[401]),
    }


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


class Line(NamedTuple):
    item: str
    count: int = 0


@attrs.define
class Address:
    city: str
    floor: Optional[int] = None


class Order(pydantic.BaseModel):
    """It has empty fields, a generated one, and a default that is not empty."""

    request: object
    lines: list[Line] = [Line("tea")]
    note: str = ""
    currency: str = "EUR"
    id: uuid.UUID = pydantic.Field(default_factory=uuid.uuid4)


@functools.cache
def durable(name):
    @client.durable(name)
    def function(steps, request, invoice: Invoice, tags: set[str], currency: str = "EUR") -> str:
        return steps.once("order", effect)

    return function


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
    caller, url = {"key": key, "principal": principal or "anonymous"}, os.environ.get("DATABASE_URL")

    @client.idempotent(operation, key=lambda *_, **__: key, principal=principal)
    def decorated(order, invoice, currency="EUR"):
        return effect(), invoice

    @client.idempotent(operation, key=lambda *_, **__: key, principal=principal)
    async def decorated_async(order, /, *lines, coupon=None, **more):
        return effect()

    @client.idempotent(operation, key=lambda *_, **__: key, principal=principal, ignore=["/kwargs/sent_at"])
    def ignoring(order, sent_at):
        return effect()

    def with_async_client(function):
        async def main():
            async with semel.AsyncClient() as async_client:
                return await function(async_client)

        return asyncio.run(main())

    def run_async(runner):
        return with_async_client(lambda one: runner(one).run(operation, key, async_effect, **options)).value

    def call_async(async_client):
        @async_client.durable(operation)
        async def function(steps, request) -> str:
            return await steps.once("order", async_effect)

        return function(request, **caller)

    def once():
        with client.once(operation, key, **options) as one:
            if one.claim:
                one.claim.complete(semel.Outcome.json(201, effect()))
        return one.outcome.body

    def table():
        created = receipts.Receipts(client, receipts.Psycopg(url) if url else receipts.SQLite("receipts.db"))
        created.create_table()
        return created

    return {
        "run": lambda: client.run(operation, key, effect, **options).value,
        "async": lambda: run_async(lambda one: one),
        "once": once,
        "typed": lambda: (
            (
                client.run(
                    operation, key, effect, principal=principal, request=[Order(request=request), Address("Bern")]
                )
            ).value
        ),
        "decorator": lambda: decorated(request, invoice=Invoice()),
        "async-decorator": lambda: asyncio.run(decorated_async(Order(request=request), Line("tea"), gift=True)),
        "ignoring": lambda: ignoring(request, sent_at=datetime.datetime.now().isoformat()),
        "durable": lambda: durable(operation)(request, Invoice(tags=frozenset()), {"tea", "cup", "é"}, **caller),
        "async-durable": lambda: with_async_client(call_async),
        "binary": lambda: consume(client, operation, key.encode() + b"\xff", effect, **options).action.name,
        "async-consumer": lambda: (
            with_async_client(lambda one: consume_async(one, operation, key, async_effect, **options)).action.name
        ),
        "consumer": lambda: consume(client, operation, key, effect, **options).action.name,
        "import": lambda: import_rows(client, operation, [request], effect, **import_options).failed,
        "powertools": lambda: powertools(operation, key, principal, request),
        "receipts": lambda: table().run(operation, key, effect, **options).value,
        "async-receipts": lambda: run_async(lambda one: receipts.AsyncReceipts(one, receipts.AsyncPsycopg(url))),
        "consumer-receipts": lambda: consume(table(), operation, key, effect, **options).action.name,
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
