"""The recipes run as processes, against a node, Redis and a mock of the provider."""

import hmac
import json
import re
import socket
import sys
import threading
from pathlib import Path
from urllib.parse import urljoin
from uuid import uuid4

import pytest
import redis
import requests
from kit import ROOT, WAIT_S, Sandbox, request, start_dev, start_mock, start_redis, until

PASSWORD, WEBHOOK_SECRET = "correct-horse", "test"
SET_UP = f"""
from django.core.management import call_command
call_command("migrate", run_syncdb=True)
User.objects.create_user("a", password="{PASSWORD}")
User.objects.create_superuser("manager", password="{PASSWORD}")
"""
SETTINGS = 'from settings import *\nPASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]'


class Shop:
    def __init__(self, box):
        self.box, self.node, self.status, self.answering = box, start_dev(box), 201, threading.Event()
        provider, self.charges = start_mock(box, self.charge)
        box.callback(self.answering.set)
        self.mail_port, self.charge_status = box.port(), "succeeded"
        self.start_mail_server()
        box.file("quick_settings.py", SETTINGS)
        box.env |= {
            "PYTHONPATH": f"{Path(__file__).parent}:{ROOT}/clients/python/src",
            "DJANGO_SETTINGS_MODULE": "quick_settings",
            "SECRET_KEY": "test",
            "WEBHOOK_SECRET": WEBHOOK_SECRET,
            "SEMEL_ENDPOINT": self.node.url,
            "MAIL_SERVER": f"127.0.0.1:{self.mail_port}",
            "PROVIDER_URL": f"http://{provider}",
        }
        box.run("-m", "django", "shell", "-c", SET_UP, binary=sys.executable)
        port = box.port()
        self.url = box.serve(
            port,
            sys.executable,
            "-m",
            "gunicorn",
            "wsgi",
            "--preload",
            "--no-control-socket",
            f"--bind=127.0.0.1:{port}",
            "--timeout=0",
        )

    def run(self, code, **env):
        """Runs code in a process of its own, which has no worker."""
        code = f"from expenses.functions import *\n{code}"
        return self.box.run("-m", "django", "shell", "-v0", "-c", code, binary=sys.executable, **env).stdout

    def charge(self, _):
        self.answering.wait()
        return self.status, json.dumps({"id": "ch_1", "status": self.charge_status})

    def start_mail_server(self):
        command = (sys.executable, "-u", "-m", "aiosmtpd", "-n", "-l", f"127.0.0.1:{self.mail_port}")
        self.mail_server = self.box.spawn("mails", *command)
        self.mail_server.until(lambda: socket.create_connection(("127.0.0.1", self.mail_port))).close()

    def mails(self):
        return re.findall(r"\n\n(.+)", self.mail_server.log.read_text())


class Browser(requests.Session):
    def submit(self, page, **fields):
        return self.post(page.url, hidden_fields(page) | fields, timeout=WAIT_S)

    def open(self, url, user):
        self.submit(self.get(urljoin(url, "/login"), timeout=WAIT_S), username=user, password=PASSWORD)
        return self.get(url, timeout=WAIT_S)

    def order(self, page, **fields):
        return self.submit(page, **{"item": "tea", "card": "visa", "password": PASSWORD, **fields})


def hidden_fields(page):
    return dict(re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', page.text))


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with Sandbox(tmp_path_factory.mktemp("recipes")) as box:
        yield Shop(box)


@pytest.fixture
def shop(running):
    running.status, running.charge_status = 201, "succeeded"
    running.answering.set()
    running.charges.clear()
    running.box.file("mails.log", "")
    return running


@pytest.fixture
def browser():
    with Browser() as browser:
        browser.trust_env = False
        yield browser


@pytest.fixture
def form(shop, browser):
    return browser.submit(browser.get(f"{shop.url}/login", timeout=WAIT_S), username="a", password=PASSWORD)


def test_a_form_that_is_sent_again_redirects_to_the_same_order(shop, browser, form):
    assert browser.order(form, csrfmiddlewaretoken="").status_code == 403
    corrected = browser.order(form, password="wrong")
    assert "The password is wrong" in corrected.text and not shop.charges
    assert hidden_fields(corrected)["csrfmiddlewaretoken"] != hidden_fields(form)["csrfmiddlewaretoken"]
    for page in (corrected, form):
        assert browser.order(page).url == f"{shop.url}/thanks/ch_1"
    assert "sent this form before" in browser.order(form, item="coffee").text
    assert (len(shop.charges), len(shop.mails())) == (1, 1)


def test_a_declined_card_gets_a_new_form(shop, browser, form):
    shop.status = 402
    declined = browser.order(form)
    shop.status = 201
    assert "was declined" in declined.text and "was declined" in browser.order(form).text
    assert browser.order(declined, card="other").url == f"{shop.url}/thanks/ch_1"
    assert (len(shop.charges), len(shop.mails())) == (2, 1)


def test_an_order_is_kept_without_the_password_and_finishes_by_itself(shop, browser, form):
    shop.status = 503
    pending = browser.order(form)
    assert pending.status_code == 503 and "not confirmed yet" in pending.text
    key = hidden_fields(form)["key"]
    record = shop.box.json("get", "checkout", key, "--principal=1", "--with-outcome")
    assert json.loads(record["kept_request"]) == {"user": "1", "item": "tea", "card": "visa"}
    shop.status = 201
    until(shop.mails, "the worker to send the mail")
    until(lambda: browser.order(pending).url == f"{shop.url}/thanks/ch_1", "the replay")
    assert len(shop.mails()) == 1


def test_a_charge_that_needs_the_customer_is_not_paid(shop, browser, form):
    shop.charge_status = "requires_action"
    assert "was declined" in browser.order(form).text and not shop.mails()


def test_a_mail_is_sent_later_if_its_server_refuses_the_connection(shop, browser, form):
    shop.mail_server.close()
    assert browser.order(form).url == f"{shop.url}/thanks/ch_1"
    shop.start_mail_server()
    assert until(shop.mails, "the worker to send the mail") == ["1: thank you for ordering tea"]


def test_a_webhook_runs_once_and_only_with_its_signature(shop):
    def deliver(secret, **fields):
        body = json.dumps({"id": "evt_1", "user": "a", "parcel": "p1", **fields}).encode()
        headers = {"X-Signature": hmac.new(secret.encode(), body, "sha256").hexdigest()}
        return request(f"{shop.url}/hooks/carrier", body, headers=headers).status

    assert deliver("wrong", parcel="p2") == 403
    assert [deliver(WEBHOOK_SECRET, delivery=number) for number in (1, 2)] == [204, 204]
    assert deliver("wrong") == 403
    assert deliver(WEBHOOK_SECRET, parcel="p2") == 422
    assert shop.mails() == ["a: p1 is on its way"]


def test_a_consumer_survives_a_kill_duplicates_and_bad_messages(shop):
    url = start_redis(shop.box)
    broker = shop.box.enter_context(redis.from_url(url, decode_responses=True))

    def start():
        return shop.box.spawn("consumer", sys.executable, "-m", "consumer", env={"REDIS_URL": url})

    def is_drained():
        (group,) = broker.xinfo_groups("orders")
        return group["lag"] == group["pending"] == 0

    message = {"id": str(uuid4()), "user": "b", "item": "tea", "card": "visa"}
    bad = [message | {"item": "coffee"}, message | {"id": ""}, {"id": "incomplete"}]
    for one in [message, message, *bad]:
        broker.xadd("orders", one)
    shop.answering.clear()
    consumer = start()
    consumer.until(lambda: shop.charges, "the charge")
    consumer.close()
    shop.answering.set()
    consumer = start()
    consumer.until(is_drained, "every acknowledgement")
    assert shop.mails() == ["b: thank you for ordering tea"]
    shop.status = 402
    broker.xadd("orders", message | {"id": str(uuid4())})
    consumer.until(is_drained, "the declined order's acknowledgement")
    assert [fields for _, fields in broker.xrange("orders-dead")] == bad
    consumer.terminate()
    assert consumer.wait(WAIT_S) == 0


def test_a_timer_outlives_its_process_and_a_wake_does_not_shorten_it(shop):
    code = """
print(time.time())
try:
    remind("a", 3, key="reminder-1", principal="a")
except semel.Pending:
    client.wake("remind", "reminder-1", principal="a")
"""
    started = float(shop.run(code))
    assert until(shop.mails, "the reminder") == ["a: please send in your receipts"]
    assert shop.mail_server.log.stat().st_mtime >= started + 3


def decision_url(shop):
    return shop.url + until(shop.mails, "the mail to the manager")[0].split()[-1]


@pytest.mark.parametrize(("first", "second"), [("approved", "rejected"), ("rejected", "approved")])
def test_the_first_verdict_stands_and_only_the_employee_sees_its_status(shop, browser, first, second):
    form = browser.open(f"{shop.url}/expenses", "a")
    status, again = (browser.submit(form, cents=900) for _ in range(2))
    assert (again.url, status.headers["Refresh"]) == (status.url, "5")
    url = decision_url(shop)
    assert browser.get(url).status_code == 403
    assert browser.open(status.url, "manager").status_code == 404
    page = browser.get(url)
    assert [browser.submit(page, verdict=one).text for one in (first, second)] == [f"The expense is {first}."] * 2
    browser.open(status.url, "a")
    until(lambda: browser.get(status.url).text == f"Your expense is {first}.", "the verdict")
    assert browser.submit(browser.get(form.url), key=hidden_fields(form)["key"], cents=900).url == status.url
    assert shop.mails()[1:] == ["payroll: pay 1 900 cents"] * (first == "approved")


def test_an_approval_after_the_deadline_pays_nothing(shop, browser):
    key = uuid4()
    call = f"reimburse('1', 900, key='{key}', principal='1')"
    shop.run(f"try: {call}\nexcept (semel.Pending, semel.Declined): pass", APPROVAL_S="1")
    status = browser.open(f"{shop.url}/expenses/{key}", "a")
    until(lambda: browser.get(status.url).text == "Your expense is expired.", "the deadline")
    assert browser.submit(browser.open(decision_url(shop), "manager"), verdict="approved").text.endswith("expired.")
    assert len(shop.mails()) == 1
