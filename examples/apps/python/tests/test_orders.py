import gzip
import json
from unittest import mock

import pytest
import semel
from kit import until
from rest_framework.test import APIClient
from shop import checkout
from shop.models import Order, Product


@pytest.fixture(autouse=True)
def pay(monkeypatch):
    monkeypatch.setattr(checkout, "pay", pay := mock.Mock(return_value="ch_1"))
    return pay


def log_in(name="a"):
    token = APIClient().post("/login", {"username": name, "password": "secret"}).json()["token"]
    return APIClient(headers={"Authorization": f"Token {token}"})


def order(client, note="", **headers):
    body = {"product": "tea", "card": "visa", "note": note}
    return client.post("/orders", body, format="json", headers={"Idempotency-Key": "order-1", **headers})


def test_a_retry_gets_the_first_response_with_or_without_compression():
    client = log_in()
    first = order(client, "x" * 400, accept_encoding="gzip")
    assert order(client, "x" * 400).json() == json.loads(gzip.decompress(first.content))
    assert order(client, "another order").status_code == 422
    assert Order.objects.count() == 1


def test_each_customer_has_their_own_keys():
    assert order(log_in("a")).json()["customer"] != order(log_in("b")).json()["customer"]
    assert Order.objects.count() == 2


def test_a_replay_needs_a_valid_login():
    client = log_in()
    first = order(client)
    client.post("/logout")
    assert order(client).status_code == 401
    assert order(log_in()).json() == first.json()
    assert Order.objects.count() == 1


def test_a_sold_out_order_is_not_charged(pay):
    Product.objects.update(stock=0)
    assert [order(log_in()).json()["data"] for _ in range(2)] == ["not_in_stock"] * 2
    assert (Order.objects.count(), pay.call_count) == (0, 0)


def test_a_declined_card_cancels_the_order_once(pay, mailoutbox):
    pay.side_effect = [semel.Declined("card_declined"), "ch_1"]
    for _ in range(2):
        response = order(log_in())
        assert (response.status_code, response.json()["data"]) == (422, "card_declined")
    assert (Order.objects.count(), Product.objects.get().stock, len(mailoutbox)) == (0, 100, 0)


def test_an_order_needs_a_key():
    assert order(log_in(), **{"Idempotency-Key": ""}).status_code == 400
    assert Order.objects.count() == 0


def test_a_lost_answer_is_invisible(semel_store):
    semel_store.lose_answer()
    assert order(log_in()).status_code == 201
    assert Order.objects.count() == 1


def test_nothing_is_ordered_while_the_store_is_down(semel_store):
    with semel_store.store_down():
        assert order(log_in()).status_code == 503
    assert Order.objects.count() == 0
    assert order(log_in()).status_code == 201


def test_a_retry_goes_on_with_the_same_charge(pay, mailoutbox):
    client = log_in()
    pay.side_effect = [TimeoutError, "ch_1"]
    assert order(client).status_code == 503
    assert order(client).json()["charge"] == "ch_1"
    assert pay.call_args_list[0] == pay.call_args_list[1]
    assert (Order.objects.count(), len(mailoutbox)) == (1, 1)


def test_an_abandoned_order_is_finished(pay, mailoutbox):
    client = log_in()
    pay.side_effect = [TimeoutError, "ch_1"]
    assert order(client).status_code == 503
    assert until(checkout.client.finish_due, "the checkout to come due") == 1
    assert len(mailoutbox) == 1
    assert (order(client).status_code, Order.objects.count(), len(mailoutbox)) == (201, 1, 1)
