"""The Python SDK's adapters, renaming and ORM receipts: `adapters.py PORT`. See ../README.md."""

import json
import os
import sys
import uuid
from types import SimpleNamespace
from urllib.parse import unquote, urlsplit

import django
import fastapi
import pymysql
import semel
import sqlalchemy
import uvicorn
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.urls import re_path
from semel import fastapi as for_fastapi
from semel import receipts
from starlette.authentication import SimpleUser

MYSQL = urlsplit(os.environ["MYSQL_URL"])
METHODS = ["POST", "PATCH"]
client = semel.Client()


def effect(*_):
    order = uuid.uuid4().hex[:8]
    print("order", order, flush=True)
    return order


def user_id(header):
    user = unquote(header or "")
    return int(user) if user.isdecimal() else user or None


def entry_of(key):
    return key.strip('"').split(".")[0]


class HeaderAuthentication:
    def authenticate(self, request):
        user = user_id(request.headers.get("x-user"))
        return (SimpleNamespace(pk=user, is_authenticated=True), None) if user else None


pymysql.install_as_MySQLdb()
settings.configure(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["*"],
    MIDDLEWARE=["semel.drf.IdempotencyMiddleware"],
    SEMEL={"principal": lambda request: request.user},  # The default refuses guests.
    REST_FRAMEWORK={"UNAUTHENTICATED_USER": None, "DEFAULT_AUTHENTICATION_CLASSES": ["__main__.HeaderAuthentication"]},
    DATABASES={
        "default": {
            "ENGINE": "django.db.backends.mysql",
            "HOST": MYSQL.hostname,
            "PORT": MYSQL.port,
            "USER": MYSQL.username,
            "NAME": MYSQL.path[1:],
        }
    },
)
django.setup()


def with_sqlalchemy(url, driver):
    return receipts.SQLAlchemy(sqlalchemy.create_engine(f"{driver}:{url.partition(':')[2]}"))


tables = {
    "mysql-receipts": receipts.Receipts(client, with_sqlalchemy(MYSQL.geturl(), "mysql+pymysql")),
    "postgres-receipts": receipts.Receipts(client, with_sqlalchemy(os.environ["DATABASE_URL"], "postgresql+psycopg")),
    "django-receipts": receipts.Receipts(client, receipts.Django()),
}


def rest_view():
    """These imports need the settings."""
    from rest_framework.decorators import api_view
    from rest_framework.response import Response
    from semel import drf

    @api_view(METHODS)
    def order(request):
        return Response(effect())

    @drf.idempotent(on_failure="receipt")
    @api_view(METHODS)
    def order_with_receipt(request):
        return Response(tables["django-receipts"].commit(request, effect).value)

    return [re_path("^receipt", order_with_receipt), re_path("", order)]


def current_user(x_user: str = fastapi.Header("")):
    return user_id(x_user)


def fastapi_app(**options):
    app = fastapi.FastAPI()
    for_fastapi.install(app, client)

    @app.post("/receipt")
    @for_fastapi.idempotent(on_failure="receipt", **options)
    def order_with_receipt(request: fastapi.Request):
        return tables["postgres-receipts"].commit(request, effect).value

    @app.api_route("/{path:path}", methods=METHODS)
    @for_fastapi.idempotent(**options)
    def order():
        return effect()

    return app


@client.durable("order.moved", formerly=["order.submit", "POST /Carts/"])
def moved(steps, request) -> str:
    return steps.once("order", effect)


def call(entry, operation, key, principal, request):
    options = {"principal": principal, "request": request}
    if entry == "moved":
        return moved(request, key=key, principal=principal or "anonymous")
    if entry == "renamed":
        return client.run("order.place", key, effect, formerly=[operation], **options).value
    return (client if entry == "run" else tables[entry]).run(operation, key, effect, **options).value


urlpatterns = rest_view()
calls = fastapi.FastAPI()
apps = {
    "fastapi": fastapi_app(principal=fastapi.Depends(current_user)),
    "starlette": fastapi_app(),
    "drf": get_asgi_application(),
}


@calls.post("/call")
def serve_call(body: dict):
    return json.dumps(call(**body))


async def dispatch(scope, receive, send):
    headers = {name.decode(): value.decode() for name, value in scope["headers"]}
    name = entry_of(headers.get("idempotency-key", "")).split("-")[0]
    if name == "starlette":
        scope["user"] = SimpleUser(unquote(headers["x-user"]))
    await apps.get(name, calls)(scope, receive, send)


if __name__ == "__main__":
    for table in tables.values():
        table.create_table()
    uvicorn.run(dispatch, port=int(sys.argv[1]), lifespan="off", access_log=False)
