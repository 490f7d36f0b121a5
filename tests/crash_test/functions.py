"""Durable functions: `python -m functions NAME` serves the function NAME, and answers 202 while it is pending."""

import json
import os
import sys
import time
from pathlib import Path

import semel
from handlers import WINDOW, client, pay, send_mail
from shop import authenticated, route, serve

#: Long enough for the worker to finish the call while its 202 is on the way.
SLOW_RESPONSE_S = 2


def checkout(steps, body):
    charge = steps.resend("charge", pay, within=WINDOW)
    steps.once("mail", send_mail, optional=True)
    return charge


def required_mail(steps, body):
    steps.resend("charge", pay, within=WINDOW)
    steps.once("mail", send_mail)


def without_a_worker(steps, body):
    steps.resend("charge", pay, within=WINDOW)


def branch_outside_steps(steps, body):
    """Takes another branch after a restart."""
    Path(f"started-{os.getpid()}").touch()
    steps.resend("card" if len(list(Path().glob("started-*"))) == 1 else "invoice", pay, within=WINDOW)


def result_in_a_variable(steps, body):
    answer = {"charge": None}
    steps.resend("charge", lambda key: answer.update(charge=pay(key)), within=WINDOW)
    steps.once("mail", send_mail)
    steps.retry("read", lambda: 1)
    return answer


def handle(environ):
    try:
        return 201, function(environ["body"], key=environ["key"], principal=environ["user"])
    except semel.Pending:
        return 202, "processing"
    except semel.SemelError as error:
        return semel.http_answer(error).status, None


def handle_by_starting(environ):
    """Leaves the call to the worker, and answers with the SDK's 202."""
    name = {"key": environ["key"], "principal": environ["user"]}
    try:
        function.start(environ["body"], **name)
        return 201, function.result(**name)
    except semel.SemelError as error:
        status, headers, body = semel.http_answer(error, allow_202=True)
        environ["headers"] = [one for one in headers.items() if one[0] != "content-type"]
        time.sleep(SLOW_RESPONSE_S)
        return status, json.loads(body)


if __name__ == "__main__":
    function = client.durable("checkout")(globals()[sys.argv[1]])
    if sys.argv[1] != "without_a_worker":
        client.start_worker()
    serve(authenticated(route(handle_by_starting if "start" in sys.argv[2:] else handle)))
