"""Small applications for the crash test: `shop.py NAME` serves the one that the function NAME builds.

Their effects are files in the current directory: rows in shop.db, lines in `mails`, and files in `charges/`.
"""

import asyncio
import json
import os
import socket
import sqlite3
import sys
import threading
import time
import uuid
from contextlib import closing, suppress
from datetime import timedelta
from http import HTTPStatus
from pathlib import Path
from socketserver import ThreadingMixIn
from urllib.error import HTTPError
from urllib.request import Request, urlopen
from wsgiref.simple_server import WSGIRequestHandler, WSGIServer

DAY_S = 82_800


def send_mail():
    with open("mails", "a") as outbox:
        outbox.write("thank you\n")


def charge(key):
    """A provider that deduplicates by key."""
    Path("charges", key).touch()
    return key


def insert_order(db, *_):
    return db.execute("INSERT INTO orders DEFAULT VALUES").lastrowid


def database():
    return closing(sqlite3.connect("shop.db", timeout=60, isolation_level=None))


def route(handler):
    """Makes a WSGI application of `handler(environ) -> (status, value)`."""

    def application(environ, start_response):
        if environ["REQUEST_METHOD"] == "POST":
            environ["body"] = environ["wsgi.input"].read(int(environ.get("CONTENT_LENGTH") or 0)).decode()
            environ["key"] = environ.get("HTTP_IDEMPOTENCY_KEY")
        status, value = handler(environ) if "body" in environ else (404, None)
        body = json.dumps(value).encode()
        headers = [("Content-Type", "application/json"), ("Content-Length", str(len(body)))]
        headers += [("Location", value)] if status == 303 else []
        start_response(f"{status} {HTTPStatus(status).phrase}", headers + environ.get("headers", []))
        return [body]

    return application


def claimed_user(environ):
    """A token is USER.NONCE.signature."""
    return environ.get("HTTP_AUTHORIZATION", "").removeprefix("Bearer ").split(".")[0]


def authenticated(application, guest=None):
    def check(environ, start_response):
        token = environ.get("HTTP_AUTHORIZATION")
        environ["user"] = claimed_user(environ) if token and token.endswith(".signature") else not token and guest
        return (application if environ["user"] else route(lambda _: (401, "log in")))(environ, start_response)

    return check


def middleware(application, principal=lambda environ: environ["user"], **options):
    from semel.wsgi import IdempotencyMiddleware

    return IdempotencyMiddleware(application, principal=principal, **options)


def protected(handler, **options):
    return authenticated(middleware(route(handler), **options))


def with_client(handler, errors=None, **settings):
    """Calls `handler(client, environ)`, and turns Semel's errors into statuses."""
    import semel

    client = semel.Client(**settings)
    statuses = {semel.Conflict: 422, semel.InProgress: 409, semel.Indeterminate: 409} | (errors or {})

    def handle(environ):
        try:
            return 201, handler(client, environ)
        except semel.SemelError as error:
            return statuses.get(type(error), 503), error.code

    return authenticated(route(handle))


def durable(checkout, client):
    """Runs `checkout(steps, request) -> (status, value)` as a durable function, and starts its worker."""
    import semel

    function = client.durable("checkout")(lambda steps, request: list(checkout(steps, request)))
    client.start_worker()

    def handle(environ):
        try:
            request = {"key": environ["key"], "body": environ["body"]}
            return function(request, key=environ["key"], principal=environ["user"])
        except semel.SemelError as error:
            return semel.http_answer(error).status, None

    return authenticated(route(handle))


def receipts_of(client):
    from semel.receipts import Receipts, SQLite

    receipts = Receipts(client, SQLite("shop.db"))
    receipts.create_table()
    return receipts


def mail_handler(_):
    send_mail()
    return 201, uuid.uuid4().hex


def order_once(client, environ, **options):
    options = {"request": environ["body"], "principal": environ["user"]} | options
    return receipts_of(client).run("order", environ["key"], insert_order, **options).value


def mail_once(client, environ):
    options = {"request": environ["body"], "principal": environ["user"]}
    return client.run("mail", environ["key"], lambda _: send_mail(), **options).value


# Correct applications.


def hold():
    return protected(mail_handler)


def resend(key_of=lambda environ: environ["semel.claim"].downstream_key):
    return protected(lambda environ: (201, charge(key_of(environ))), on_failure="resend", resend_for_s=DAY_S)


def receipt():
    return with_client(order_once)


def record_for_each_effect():
    import semel

    client = semel.Client()
    receipts = receipts_of(client)

    def checkout(environ):
        key, resending = environ["semel.claim"].downstream_key, {"on_failure": "resend", "resend_for_s": DAY_S}
        order = receipts.run("order", key, insert_order, request=None).value
        client.run("charge", key, lambda claim: charge(claim.downstream_key), request=None, **resending)
        with suppress(semel.Indeterminate):
            client.run("mail", key, lambda _: send_mail(), request=None)
        return 201, order

    return protected(checkout, on_failure="resend", resend_for_s=DAY_S)


def shared_requests():
    """Charges three cards at once, so that their calls share requests to /v1/calls."""
    import semel

    loop, client = asyncio.new_event_loop(), semel.AsyncClient()
    threading.Thread(target=loop.run_forever, daemon=True).start()

    async def pay(claim):
        return charge(claim.downstream_key)

    async def pay_all(key):
        options = {"request": None, "on_failure": "resend", "resend_for_s": DAY_S}
        return [done.value for done in await asyncio.gather(*(client.run(card, key, pay, **options) for card in "abc"))]

    def checkout(environ):
        return 201, asyncio.run_coroutine_threadsafe(pay_all(environ["semel.claim"].downstream_key), loop).result()

    return protected(checkout, on_failure="resend", resend_for_s=DAY_S)


def calls_in_one_request():
    """The same without an SDK, which shares a request only when calls happen to meet."""

    def call(name, bodies):
        lines = "".join(f"{name} - {json.dumps(body)}\n" for body in bodies)
        with urlopen(f"{os.environ['SEMEL_ENDPOINT']}/v1/calls", lines.encode()) as response:
            return [json.loads(line.partition(b" ")[2]) for line in response]

    def checkout(environ):
        cards = [{"record": {"operation": card, "key": environ["key"]}} for card in "abc"]
        claims = call("claim", [card | {"request": 1, "on_failure": "resend", "resend_for_s": DAY_S} for card in cards])
        granted = [(card, claim) for card, claim in zip(cards, claims, strict=False) if claim["answer"] == "new"]
        for _, claim in granted:
            charge(claim["downstream_key"])
        if granted:
            call("complete", [card | {"fence": claim["fence"], "outcome": {"status": 201}} for card, claim in granted])
        return 201 if all(claim["answer"] in ("new", "completed") for claim in claims) else 409, None

    return route(checkout)


def unprotected():
    """Correct behind the proxy."""
    return route(mail_handler)


def key_table(table="orders"):
    def place(environ):
        with database() as db:
            db.execute("BEGIN IMMEDIATE")
            name = f"{environ['user']} {environ['key']}"
            if known := db.execute("SELECT body, result FROM keys WHERE name = ?", [name]).fetchone():
                return (201, known[1]) if known[0] == environ["body"] else (422, "the key is used")
            order = db.execute(f"INSERT INTO {table} DEFAULT VALUES").lastrowid
            db.execute("INSERT INTO keys VALUES (?, ?, ?)", [name, environ["body"], order])
            db.execute("COMMIT")
        return 201, order

    return authenticated(route(place))


def outbox():
    """The order comes from a worker, up to two seconds after the response."""

    def work():
        while True:
            time.sleep(2)
            with database() as db:
                db.executescript("BEGIN IMMEDIATE; INSERT INTO orders SELECT NULL FROM jobs; DELETE FROM jobs; COMMIT")

    threading.Thread(target=work, daemon=True).start()
    return key_table("jobs")


def sessions_in_memory():
    """A login is a file that is named after the server's process."""

    def check(environ, start_response):
        is_known = environ.get("HTTP_COOKIE") == f"session={os.getpid()}"
        return (inner if is_known else route(lambda _: (401, "log in")))(environ, start_response)

    Path(f"session-{os.environ['PORT']}").write_text(str(os.getpid()))
    inner = middleware(route(mail_handler), principal=lambda _: "a")
    return check


# Mistakes.


def write_outside_the_receipt():
    def checkout(client, environ):
        order = order_once(client, environ)
        send_mail()
        return order

    return with_client(checkout)


def new_provider_key_for_each_attempt():
    return resend(lambda _: uuid.uuid4().hex)


def client_key_as_provider_key():
    return resend(lambda environ: environ["key"])


def middleware_outside_authentication():
    return middleware(authenticated(route(mail_handler)), principal=claimed_user)


def unverified_cookie_as_principal():
    """The middleware sees a request before its session cookie is checked."""

    def check(environ, start_response):
        if environ.get("HTTP_COOKIE") == "session=a.signature":
            return route(mail_handler)(environ, start_response)
        start_response("302 Found", [("Location", "/login")])
        return [b""]

    return middleware(check, principal=lambda environ: environ.get("HTTP_COOKIE", "").split(".")[0])


def constant_principal():
    return protected(mail_handler, principal=lambda _: "customer")


def token_as_principal():
    return protected(mail_handler, principal=lambda environ: environ["HTTP_AUTHORIZATION"])


def placeholder_for_guests():
    return authenticated(middleware(route(mail_handler)), guest="guest")


def retry_for_a_mail():
    return protected(mail_handler, on_failure="retry")


def mail_outside_a_step():
    import semel

    def checkout(steps, _):
        send_mail()
        return 201, steps.resend("charge", charge, within=timedelta(seconds=DAY_S))

    return durable(checkout, semel.Client())


def relays_the_providers_status():
    def checkout(environ):
        send_mail()
        try:
            with urlopen(
                Request(f"{os.environ['PROVIDER_URL']}/charges", b"{}", {"Idempotency-Key": uuid.uuid4().hex}),
                timeout=5,
            ) as answer:
                return 201, json.load(answer)["id"]
        except HTTPError as error:
            return error.code, "the provider refuses"

    return authenticated(route(checkout))


def rate_limit_after_the_effect():
    seen = set()

    def checkout(environ):
        send_mail()
        is_limited = environ["key"] not in seen
        seen.add(environ["key"])
        return (429, "the provider is busy") if is_limited else (201, None)

    return protected(checkout, release=[403, 429])


def runs_while_the_store_is_down():
    import semel

    def checkout(client, environ):
        try:
            return mail_once(client, environ)
        except semel.Unreachable:
            return send_mail()

    return with_client(checkout, deadline_s=5)


def in_progress_as_success():
    import semel

    return with_client(order_once, errors={semel.InProgress: 200})


def mail_after_the_response():
    return protected(lambda _: (201, threading.Timer(1, send_mail).start()))


def body_not_in_the_fingerprint():
    return with_client(lambda client, environ: order_once(client, environ, request=None))


def redis_lock():
    def redis(*words):
        with socket.create_connection(("127.0.0.1", int(os.environ["REDIS_PORT"]))) as connection:
            connection.sendall(" ".join(words).encode() + b"\r\n")
            return connection.recv(64).strip()

    def checkout(environ):
        if redis("EXISTS", f"done:{environ['key']}") == b":0":
            if redis("SET", f"lock:{environ['key']}", "1", "NX", "EX", "2") != b"+OK":
                return 409, "in progress"
            time.sleep(0.05)
            send_mail()
            time.sleep(0.05)  # The mail server's answer is on its way.
            redis("SET", f"done:{environ['key']}", "1")
        return 201, None

    return route(checkout)


def keys_in_memory():
    results, lock = {}, threading.Lock()

    def checkout(environ):
        with lock:
            if environ["key"] not in results:
                results[environ["key"]] = mail_handler(environ)
            return results[environ["key"]]

    return route(checkout)


def key_saved_before_the_effect():
    def checkout(environ):
        with database() as db:
            if db.execute("INSERT OR IGNORE INTO keys (name) VALUES (?)", [environ["key"]]).rowcount:
                time.sleep(0.5)
                send_mail()
        return 201, None

    return route(checkout)


class Server(ThreadingMixIn, WSGIServer):
    daemon_threads = True
    request_queue_size = 64


def serve(application):
    with Server(("127.0.0.1", int(os.environ["PORT"])), WSGIRequestHandler) as server:
        server.set_app(application)
        server.serve_forever()


if __name__ == "__main__":
    serve(globals()[sys.argv[1]]())
