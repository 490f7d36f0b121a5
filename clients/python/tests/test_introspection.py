"""What depends on the version of Python or of a framework. check-versions runs this on the oldest and newest Python."""

import __future__

import decimal
import sys
from unittest import mock

import flask
import pytest
from semel import wsgi

from .support import ClientTest


def define(source, **names):
    """Compiles a module whose annotations are evaluated late, as they always are from Python 3.14."""
    flags = __future__.annotations.compiler_flag * (sys.version_info < (3, 14))
    exec(compile(source, "shop", "exec", flags), names)
    return names


class Annotations(ClientTest):
    def setUp(self):
        super().setUp()
        source = """
def price(key: Unknown) -> Decimal: return Decimal("1.50")
def buy(steps: Unknown, cart: list[Unknown], tip: Decimal, count=1) -> Unknown:
    return [cart, str(tip + steps.resend("price", price, within=3600))]
def view(self, steps: Unknown): pass
"""
        self.shop = define(source, Decimal=decimal.Decimal)

    def test_a_function_may_name_types_that_are_not_imported(self):
        arguments = {"cart": ["tea"], "tip": decimal.Decimal(1)}
        durable = self.client.durable(self.operation)(self.shop["buy"])
        plain = self.client.idempotent(self.operation, key=lambda **_: "plain", steps=True)(self.shop["buy"])
        for _ in range(2):
            assert durable(**arguments, key="k", principal="ann") == plain(**arguments) == [["tea"], "2.50"]

    def test_a_route_may_too(self):
        from fastapi import FastAPI
        from semel.fastapi import idempotent

        app = FastAPI()
        app.post("/")(idempotent(steps=True, principal="anonymous")(self.shop["view"]))
        assert [one["name"] for one in app.openapi()["paths"]["/"]["post"]["parameters"]] == ["self", "Idempotency-Key"]


class Assumptions(ClientTest):
    def pause_after(self, statement):
        """examples/workers has the tests with LangGraph itself."""
        pause = type("GraphInterrupt", (Exception,), {"__module__": "langgraph.errors"})
        interrupt = define("def interrupt(): raise Pause", __name__="langgraph.types", Pause=pause)["interrupt"]
        tool = define(f"def tool(_):\n a = b\n {statement}\n interrupt()", interrupt=interrupt, b=mock.MagicMock())[
            "tool"
        ]
        self.operation += "x"
        pytest.raises(pause, self.client.run, self.operation, "k", tool, request=1)
        return self.state()

    def test_a_pause_frees_its_key_only_before_any_effect_and_on_a_known_python(self):
        assert self.pause_after("a = b.c") == "absent"
        for effect in [
            "a()",
            "a(n=1)",
            "a(*a)",
            "a.c = 1",
            "a[0] = 1",
            "a[:0] = a",
            "a += 1",
            "del a.c",
            "with a: pass",
        ]:
            assert self.pause_after(effect) == "indeterminate", effect
        with mock.patch("semel._introspection.bytecode.VERSION_MAX", (3, 0)):
            assert self.pause_after("pass") == "indeterminate"

    def test_no_status_frees_a_key_if_handled_errors_cannot_be_seen(self):
        app = flask.Flask(__name__)
        app.post("/")(lambda: ("", 429))
        app.wsgi_app = wsgi.IdempotencyMiddleware(app.wsgi_app, client=self.client, operation=self.operation)

        def twice():
            return [app.test_client().post("/", headers={"Idempotency-Key": "k"}).status_code for _ in range(2)]

        assert twice() == [429, 429]
        with mock.patch.multiple(
            "semel._introspection.error_handlers", _pending=[("flask.app", "Flask", "gone")], _missing=[]
        ):
            assert twice() == [429, 409]
