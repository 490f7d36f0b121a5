"""The Java page's shop with providers that answer as real ones may, and through a shutdown."""

import json
import queue
import shutil
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from aiosmtpd.controller import Controller
from checkout import Reader, installation
from kit import ROOT, WAIT_S, request, start_dev, until

pytestmark = pytest.mark.slow


class Provider(BaseHTTPRequestHandler):
    """Gives each charge the status that its card names."""

    def do_POST(self):
        card = self.rfile.read(int(self.headers["Content-Length"])).decode().split()[-1]
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps({"id": "ch_1", "status": card}).encode())


class MailServer:
    """Takes each mail, and answers only when it may."""

    def __init__(self):
        self.mails, self.may_answer = queue.Queue(), threading.Event()

    async def handle_DATA(self, _server, _session, envelope):
        self.mails.put(envelope.content.decode())
        self.may_answer.wait(WAIT_S)
        return "250 OK"


def start_shop(box, node):
    """Builds the page's program. Returns its process, its address, and the port of its mail server."""
    reader = Reader(box)
    # The page's own test may be building the SDK in the repository.
    sdk = shutil.copytree(ROOT / "clients/java", box.dir / "sdk", ignore=shutil.ignore_patterns("target"))
    for block in installation("java"):
        block.text = block.text.replace("$REPO/clients/java", str(sdk))
        reader.follow(block)
    reader.run("mvn -q package dependency:copy-dependencies")
    provider = box.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Provider))
    threading.Thread(target=provider.serve_forever, daemon=True).start()
    box.callback(provider.shutdown)
    env = {"SEMEL_ENDPOINT": node.url, "PROVIDER_URL": f"http://127.0.0.1:{provider.server_port}"}
    java = [
        "java",
        "-XX:TieredStopAtLevel=1",
        "-Dh2.bindAddress=127.0.0.1",
        "-cp",
        "target/classes:target/dependency/*",
    ]
    port = box.port()
    shop = box.spawn("app", *java, "shop.Shop", f"--server.port={port}", env=env, cwd=reader.run("pwd")[0])
    until(lambda: "Started Shop" in (box.dir / "app.log").read_text(), "the shop")
    return shop, f"127.0.0.1:{port}", int(reader.ports["8025"])


def test_statuses_refused_connections_time_outs_and_a_shutdown(box):
    node = start_dev(box)
    shop, address, mail_port = start_shop(box, node)

    def order(card, key):
        cart = {"item": "tea", "card": card}
        return request(f"{address}/checkout", cart, "a", headers={"Idempotency-Key": key}).status

    def mail_steps():
        return sorted(one["state"] for one in node.api("list", {"operation": "mail"})["records"])

    assert [order(status, status) for status in ("requires_action", "processing", "succeeded")] == [422, 503, 200]
    assert request(f"{address}/orders/count?cancelled=true").text == "1"

    # The third order's mail has found no server, so a worker sends it.
    mailer = MailServer()
    mailer.may_answer.set()
    server = Controller(mailer, hostname="127.0.0.1", port=mail_port, ready_timeout=WAIT_S)
    server.start()
    box.callback(server.stop)
    box.callback(mailer.may_answer.set)
    assert "Subject: Order 3" in mailer.mails.get(timeout=WAIT_S)
    until(lambda: mail_steps() == ["completed"], "the late mail")

    mailer.may_answer.clear()
    assert order("succeeded", "times-out") == 200
    mailer.may_answer.set()
    assert "Subject: Order 4" in mailer.mails.get(timeout=WAIT_S)
    assert mail_steps() == ["completed", "indeterminate"]

    mailer.may_answer.clear()
    last = threading.Thread(target=order, args=("succeeded", "shutdown"))
    last.start()
    assert "Subject: Order 5" in mailer.mails.get(timeout=WAIT_S)
    shop.terminate()
    until(lambda: "graceful shutdown" in (box.dir / "app.log").read_text(), "the shutdown")
    mailer.may_answer.set()
    last.join()
    shop.wait(WAIT_S)
    assert (mail_steps(), mailer.mails.qsize()) == (["completed", "completed", "indeterminate"], 0)
