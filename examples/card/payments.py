"""Pays an order in PostgreSQL with a card at Stripe. docs/guides/charge-a-card.md explains it.

As a program, it is the resolver for `semel reconcile --exec`.
"""

import os
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import psycopg
import semel
import stripe
from semel.receipts import Psycopg, Receipts
from semel.resolver import Question, Resolver, Verdict

client = semel.Client(service="shop")
receipts = Receipts(client, Psycopg(os.environ["DATABASE_URL"]))
intents = stripe.StripeClient(
    os.environ["STRIPE_API_KEY"],
    base_addresses={"api": os.environ.get("STRIPE_API_BASE", stripe.DEFAULT_API_BASE)},
    http_client=stripe.RequestsClient(timeout=30),
    max_network_retries=0,  # An error then describes the only request that this attempt sent.
).v1.payment_intents


@dataclass
class Payment:
    order: int
    cents: int
    card: str


class StillProcessing(Exception):
    """The payment has neither succeeded nor failed yet."""


def pay_order(number: int, card: str) -> str:
    with psycopg.connect(os.environ["DATABASE_URL"]) as db:
        ((cents, declines, paid_by),) = db.execute(
            "SELECT cents, declines, payment_intent FROM orders WHERE number = %s", [number]
        ).fetchall()
    if paid_by:
        return "paid"
    return pay(Payment(number, cents, card), key=f"{number}:{declines}", principal="shop")


@client.durable("pay")
def pay(steps: semel.Steps, payment: Payment) -> str:
    steps.label("order", payment.order)
    try:
        intent = steps.resend("charge", lambda key: charge(payment, key), within=timedelta(hours=23), id=payment.card)
    except semel.Declined:
        steps.transaction("count decline", receipts, lambda db: count_decline(db, payment.order))
        return "declined"
    steps.transaction("mark paid", receipts, lambda db: mark_paid(db, payment.order, intent))
    return "paid"


def charge(payment: Payment, key: str) -> str:
    try:
        intent = intents.create(
            {
                "amount": payment.cents,
                "currency": "usd",
                "payment_method": payment.card,
                "confirm": True,
                "error_on_requires_action": True,
                "automatic_payment_methods": {"enabled": True, "allow_redirects": "never"},
                "metadata": {"reference": key},
            },
            {"idempotency_key": key},
        )
    except stripe.CardError as error:
        raise semel.Declined(error.code) from error
    except stripe.InvalidRequestError as error:
        raise semel.NoEffect(f"Stripe rejected the request: {error.code}") from error
    if intent.status != "succeeded":
        raise StillProcessing(f"{intent.id} is {intent.status}")
    return intent.id


def mark_paid(db: psycopg.Connection[Any], number: int, intent: str) -> None:
    db.execute("UPDATE orders SET payment_intent = %s WHERE number = %s", [intent, number])


def count_decline(db: psycopg.Connection[Any], number: int) -> None:
    db.execute("UPDATE orders SET declines = declines + 1 WHERE number = %s", [number])


def resolve(question: Question) -> Verdict:
    for intent in intents.search({"query": f"metadata['reference']:'{question.downstream_key}'"}):
        if intent.status == "succeeded":
            return Verdict.completed(intent.id, f"found {intent.id}")
    return Verdict.unknown()


if __name__ == "__main__":
    Resolver(resolve, secret=None).main()
