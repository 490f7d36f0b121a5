"""Durable functions under Django and across a fork. test_durable.py runs this in a subprocess."""

import asyncio
import os
import signal
import sys
import threading
from unittest import TestCase

import django
import pytest
import semel
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connections, models, transaction
from django.db.backends.utils import CursorWrapper
from django.http import JsonResponse
from django.test import Client
from django.urls import path
from semel.receipts import Django, Receipts, SQLite

from .node import until

database = {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{sys.argv[1]}/site"}
middleware = ["semel.drf.IdempotencyMiddleware"]
settings.configure(DATABASES={"default": database}, ROOT_URLCONF=__name__, MIDDLEWARE=middleware, ALLOWED_HOSTS=["*"])
settings.REST_FRAMEWORK = {"UNAUTHENTICATED_USER": None, "DEFAULT_AUTHENTICATION_CLASSES": []}
django.setup()


class Order(models.Model):
    class Meta:
        app_label = "shop"


client, execute, used = semel.Client(), CursorWrapper.execute, []
receipts, other = Receipts(client, Django()), Receipts(client, SQLite(f"{sys.argv[1]}/other"))
receipts.create_table()
other.create_table()
with connections["default"].schema_editor() as editor:
    editor.create_model(Order)


@client.durable("order")
def order(steps, how):
    if how == "declined":
        raise semel.Declined("sold out")
    if how == "entity":
        steps.transaction("order", receipts, lambda _: [Order.objects.create()])
    steps.transaction("order", other if how == "beside" else receipts, lambda _: Order.objects.create().pk)
    if threading.current_thread() is threading.main_thread():
        os.kill(os.getpid(), signal.SIGKILL)
    used.append(connections["default"])
    return steps.retry("count", Order.objects.count), os.getpid()


def view(request):
    return JsonResponse(order("declined", key=request.GET.get("key"), principal="ann"))


def check_refusals():
    with pytest.raises(semel.ConfigurationError, match="outside atomic"), transaction.atomic():
        order("", key="k", principal="ann")
    for how, advice in ((Order(), "ORM entity"), ("entity", "ORM entity"), ("beside", "writes outside")):
        with pytest.raises(semel.ConfigurationError, match=advice):
            order(how, key="k", principal="ann")
    assert Order.objects.count() == 0
    assert CursorWrapper.execute is execute


def check_answers():
    from rest_framework.decorators import api_view

    urlpatterns.extend([path("plain", view), path("rest", api_view(["POST"])(view))])
    for url in ("/plain", "/rest"):
        assert Client().post(url).status_code == 400
        assert Client().post(f"{url}?key=d").json()["data"] == "sold out"
        assert b"<p>declined: sold out" in Client().post(f"{url}?key=d", headers={"Accept": "text/html"}).content


def check_a_wait_is_not_logged_as_an_error():
    def waits():
        raise semel.Later(600)

    wait = client.durable("wait")(lambda steps: steps.retry("paid", waits))
    urlpatterns.append(path("wait", lambda request: wait(key="k", principal="ann")))
    with TestCase().assertNoLogs("django.request", "WARNING"):
        assert Client().post("/wait").json()["state"] == "waiting"


def check_async_worker():
    async def main():
        async with semel.AsyncClient(client) as runner:

            @runner.durable("count")
            async def count(steps):
                await steps.once("first", lambda: None)
                await Order.objects.acount()
                seen.append(await sync_to_async(lambda: connections["default"])())
                assert len(seen) > 1

            with pytest.raises(semel.Pending):
                await count(key="k", principal="ann")
            while not await runner.finish_due():
                await asyncio.sleep(0.1)

    seen = []
    asyncio.run(asyncio.wait_for(main(), 60))
    assert seen[0].connection is not None and seen[1].connection is None


def check_a_forked_worker_finishes_a_killed_call():
    client.records.set_policy({"lease_ms_default": 1000})
    connections.close_all()
    client.start_worker()
    if child := os.fork():
        client._worker.stop()
        if not (killed := os.fork()):
            order("", key="k", principal="ann")
        assert os.waitpid(killed, 0)[1] == signal.SIGKILL
        assert os.waitpid(child, 0)[1] == 0
        return
    until("the child's worker has closed its connection", lambda: used and used[-1].connection is None)
    assert order("", key="k", principal="ann") == [1, os.getpid()]
    os._exit(0)


urlpatterns = []
check_refusals()
check_answers()
check_a_wait_is_not_logged_as_an_error()
check_async_worker()
check_a_forked_worker_finishes_a_killed_call()
