"""What each entry point does when a node refuses `needs_level`. conformance/clients has the refusal itself."""

from unittest import mock

import flask
import pytest
import semel
from semel import wsgi
from semel._transport import blocking
from semel.consumer import consume

from .effects import Effects
from .node import until
from .support import CALLERS, must_not_run
from .test_call_rules import finish
from .test_durable import ANN, fails

ADVICE = "this node is older than the SDK; upgrade the nodes before the SDKs"


@pytest.fixture
def later_sdk():
    """While this patch is on, the SDK needs a level that the node lacks."""
    patch = mock.patch.object(blocking, "NEEDS_LEVEL", 1000)
    yield patch
    patch.stop()


def test_middleware_answers_503_and_a_consumer_retries(later_sdk, client, caplog):
    later_sdk.start()
    app = flask.Flask(__name__)
    app.post("/orders")(must_not_run)
    app.wsgi_app = wsgi.IdempotencyMiddleware(app.wsgi_app, client, **CALLERS)
    response = app.test_client().post("/orders", headers={"idempotency-key": "k"})
    assert (response.status_code, response.json["code"], response.json["effect"]) == (503, "store_unavailable", "none")
    assert ADVICE in caplog.text
    decision = consume(client, "pay", "k", must_not_run, request=1)
    assert (decision.action, decision.error.detail) == ("retry", ADVICE)
    [answer] = client.records.batch([{"claim": {"record": semel.record_id("pay", "k"), "request": 1}}])
    assert answer["refused"]["detail"] == ADVICE


def test_a_call_is_neither_run_nor_started(later_sdk, form):
    later_sdk.start()
    checkout = form.durable("checkout")(must_not_run)
    for call in (checkout, checkout.start):
        error = fails(semel.Refused, call)
        assert (error.detail, error.effect, semel.http_answer(error).status) == (ADVICE, "none", 503)
    assert form.status("checkout", **ANN).state == "not_started"


def test_a_call_whose_later_step_is_refused_stays_open_and_a_worker_says_why(later_sdk, client, caplog):
    effects = Effects()

    @client.durable("checkout")
    def checkout(steps):
        steps.once("order", lambda: [later_sdk.start(), effects("order")()])
        return steps.once("charge", effects("charge"))

    pending = fails(semel.Pending, checkout)
    assert (ADVICE in str(pending), pending.held, effects) == (True, None, ["order"])
    client.wake("checkout", ANN["key"], principal=ANN["principal"])
    caplog.clear()
    client.start_worker()
    until("the worker logs the cause", lambda: ADVICE in caplog.text)
    later_sdk.stop()
    finish(client, "checkout")
    assert (checkout(**ANN), effects) == ("charge", ["order", "charge"])
