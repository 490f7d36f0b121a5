"""Charges a card at Stripe and writes the order to PostgreSQL. docs/guides/charge-a-card.md explains it.

As a program, it is the resolver for `semel reconcile --exec`.
"""

import logging
import os
from datetime import timedelta
from typing import Any, TypedDict

import psycopg
import semel
import stripe
from psycopg.types.json import Jsonb
from semel.resolver import Question, Resolver, Verdict

log = logging.getLogger("payments")
client = semel.Client(service="shop")
intents = stripe.StripeClient(
    os.environ["STRIPE_API_KEY"],
    base_addresses={"api": os.environ.get("STRIPE_API_BASE", stripe.DEFAULT_API_BASE)},
    http_client=stripe.RequestsClient(timeout=30),
    max_network_retries=0,  # An error then describes the only request that this attempt sent.
).v1.payment_intents


class Cart(TypedDict):
    item: str
    cents: int
    payment_method: str


class Pending(Exception):
    """The payment has neither succeeded nor failed yet."""


def check_out(payment_id: str, cart: Cart) -> semel.Outcome:
    def attempt(claim: semel.Claim) -> semel.Outcome:
        try:
            return pay(cart, claim.downstream_uuid())
        except stripe.InvalidRequestError as error:
            if claim.recovering:  # An earlier attempt may have charged.
                raise
            raise semel.NoEffect(f"Stripe rejected the request: {error.code}") from error

    return client.run(
        "checkout",
        payment_id,
        attempt,
        request=cart,
        on_failure="resend",
        resend_for_s=timedelta(hours=23),
        keep_request=True,
        wait_s=10,
    ).outcome


def pay(cart: Cart, reference: str) -> semel.Outcome:
    number = open_order(reference)
    try:
        intent = intents.create(
            {
                "amount": cart["cents"],
                "currency": "usd",
                "payment_method": cart["payment_method"],
                "confirm": True,
                "error_on_requires_action": True,
                "automatic_payment_methods": {"enabled": True, "allow_redirects": "never"},
                "description": f"Order {number}",
                "metadata": {"reference": reference},
            },
            {"idempotency_key": reference},
        )
    except stripe.CardError:
        return close_order(reference, cart, None)
    if intent.status != "succeeded":
        raise Pending(f"{intent.id} is {intent.status}")
    return close_order(reference, cart, intent.id)


def open_order(reference: str) -> int:
    return write_order(
        "INSERT INTO orders (reference) VALUES (%s) "
        "ON CONFLICT (reference) DO UPDATE SET reference = excluded.reference RETURNING number",
        [reference],
    )


def close_order(reference: str, cart: Cart, paid_by: str | None) -> semel.Outcome:
    status = "paid" if paid_by else "declined"
    number = write_order(
        "UPDATE orders SET status = %s, cart = %s, payment_intent = %s WHERE reference = %s RETURNING number",
        [status, Jsonb(cart), paid_by, reference],
    )
    return semel.Outcome.json(201 if paid_by else 402, {"order": number, "status": status})


def write_order(statement: str, values: list[Any]) -> int:
    """Commits one statement and returns the order's number."""
    with psycopg.connect(os.environ["DATABASE_URL"]) as database:
        ((number,),) = database.execute(statement, values).fetchall()
    return int(number)


def resolve(question: Question) -> Verdict:
    cart, reference = question.request, question.downstream_uuid()
    if cart is None:
        raise LookupError("no kept request; the reconciler's token needs read_outcomes")
    if question.resend_ms_left:
        try:
            return Verdict.completed(pay(cart, reference), "Stripe answered the resent request")
        except (stripe.StripeError, Pending) as error:
            log.warning("resending %s gave no outcome: %s", reference, error)
    for intent in intents.search({"query": f"metadata['reference']:'{reference}'"}):
        if intent.status == "succeeded":
            return Verdict.completed(close_order(reference, cart, intent.id), f"found {intent.id}")
    return Verdict.unknown()


if __name__ == "__main__":
    Resolver(resolve, secret=None).main()
