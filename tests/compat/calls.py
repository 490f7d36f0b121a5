"""The calls of the durable function in `programs/checkout.*`, for make_calls.py and test_calls.py."""

from __future__ import annotations

from checkouts import EFFECTS, Case, record_of
from kit import Node
from writing import good

#: The points of `resend` steps, whose argument is the provider's key.
RESENT = ("charge", "notify")


class DurableCase(Case):
    #: `retry` or `worker`: who goes on with it in the test.
    finisher: str
    #: The point at which the provider refuses, if any.
    declined: str
    #: Whether an operator has stopped it.
    stopped: bool


def path_of(case: DurableCase) -> list[str]:
    """The points of all its steps: a read, the checkout, and an optional resend or, after a refusal, a transaction."""
    points = ["price", *EFFECTS, "notify"]
    return [*points[: points.index(case["declined"]) + 1], "undo"] if case["declined"] else points


def steer(node: Node, verb: str, case: Case) -> None:
    good(node.api(verb, {"record": record_of(node, case)["record"], "reason": "an operator's decision"}))
