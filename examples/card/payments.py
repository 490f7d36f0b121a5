"""Pays an order in PostgreSQL with a card at Stripe. docs/guides/charge-a-card.md explains it."""

import logging
import os
import time
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import psycopg
import semel
import stripe
from semel.receipts import Psycopg, Receipts
from stripe.params import PaymentIntentCreateParams

KEY_LIFE = timedelta(hours=23)
#: A payment is given up if Stripe has not confirmed it, or the customer has not authenticated, within these times.
CONFIRM_S = 2 * 60
AUTHENTICATE_S = 30 * 60

log = logging.getLogger(__name__)
client = semel.Client(service="shop")
receipts = Receipts(client, Psycopg(os.environ["DATABASE_URL"]))
api = stripe.StripeClient(
    os.environ["STRIPE_API_KEY"],
    base_addresses={"api": os.environ.get("STRIPE_API_BASE", stripe.DEFAULT_API_BASE)},
    http_client=stripe.RequestsClient(timeout=30),
    max_network_retries=0,  # Semel retries, so the customer's request need not wait for that.
).v1
intents = api.payment_intents


@dataclass
class Payment:
    key: str
    order: int
    cents: int
    card: str
    customer: str | None = None


def pay_order(number: int, card: str) -> str:
    with psycopg.connect(os.environ["DATABASE_URL"]) as db:
        ((state, cents, customer, declines),) = db.execute(
            "SELECT state, cents, customer, declines FROM orders WHERE number = %s", [number]
        )
    if state != "open":
        return str(state)
    key = f"{number}:{declines}"
    try:
        return pay(Payment(key, number, cents, card, customer), key=key, principal="shop")
    except semel.Conflict:  # The order has a payment with another card id.
        return pay.result(key=key, principal="shop")


@client.durable("pay")
def pay(steps: semel.Steps, payment: Payment) -> str:
    steps.label("order", payment.order)
    try:
        intent = steps.resend("create", lambda key: create(payment, key), within=KEY_LIFE)
        steps.label("intent", intent)
        steps.resend(
            "confirm",
            lambda key: confirm(payment, intent, key),
            within=KEY_LIFE,
            check=lambda: check_confirmation(intent),
            settles_after=CONFIRM_S,
        )
        state = steps.retry("outcome", lambda: outcome(intent))
    except semel.Declined:
        steps.transaction("count decline", receipts, lambda db: count_decline(db, payment.order))
        return "declined"
    try:
        steps.transaction("close order", receipts, lambda db: close_order(db, payment.order, state, intent))
    except semel.Declined:  # The order is no longer open.
        if state == "paid":
            steps.retry("refund", lambda: refund(intent))
            return "refunded"
    return state


def create(payment: Payment, key: str) -> str:
    request: PaymentIntentCreateParams = {"amount": payment.cents, "currency": "eur", "payment_method": payment.card}
    if payment.customer:  # A saved card works only with its customer.
        request["customer"] = payment.customer
    try:
        return intents.create(request, {"idempotency_key": key}).id
    except (stripe.InvalidRequestError, stripe.APIError) as error:
        log.exception("could not create a payment for order %s", payment.order)
        raise semel.Declined(str(error)) from error  # Safe even after a 500: nobody will confirm that intent.


def confirm(payment: Payment, intent: str, key: str) -> None:
    return_url = f"https://shop.example/payments/{payment.key}"
    with suppress(stripe.CardError):  # The next step sees the decline.
        intents.confirm(intent, {"return_url": return_url}, {"idempotency_key": key})


def check_confirmation(intent: str) -> semel.Found | semel.NotFound:
    found = intents.retrieve(intent)
    if found.status == "requires_confirmation" and time.time() < found.created + CONFIRM_S:
        return semel.NotFound()
    return semel.Found(None)  # If it is still unconfirmed, the next step cancels it.


def outcome(intent: str) -> str:
    found = intents.retrieve(intent)
    if found.status == "succeeded":
        return "paid"
    if found.status == "processing":
        raise semel.Later(timedelta(minutes=5))
    if found.status == "requires_action" and time.time() < found.created + AUTHENTICATE_S:
        raise semel.Later(timedelta(minutes=5), {"authenticate": intent})
    if found.status != "canceled":  # This fails if the customer has just paid. The step then runs again.
        found = intents.cancel(intent, {"cancellation_reason": "abandoned"} if found.next_action else {})
    if found.cancellation_reason == "abandoned":
        return "cancelled"
    raise semel.Declined("not paid")


def bank_url(intent: str) -> str | None:
    action = intents.retrieve(intent).next_action
    return action["redirect_to_url"]["url"] if action else None


def on_webhook(body: bytes, signature: str | None) -> None:
    event = stripe.Webhook.construct_event(body, signature, os.environ["STRIPE_WEBHOOK_SECRET"])
    if event.type.startswith("payment_intent."):
        client.wake(intent=event.data.object["id"])


def on_return(key: str) -> str:
    client.wake("pay", key, principal="shop")
    return pay.result(key=key, principal="shop", wait_s=5)


def close_order(db: psycopg.Connection[Any], number: int, state: str, intent: str) -> None:
    update = "UPDATE orders SET state = %s, payment_intent = %s WHERE number = %s AND state = 'open'"
    if not db.execute(update, [state, intent, number]).rowcount:
        raise semel.Declined("not open")


def refund(intent: str) -> None:
    try:
        api.refunds.create({"payment_intent": intent})
    except stripe.InvalidRequestError as error:
        if error.code != "charge_already_refunded":
            raise


def count_decline(db: psycopg.Connection[Any], number: int) -> None:
    db.execute("UPDATE orders SET declines = declines + 1 WHERE number = %s", [number])
