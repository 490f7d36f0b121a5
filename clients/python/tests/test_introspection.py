"""What depends on the version of Python or of a framework."""

import dataclasses
import decimal
from unittest import mock

import flask
from semel import wsgi

from .support import CALLERS, SHARED, ClientTest


def define(source, **names):
    """Runs a module whose undefined names would not pass the linter."""
    exec(source, names)
    return names


class Annotations(ClientTest):
    def setUp(self):
        super().setUp()
        source = """
def price(key: Unknown) -> Decimal: return Decimal("1.50")
def buy(steps: Unknown, cart: list[Unknown], tip: Decimal, count=1) -> Unknown:
    return [cart, str(tip + steps.resend("price", price, within=3600))]
def quote(cart: list[Unknown], tip: Decimal, claim: Unknown) -> Unknown: return [cart, str(tip + price(claim))]
def view(self): pass
@dataclass
class Bill:
    total: Decimal
    buyer: Unknown
def bill(steps) -> Bill: return Bill(Decimal("1.50"), "ann")
"""
        self.shop = define(source, Decimal=decimal.Decimal, dataclass=dataclasses.dataclass, __name__=__name__)

    def test_a_function_may_name_types_that_are_not_imported(self):
        arguments = {"cart": ["tea"], "tip": decimal.Decimal(1)}
        durable = self.client.durable(self.operation)(self.shop["buy"])
        plain = self.client.idempotent(self.operation, key=lambda **_: "plain")(self.shop["quote"])
        for _ in range(2):
            assert durable(**arguments, key="k", principal="ann") == plain(**arguments) == [["tea"], "2.50"]

    def test_the_class_of_a_result_may_too(self):
        durable = self.client.durable(self.operation)(self.shop["bill"])
        for _ in range(2):
            assert durable(key="k", principal="ann") == self.shop["Bill"](decimal.Decimal("1.50"), "ann")

    def test_a_route_may_too(self):
        from fastapi import FastAPI
        from semel.fastapi import idempotent

        app = FastAPI()
        app.post("/")(idempotent(**SHARED)(self.shop["view"]))
        assert [one["name"] for one in app.openapi()["paths"]["/"]["post"]["parameters"]] == ["self", "Idempotency-Key"]


class Assumptions(ClientTest):
    def test_no_redirect_frees_a_key_if_handled_errors_cannot_be_seen(self):
        app = flask.Flask(__name__)
        app.post("/")(lambda: ("", 307, {"location": "https://shop.test/"}))
        app.wsgi_app = wsgi.IdempotencyMiddleware(app.wsgi_app, client=self.client, operation=self.operation, **CALLERS)

        def twice():
            return [app.test_client().post("/", headers={"Idempotency-Key": "k"}).status_code for _ in range(2)]

        assert twice() == [307, 307]
        with mock.patch.multiple(
            "semel._introspection.error_handlers", _pending=[("flask.app", "Flask", "gone")], _missing=[]
        ):
            assert twice() == [307, 409]
