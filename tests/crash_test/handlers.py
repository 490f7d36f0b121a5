"""Durable checkouts with real dependencies: `python -m handlers NAME` serves the function NAME."""

import json
import os
import smtplib
import sys
import threading
import time
import uuid
from contextlib import suppress
from datetime import timedelta
from functools import cache
from urllib.request import Request, urlopen

import semel
from semel.receipts import Psycopg, Receipts
from shop import durable, serve

WINDOW = timedelta(hours=23)
client = semel.Client()


@cache
def receipts():
    table = Receipts(client, Psycopg(os.environ["DATABASE_URL"]))
    table.create_table()
    return table


def connect():
    import psycopg

    return psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)


def insert(db, order=None):
    return db.execute("INSERT INTO orders VALUES (%s) RETURNING id", [order or uuid.uuid4().hex]).fetchone()[0]


def pay(key, order=None):
    body = json.dumps({"order": order}).encode()
    with urlopen(Request(f"{os.environ['PROVIDER_URL']}/charges", body, {"Idempotency-Key": key}), timeout=5) as answer:
        return json.load(answer)["id"]


def send_mail():
    with smtplib.SMTP("127.0.0.1", int(os.environ["SMTP_PORT"]), "localhost") as smtp:
        smtp.sendmail("shop@localhost", "a@localhost", "Subject: Thank you\n\n.\n")


def retrying(function, *arguments):
    with suppress(OSError):
        return function(*arguments)
    return function(*arguments)


# Correct handlers.


def checkout(steps, _):
    order = steps.transaction("order", receipts(), insert)
    steps.resend("charge", lambda key: pay(key, order), within=WINDOW)
    steps.once("mail", send_mail, optional=True)
    return 201, order


def charges_in_a_loop(steps, _):
    for seat in range(2):
        steps.resend("charge", lambda key: retrying(pay, key), within=WINDOW, id=seat)
    return 201, steps.once("mail", send_mail)


def key_table_in_mysql(steps, _):
    import pymysql

    def place(key):
        port = int(os.environ["MYSQL_PORT"])
        with pymysql.connect(host="127.0.0.1", port=port, user="root", database="test") as db:
            db.cursor().execute("INSERT IGNORE INTO orders VALUES (%s)", [key])
            db.commit()

    return 201, steps.resend("order", place, within=WINDOW)


# Mistakes.


def id_outside_steps(steps, _):
    order = uuid.uuid4().hex
    steps.transaction("order", receipts(), lambda db: insert(db, order))
    steps.resend("charge", lambda key: pay(key, order), within=WINDOW)
    return 201, order


def error_as_redirect(steps, _):
    def charge(key):
        with suppress(OSError):
            return pay(key)

    if not steps.resend("charge", charge, within=WINDOW):
        return 303, "/cart?declined"
    steps.once("mail", send_mail)
    return 303, "/thanks"


def time_in_the_call(steps, _):
    return 201, steps.resend("charge", lambda key: pay(key, int(time.time())), within=WINDOW)


def own_provider_key(steps, _):
    return 201, steps.resend("charge", lambda _: pay(uuid.uuid4().hex), within=WINDOW)


def retry_loop_in_once(steps, _):
    return 201, steps.once("mail", lambda: retrying(send_mail))


def timeout_as_decline(steps, _):
    def charge(key):
        with suppress(TimeoutError):
            return pay(key)

    return (201 if steps.resend("charge", charge, within=WINDOW) else 402), None


def swallowed_error(steps, _):
    def charge(key):
        with suppress(OSError):
            pay(key)

    return 201, steps.resend("charge", charge, within=WINDOW)


def mail_in_a_transaction(steps, _):
    return 201, steps.transaction("order", receipts(), lambda db: [insert(db), send_mail()])


def write_beside_the_transaction(steps, _):
    def place(_):
        with connect() as other:
            return insert(other)

    return 201, steps.transaction("order", receipts(), place)


def mail_in_a_thread(steps, _):
    return 201, steps.once("mail", threading.Thread(target=send_mail).start)


def two_effects_in_a_resend(steps, _):
    return 201, steps.resend("charge", lambda key: [pay(key), send_mail()], within=WINDOW)


def check_outside_its_step(steps, request):
    key = request["key"]
    with connect() as db:
        if db.execute("SELECT FROM orders WHERE id = %s", [key]).rowcount:
            return 400, "already ordered"
    return 201, steps.transaction("order", receipts(), lambda db: insert(db, key))


def result_in_a_variable(steps, _):
    charges = []
    steps.resend("charge", lambda key: charges.append(pay(key)), within=WINDOW)
    return 201, steps.once("mail", lambda: [charges[0], send_mail()])


def short_window(steps, _):
    return 201, steps.resend("charge", pay, within=timedelta(seconds=80))


if __name__ == "__main__":
    serve(durable(globals()[sys.argv[1]], client))
