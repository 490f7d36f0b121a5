"""Pays an order in PostgreSQL with a card at Stripe. docs/guides/charge-a-card.md explains it.

As a program, it is the resolver for `semel reconcile --exec`.
"""

import os
from datetime import timedelta
from typing import Any, TypedDict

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


class Payment(TypedDict):
    order: int
    cents: int
    card: str


class Pending(Exception):
    """The payment has neither succeeded nor failed yet."""


def pay_order(number: int, card: str) -> str:
    with psycopg.connect(os.environ["DATABASE_URL"]) as db:
        ((cents, declines, paid_by),) = db.execute(
            "SELECT cents, declines, payment_intent FROM orders WHERE number = %s", [number]
        ).fetchall()
    if paid_by:
        return "paid"
    payment = Payment(order=number, cents=cents, card=card)
    key = f"{number}:{declines}"
    done = client.run(
        "pay", key, lambda steps: pay(payment, steps), request=payment, steps=True, keep_request=True, wait_s=10
    )
    return str(done.value)


def pay(payment: Payment, steps: semel.Steps) -> str:
    intent = steps.resend("charge", lambda key: charge(payment, key), within=timedelta(hours=23), id=payment["card"])
    steps.transaction("update order", receipts, lambda db: update_order(db, payment["order"], intent))
    return "paid" if intent else "declined"


def charge(payment: Payment, key: str) -> str | None:
    try:
        intent = intents.create(
            {
                "amount": payment["cents"],
                "currency": "usd",
                "payment_method": payment["card"],
                "confirm": True,
                "error_on_requires_action": True,
                "automatic_payment_methods": {"enabled": True, "allow_redirects": "never"},
                "metadata": {"reference": key},
            },
            {"idempotency_key": key},
        )
    except stripe.CardError:
        return None  # A decline is a result.
    except stripe.InvalidRequestError as error:
        raise semel.NoEffect(f"Stripe rejected the request: {error.code}") from error
    if intent.status != "succeeded":
        raise Pending(f"{intent.id} is {intent.status}")
    return intent.id


def update_order(db: psycopg.Connection[Any], number: int, intent: str | None) -> None:
    if intent:
        db.execute("UPDATE orders SET payment_intent = %s WHERE number = %s", [intent, number])
    else:
        db.execute("UPDATE orders SET declines = declines + 1 WHERE number = %s", [number])


def finish_abandoned(older_than_s: float = 60) -> int:
    return client.finish("pay", lambda left, steps: pay(left.request, steps), older_than_s=older_than_s)


def resolve(question: Question) -> Verdict:
    for intent in intents.search({"query": f"metadata['reference']:'{question.downstream_key}'"}):
        if intent.status == "succeeded":
            return Verdict.completed(intent.id, f"found {intent.id}")
    return Verdict.unknown()


if __name__ == "__main__":
    Resolver(resolve, secret=None).main()
