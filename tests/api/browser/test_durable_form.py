"""A person submits an HTML form to a route with a durable function, and gets a page for each of Semel's answers."""

import sys
from pathlib import Path

import pytest
from console import NASTY, until
from kit import ROOT, start_dev


class Form:
    def __init__(self, box, browser):
        self.browser, self.node, port = browser, start_dev(box), box.port()
        command = (sys.executable, "-m", "uvicorn", "--app-dir", Path(__file__).parent, "--port", port, "form_shop:app")
        self.url = box.serve(port, *command, SEMEL_ENDPOINT=self.node.url, PYTHONPATH=str(ROOT / "clients/python/src"))
        browser.go(self.url)

    def submit(self, card):
        """Returns the heading of the next page."""
        self.browser.script("document.forms[0].card.value = arguments[0]", card)
        self.browser.click("button")
        return until("an answer", lambda: self.browser.text("h2"))

    def reload(self):
        self.browser.do("/refresh")
        return self.browser.text("h2")


@pytest.fixture
def form(box, browser):
    return Form(box, browser)


def test_a_reload_finishes_an_open_call_and_repeats_nothing(box, form):
    assert "not confirmed yet" in form.submit("slow")
    box.file("authorized", "")
    paid = until("the result", lambda: (heading := form.reload()).startswith("Paid") and heading)
    assert form.reload() == paid


def test_a_refusal_stays_text_and_its_advice_works(browser, form):
    assert "was declined" in form.submit(NASTY)
    assert browser.text("p") == f"declined: We can't take the card {NASTY}."
    assert browser.script("return document.images.length") == 0
    browser.do("/back")
    assert "already sent" in form.submit("good"), "without a reload, the form still has its key"
    browser.do("/back")
    browser.do("/refresh")
    assert form.submit("good").startswith("Paid")


def test_a_held_call_invites_no_retry(browser, form):
    form.submit("timeout")
    until("the call is held", lambda: "already sent" in form.reload())
    assert "is held" in browser.text("p")


def test_a_form_without_a_key_is_refused(browser, form):
    browser.script("document.forms[0].key.remove()")
    assert "not accepted" in form.submit("good")
    assert "key_missing" in browser.text("p")


def test_an_outage_keeps_the_key(form):
    form.node.kill()
    assert "not confirmed yet" in form.submit("good")
