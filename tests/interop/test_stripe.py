"""Stripe's SDK, with its own keys and retries, in front of gunicorn."""

import io

import pytest
import requests
import stripe
from kit import WAIT_S
from upstream import is_replay, reply

STRIPE_ERRORS = 'errors = "stripe"'
FAILURE = {"error": {"type": "api_error", "message": "the handler failed"}}


@pytest.fixture
def sdk(proxy, gunicorn, responses):
    def connect(settings="", api_key="sk_test_a", timeout=WAIT_S, retries=2):
        return stripe.StripeClient(
            api_key,
            base_addresses=dict.fromkeys(["api", "connect", "files", "meter_events"], proxy(gunicorn.url, settings)),
            max_network_retries=retries,
            http_client=stripe.RequestsClient(timeout=timeout, session=session),
        ).v1

    stripe.enable_telemetry = False
    with requests.Session() as session:
        session.hooks["response"].append(responses.record)
        yield connect


def test_a_retry_after_a_client_timeout_gets_the_first_result(sdk, gunicorn, responses):
    gunicorn.script(reply(hold=0))
    assert sdk(timeout=1, retries=12).customers.create({"name": "A"}).id == "first"
    assert responses.statuses[0] == 409
    assert len(gunicorn.calls) == 1


def test_parameters_in_another_order_replay(sdk, gunicorn, responses, key):
    for params in (
        {"name": "Café A", "metadata": {"a": "1", "b": "2"}, "preferred_locales": ["de", "fr"]},
        {"preferred_locales": ["de", "fr"], "metadata": {"b": "2", "a": "1"}, "name": "Café A"},
    ):
        assert sdk().customers.create(params, {"idempotency_key": key}).id == "first"
    assert responses[0].request.body != responses[1].request.body
    assert [call["body"] for call in gunicorn.calls] == [responses[0].request.body]


def test_a_list_in_another_order_raises_the_sdks_idempotency_error(sdk, responses, key):
    create = sdk(STRIPE_ERRORS).customers.create
    create({"preferred_locales": ["de", "fr"]}, {"idempotency_key": key})
    with pytest.raises(stripe.IdempotencyError):
        create({"preferred_locales": ["fr", "de"]}, {"idempotency_key": key})
    assert responses.statuses == [200, 400]


def test_an_upload_with_a_new_boundary_and_field_order_replays(sdk, gunicorn, responses, key):
    sdk().files.create({"purpose": "dispute_evidence", "file": io.BytesIO(b"scan")}, {"idempotency_key": key})
    sdk().files.create({"file": io.BytesIO(b"scan"), "purpose": "dispute_evidence"}, {"idempotency_key": key})
    assert is_replay(responses[1])
    assert len(gunicorn.calls) == 1


@pytest.mark.parametrize(
    "other", [{"api_key": "sk_test_b"}, {"stripe_account": "acct_b"}, {"stripe_context": "b"}], ids=str
)
def test_another_account_does_not_get_the_response(sdk, gunicorn, key, other):
    sdk().customers.create({"name": "A"}, {"idempotency_key": key})
    with pytest.raises(stripe.StripeError) as raised:
        sdk().customers.create({"name": "A"}, {"idempotency_key": key, **other})
    assert raised.value.http_status == 422
    assert len(gunicorn.calls) == 1


@pytest.mark.parametrize(("failure", "statuses"), [(reply(500, FAILURE), [500, 409]), (reply(drop=0), [502])])
def test_an_unknown_outcome_ends_the_retries_with_a_readable_error(sdk, gunicorn, responses, failure, statuses):
    gunicorn.script(failure)
    with pytest.raises(stripe.APIError) as raised:
        sdk(STRIPE_ERRORS).customers.create({"name": "A"})
    assert raised.value.error.code == "outcome_indeterminate"
    assert responses.statuses == statuses
    assert len(gunicorn.calls) == 1


@pytest.mark.parametrize(
    ("status", "settings"), [(409, "release = [401, 409]"), (503, 'on_failure = "resend"\nresend_for = "24h"')]
)
def test_an_upstream_that_asks_for_a_retry_gets_one(sdk, gunicorn, responses, status, settings):
    gunicorn.script(reply(status, FAILURE, {"Stripe-Should-Retry": "true"}), reply(body={"id": "second"}))
    assert sdk(settings).customers.create({"name": "A"}).id == "second"
    assert responses.statuses == [status, 200]


def test_a_replayed_refusal_still_tells_the_sdk_not_to_retry(sdk, gunicorn, responses, key):
    gunicorn.script(reply(409, FAILURE, {"Stripe-Should-Retry": "false"}))
    for _ in range(2):
        with pytest.raises(stripe.APIError, match="the handler failed"):
            sdk().customers.create({"name": "A"}, {"idempotency_key": key})
    assert [is_replay(response) for response in responses] == [False, True]


def test_a_route_that_is_safe_to_repeat_recovers_within_the_sdks_retries(sdk, gunicorn):
    gunicorn.script(reply(500, FAILURE), reply(body={"id": "second"}))
    assert sdk('on_failure = "retry"').customers.create({"name": "A"}).id == "second"
    first, second = (call["headers"]["semel-downstream-key"] for call in gunicorn.calls)
    assert first == second


def test_a_resolver_answers_the_sdks_retry_after_a_lost_response(sdk, gunicorn, node):
    outcome = {"status": 200, "content_type": "application/json", "body_text": '{"id": "resolved"}'}
    node.script(*[reply(body={"verdict": "completed", "evidence": "in the ledger", "outcome": outcome})] * 3)
    gunicorn.script(reply(drop=0))
    route = f'[[proxy.route]]\nmatch = "POST /v1/refunds"\nresolver_url = "{node.url}/resolve"'
    assert sdk(route).refunds.create({"charge": "ch_1"}).id == "resolved"
    assert len(gunicorn.calls) == 1
