"""The Rust page's shop with providers that answer as real ones may, and through a shutdown."""

import queue
import socket
import threading
from http.server import ThreadingHTTPServer
from pathlib import Path

import psycopg
import pytest
import test_python_providers as python
from checkout import Reader, installation
from kit import WAIT_S, Sandbox, start_dev, start_postgres, until

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def built(tmp_path_factory):
    """The program, and the port of its mail server."""
    with Sandbox(tmp_path_factory.mktemp("page")) as box:
        reader = Reader(box)
        for block in installation("rust"):
            reader.follow(block)
        reader.run("cargo build")
        yield Path(reader.run("pwd")[0], "target/debug/shop"), int(reader.ports["8025"])


class Shop(python.Shop):
    def __init__(self, box, program, mail_port):
        self.box, self.node, self.mail_port, self.port = box, start_dev(box), mail_port, box.port()
        self.mails, self.may_answer, self.database = queue.Queue(), threading.Event(), start_postgres(box)
        provider = box.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), python.Provider))
        threading.Thread(target=provider.serve_forever, daemon=True).start()
        box.callback(provider.shutdown)
        env = {"SEMEL_ENDPOINT": self.node.url, "PROVIDER_URL": f"http://127.0.0.1:{provider.server_port}"}
        self.process = box.spawn("shop", program, env={**env, "DATABASE_URL": self.database, "PORT": str(self.port)})
        until(self.is_listening, "the shop")

    def is_listening(self):
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0


@pytest.fixture
def shop(box, built):
    return Shop(box, *built)


def test_only_a_charge_that_has_succeeded_counts_as_paid(shop):
    assert [shop.order(status).status for status in ("requires_action", "processing", "succeeded")] == [422, 503, 200]
    with psycopg.connect(shop.database) as db:
        assert db.execute("SELECT id FROM orders WHERE cancelled").fetchall() == [(1,)]


def test_a_mail_whose_connection_is_refused_is_sent_later_and_a_shutdown_waits_for_it(shop):
    assert shop.order("succeeded").status == 200
    shop.start_mail_server()
    shop.mails.get(timeout=WAIT_S)
    shop.process.terminate()
    until(lambda: not shop.is_listening(), "the shutdown")
    shop.may_answer.set()
    assert shop.process.wait(WAIT_S) == 0
    assert (shop.mail_steps(), shop.mails.qsize()) == ([("completed", None)], 0)


def test_a_mail_that_times_out_is_held(shop):
    shop.start_mail_server()
    assert shop.order("succeeded").status == 200
    assert (shop.mail_steps(), shop.mails.qsize()) == ([("indeterminate", "resolve")], 1)
