"""A key that `semel claim` has imported doesn't run again, whichever entry point gets its retry."""

import hashlib
import sys

import pytest
from kit import ROOT, Ledger, request, start_proxy

HASHED = hashlib.sha256(b"ann").hexdigest()
#: Prints `ran` for each effect. Its arguments are the entry point, the operation, the key and the user.
PROGRAM = """
import sys, semel

entry, operation, key, user = sys.argv[1:]
client = semel.Client()

@client.durable(operation)
def durable(steps):
    steps.once("effect", lambda: print("ran"))

try:
    if entry == "durable":
        durable(key=key, principal=user)
    else:
        client.run(operation, key, lambda claim: print("ran"), request=None, principal=user)
except semel.Conflict:
    print("conflict")
"""
#: Prints `ran` for the effect, and then the status. Its arguments are the key and the user.
MIDDLEWARE = """
import io, sys, wsgiref.util, semel
from semel.wsgi import IdempotencyMiddleware

def app(environ, respond):
    print("ran")
    respond("200 OK", [])
    return [b""]

key, user = sys.argv[1:]
environ = {"REQUEST_METHOD": "POST", "PATH_INFO": "/orders", "HTTP_IDEMPOTENCY_KEY": key, "wsgi.input": io.BytesIO()}
wsgiref.util.setup_testing_defaults(environ)
protected = IdempotencyMiddleware(app, semel.Client(), principal=lambda _: user, release=[401])
list(protected(environ, lambda status, *_: print(status[:3])))
"""


@pytest.fixture
def key(cli):
    return cli.operation


def import_key(box, operation, key, principal, ending="complete"):
    name = [operation, key, f"--principal={principal}"]
    box.run(ending, *name, f"--fence={box.json('claim', *name)['fence']}")


def sdk(box, *arguments, program=PROGRAM):
    return box.run("-c", program, *arguments, binary=sys.executable, PYTHONPATH=f"{ROOT}/clients/python/src").stdout


@pytest.mark.parametrize("principal", ["ann", HASHED])
@pytest.mark.parametrize("ending", ["complete", "suspend"])
def test_a_durable_function_finds_it(box, key, principal, ending):
    import_key(box, "checkout", key, principal, ending)
    assert sdk(box, "durable", "checkout", key, "ann") == "conflict\n"
    assert sdk(box, "durable", "checkout", key, "bob") == "ran\n"


@pytest.mark.parametrize("principal", ["ann", HASHED])
def test_middleware_finds_it(box, key, principal):
    import_key(box, "POST /orders", key, principal)
    assert sdk(box, key, "ann", program=MIDDLEWARE) == "422\n"
    assert sdk(box, key, "bob", program=MIDDLEWARE) == "ran\n200\n"


def test_run_finds_it_under_the_plain_id(box, key):
    import_key(box, "charge", key, "ann")
    assert sdk(box, "run", "charge", key, "ann") == ""
    assert sdk(box, "run", "charge", key, "bob") == "ran\n"


@pytest.mark.slow
@pytest.mark.parametrize("is_hashed", ["true", "false"])
@pytest.mark.parametrize("principal", ["ann", HASHED])
@pytest.mark.parametrize("path", ["/orders", "/Orders/"])
def test_a_route_finds_it(box, node, key, is_hashed, principal, path):
    ledger = Ledger(box)
    url = start_proxy(box, node.url, ledger.url, f'principal = {{ header = "X-User", hash = {is_hashed} }}')
    import_key(box, f"POST {path}", key, principal)
    for user, effects in [("ann", {}), ("bob", {"/orders": 1})]:
        request(f"{url}/orders", {}, headers={"Idempotency-Key": key, "X-User": user})
        assert ledger.counts() == effects


def test_a_key_that_the_new_code_has_run_is_not_imported(box, key):
    assert sdk(box, "durable", "checkout", key, "ann") == "ran\n"
    assert box.json("claim", "checkout", key, "--principal=ann")["answer"] == "conflict"
