"""Durable functions that wait for a time and for a person."""

import time
from uuid import uuid4

import semel
from django.conf import settings
from orders import client, send_mail

from .models import Decision


def wait_until(due: float) -> None:
    if (left_s := due - time.time()) > 0:
        raise semel.Later(left_s)


@client.durable("remind")
def remind(steps: semel.Steps, user: str, delay_s: float) -> None:
    due = steps.retry("due", lambda: time.time() + delay_s)
    steps.retry("wait", lambda: wait_until(due))
    steps.once("mail", lambda: send_mail(user, "please send in your receipts"))


@client.durable("reimburse")
def reimburse(steps: semel.Steps, user: str, cents: int) -> str:
    expense = steps.retry("id", lambda: str(uuid4()))
    deadline = steps.retry("deadline", lambda: time.time() + settings.APPROVAL_S)
    steps.label("expense", expense)
    steps.once("ask", lambda: send_mail("manager", f"{cents} cents for {user}? /decide/{expense}"))
    if (verdict := steps.retry("verdict", lambda: read_verdict(expense, deadline))) != "approved":
        raise semel.Declined(verdict)
    steps.once("pay", lambda: send_mail("payroll", f"pay {user} {cents} cents"))
    return "approved"


def read_verdict(expense: str, deadline: float) -> str:
    if (left_s := deadline - time.time()) > 0 and not Decision.objects.filter(expense=expense).exists():
        raise semel.Later(min(left_s, 3600))  # A lost wake costs at most an hour.
    return first_verdict(expense, "expired")


def first_verdict(expense: str, verdict: str) -> str:
    return str(Decision.objects.get_or_create(expense=expense, defaults={"verdict": verdict})[0].verdict)
