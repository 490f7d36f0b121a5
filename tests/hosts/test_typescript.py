"""The TypeScript checkout under node:cluster and PM2, and the start page's shop with providers like real ones."""

import json
import os
import queue
import re
import shutil
import socket
import subprocess
import threading
from contextlib import suppress
from pathlib import Path
from signal import SIGINT, SIGKILL, SIGTERM

import pytest
from aiosmtpd.controller import Controller
from hosted_shop import kill_group
from kit import ROOT, WAIT_S, need_tools, request, start_mock, until
from kit.manual import marked
from test_servers import interrupt_mails

pytestmark = pytest.mark.slow

HERE, SDK = Path(__file__).with_name("node"), ROOT / "clients/typescript"
PM2 = "node node_modules/pm2/bin/pm2-runtime start pm2.json"
HOSTS = {"cluster": "node cluster.mjs", "pm2-fork": PM2, "pm2-cluster": PM2}
#: These keep PM2 from contacting its makers.
OFFLINE = {"PM2_DISABLE_VERSION_CHECK": "true", "PM2_DISCRETE_MODE": "true", "PM2_NO_INTERACTION": "true"}


@pytest.fixture(scope="module")
def packages(tmp_path_factory):
    """Set SEMEL_TEST_NODE_MODULES to reuse an installation of node/package-lock.json."""
    need_tools("node", "npm")
    if installed := os.environ.get("SEMEL_TEST_NODE_MODULES"):
        return Path(installed)
    directory = shutil.copytree(HERE, tmp_path_factory.mktemp("node") / "packages")
    subprocess.run(["npm", "ci", "--ignore-scripts", "--prefer-offline", "--loglevel=error"], cwd=directory, check=True)
    return directory / "node_modules"


def build(shop, packages, program):
    """Bundles the SDK's source, because other tests rebuild its `dist` meanwhile."""
    shop.box.env["PORT"] = str(shop.port)
    (shop.box.dir / "node_modules").symlink_to(packages)
    shop.box.file("shop.mts", program)
    flags = "--bundle --platform=node --format=esm --packages=external --outfile=shop.mjs --log-level=error".split()
    subprocess.run(
        [packages / ".bin/esbuild", "shop.mts", f"--alias:semel={SDK}/src", *flags], cwd=shop.box.dir, check=True
    )


def start(shop, command):
    process = shop.start(command)
    process.until(lambda: socket.create_connection(("127.0.0.1", shop.port)), "the host to listen").close()
    return process


@pytest.mark.parametrize("host", HOSTS)
def test_every_checkout_finishes_once_through_a_kill_and_shutdowns(shop, packages, host):
    [handler] = re.findall(r"\n(for \(const signal.*?)```", (SDK / "README.md").read_text(), re.S)
    build(shop, packages, (HERE / "shop.mts").read_text() + handler)
    shutil.copy(HERE / "cluster.mjs", shop.box.dir)
    mode = {"exec_mode": "cluster", "instances": 2} if host == "pm2-cluster" else {}
    shop.box.file("pm2.json", json.dumps({"script": "shop.mjs", "kill_timeout": 35_000, **mode}))
    shop.box.env |= {**OFFLINE, "PM2_HOME": str(shop.box.dir / "pm2")}

    process = start(shop, HOSTS[host])
    shop.order("stuck")
    kill_group(process)
    for pid in shop.provider.pids if host == "pm2-fork" else ():  # PM2 puts a fork into a process group of its own.
        with suppress(ProcessLookupError):
            os.kill(pid, SIGKILL)
    process = start(shop, HOSTS[host])
    shop.box.callback(stop, process)
    for number in range(6):
        customer = f"{'flaky' if number % 2 else 'plain'}{number}"
        assert shop.order(customer).result() in (customer, "pending")
    shop.check()

    for number in (SIGTERM, SIGINT):
        interrupt_mails(shop, process, number, [f"flaky-{number.name}", f"caller-{number.name}"])
        process = start(shop, HOSTS[host])
        shop.box.callback(stop, process)
        assert not shop.check() & shop.first_pids, "a primary has run a call"


def stop(process):
    process.terminate()
    process.wait(WAIT_S)


class Page:
    """The start page's shop. Its provider gives each charge the status in `status`."""

    def __init__(self, shop, packages):
        self.shop, self.mail_port, self.status = shop, shop.box.port(), "succeeded"
        self.mails, self.may_answer = queue.Queue(), threading.Event()
        provider, _ = start_mock(shop.box, lambda _: (200, json.dumps({"id": "ch_1", "status": self.status})))
        shop.box.env["PROVIDER_URL"] = f"http://{provider}"
        [program] = (block.text for block in marked("checkout", SDK / "README.md") if block.file)
        build(shop, packages, program.replace("8025", str(self.mail_port)))
        self.process = start(shop, "node shop.mjs")

    def start_mail_server(self):
        server = Controller(self, hostname="127.0.0.1", port=self.mail_port, ready_timeout=WAIT_S)
        server.start()
        self.shop.box.callback(server.stop)
        self.shop.box.callback(self.may_answer.set)

    async def handle_DATA(self, *_):
        self.mails.put("a mail")
        self.may_answer.wait(WAIT_S)
        return "250 OK"

    def order(self, status="succeeded"):
        self.status, cart = status, {"item": "tea", "card": "visa"}
        return request(f"127.0.0.1:{self.shop.port}/checkout", cart, "a", headers={"Idempotency-Key": status}).status

    def mail_steps(self):
        return [(one["state"], one.get("next")) for one in self.shop.api("list", operation="mail")["records"]]

    def is_listening(self):
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.shop.port)) == 0


@pytest.fixture
def page(shop, packages):
    return Page(shop, packages)


def test_the_page_takes_only_a_charge_that_has_succeeded_as_paid(page, shop):
    assert [page.order(status) for status in ("requires_action", "processing", "succeeded")] == [422, 503, 200]
    assert shop.db.execute("SELECT id FROM orders WHERE cancelled").fetchall() == [(1,)]


def test_the_page_survives_the_loss_of_its_connections(page, shop):
    others = "datname = current_database() AND pid <> pg_backend_pid()"
    assert shop.db.execute(f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE {others}").fetchall()
    until(lambda: "terminating connection" in (shop.box.dir / "host.log").read_text(), "the shop to notice")
    assert page.order() == 200


def test_the_page_sends_a_mail_later_if_its_connection_is_refused_and_a_shutdown_waits_for_it(page):
    assert page.order() == 200
    page.start_mail_server()
    page.mails.get(timeout=WAIT_S)
    page.process.terminate()
    until(lambda: not page.is_listening(), "the shutdown")
    page.may_answer.set()
    page.process.wait(WAIT_S)
    assert (page.mail_steps(), page.mails.qsize()) == ([("completed", None)], 0)


def test_the_page_holds_a_mail_that_times_out(page):
    page.start_mail_server()
    assert page.order() == 200
    assert (page.mail_steps(), page.mails.qsize()) == ([("indeterminate", "resolve")], 1)
