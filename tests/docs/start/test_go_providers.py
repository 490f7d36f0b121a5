"""The Go page's shop with providers that answer as real ones may, and through a shutdown."""

import queue
import socket
import threading
from http.server import ThreadingHTTPServer

import psycopg
import pytest
from aiosmtpd.controller import Controller
from checkout import Reader, installation
from kit import WAIT_S, request, start_dev, start_postgres, until
from test_python_providers import Provider

pytestmark = pytest.mark.slow


class MailServer:
    """Takes each mail, and answers only when it may."""

    def __init__(self):
        self.mails, self.may_answer = queue.Queue(), threading.Event()

    async def handle_DATA(self, *_):
        self.mails.put("a mail")
        self.may_answer.wait(WAIT_S)
        return "250 OK"


def test_statuses_refused_connections_time_outs_and_a_shutdown(box):
    reader, node, database, port, mail = Reader(box), start_dev(box), start_postgres(box), box.port(), MailServer()
    for block in installation("go"):
        block.text = block.text.replace("python3 -m venv .venv && .venv/bin/pip install aiosmtpd\n", "")
        reader.follow(block)
    reader.run("go build")
    provider = box.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Provider))
    threading.Thread(target=provider.serve_forever, daemon=True).start()
    box.callback(provider.shutdown)
    env = {"SEMEL_ENDPOINT": node.url, "DATABASE_URL": database, "PORT": str(port)}
    env["PROVIDER_URL"] = f"http://127.0.0.1:{provider.server_port}"

    def start_shop():
        process = box.spawn("app", f"{reader.run('pwd')[0]}/shop", env=env)
        until(lambda: socket.create_connection(("127.0.0.1", port)), "the shop").close()
        return process

    def order(key, card):
        cart = {"item": "tea", "card": card}
        return request(f"127.0.0.1:{port}/checkout", cart, "a", headers={"Idempotency-Key": key}).status

    def mail_steps():
        return {(one["state"], one.get("next")) for one in node.api("list", {"operation": "mail"})["records"]}

    shop = start_shop()
    assert [order(card, card) for card in ("requires_action", "processing", "succeeded")] == [422, 503, 200]
    with psycopg.connect(database) as db:
        assert db.execute("SELECT id FROM orders WHERE cancelled").fetchall() == [(1,)]

    # The mail's connection was refused, so the worker sends it now, and a shutdown waits for its answer.
    server = Controller(mail, hostname="127.0.0.1", port=int(reader.ports["8025"]), ready_timeout=WAIT_S)
    server.start()
    box.callback(server.stop)
    box.callback(mail.may_answer.set)
    mail.mails.get(timeout=WAIT_S)
    shop.terminate()
    until(lambda: "stopping" in (box.dir / "app.log").read_text(), "the shutdown")
    mail.may_answer.set()
    assert (shop.wait(WAIT_S), mail_steps(), mail.mails.qsize()) == (0, {("completed", None)}, 0)

    mail.may_answer.clear()
    start_shop()
    assert order("slow mail", "succeeded") == 200
    assert (mail_steps(), mail.mails.qsize()) == ({("completed", None), ("indeterminate", "resolve")}, 1)
