"""The Python page's shop with providers that answer as real ones may, and through a shutdown."""

import json
import queue
import socket
import sqlite3
import threading
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from aiosmtpd.controller import Controller
from checkout import sections
from kit import ROOT, WAIT_S, request, start_dev, until

pytestmark = pytest.mark.slow


class Provider(BaseHTTPRequestHandler):
    """Gives each charge the status that its card names."""

    def do_POST(self):
        card = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["card"]
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps({"id": "ch_1", "status": card}).encode())


class Shop:
    def __init__(self, box):
        self.box, self.node, self.mail_port, self.port = box, start_dev(box), box.port(), box.port()
        self.mails, self.may_answer = queue.Queue(), threading.Event()
        provider = box.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Provider))
        threading.Thread(target=provider.serve_forever, daemon=True).start()
        box.callback(provider.shutdown)
        [program] = [block.text for block in sections("python", "checkout") if block.file]
        box.file("shop.py", program.replace("8025", str(self.mail_port)))
        env = {"SEMEL_ENDPOINT": self.node.url, "PROVIDER_URL": f"http://127.0.0.1:{provider.server_port}"}
        env["PYTHONPATH"] = ROOT / "clients/python/src"
        self.process = box.spawn("shop", "python3", "-m", "uvicorn", "shop:app", "--port", self.port, env=env)
        until(lambda: socket.create_connection(("127.0.0.1", self.port)), "the shop").close()

    def start_mail_server(self):
        server = Controller(self, hostname="127.0.0.1", port=self.mail_port, ready_timeout=WAIT_S)
        server.start()
        self.box.callback(server.stop)
        self.box.callback(self.may_answer.set)

    async def handle_DATA(self, *_):
        self.mails.put("a mail")
        self.may_answer.wait(WAIT_S)
        return "250 OK"

    def order(self, card):
        cart, headers = {"item": "tea", "card": card}, {"Idempotency-Key": card}
        return request(f"127.0.0.1:{self.port}/checkout", cart, "a", headers=headers)

    def mail_steps(self):
        return [(one["state"], one.get("next")) for one in self.node.api("list", {"operation": "mail"})["records"]]


@pytest.fixture
def shop(box):
    return Shop(box)


def test_only_a_charge_that_has_succeeded_counts_as_paid(shop, box):
    assert [shop.order(status).status for status in ("requires_action", "processing", "succeeded")] == [422, 503, 200]
    with closing(sqlite3.connect(box.dir / "shop.db")) as db:
        assert db.execute("SELECT id FROM orders WHERE cancelled").fetchall() == [(1,)]


def test_a_mail_whose_connection_is_refused_is_sent_later_and_a_shutdown_waits_for_it(shop):
    assert shop.order("succeeded").status == 200
    shop.start_mail_server()
    shop.mails.get(timeout=WAIT_S)
    shop.process.terminate()
    until(lambda: "Waiting for application shutdown" in (shop.box.dir / "shop.log").read_text(), "the shutdown")
    shop.may_answer.set()
    shop.process.wait(WAIT_S)
    assert (shop.mail_steps(), shop.mails.qsize()) == ([("completed", None)], 0)


def test_a_mail_that_times_out_is_held(shop):
    shop.start_mail_server()
    assert shop.order("succeeded").status == 200
    assert (shop.mail_steps(), shop.mails.qsize()) == ([("indeterminate", "resolve")], 1)
