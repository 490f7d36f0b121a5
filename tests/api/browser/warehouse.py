"""The application of forms.py. `warehouse.py NODE COUNT` leaves that many orders held at their step `ship`."""

import contextlib
import sys

import semel

client = semel.Client(sys.argv[1], tenant="warehouse")


def time_out() -> None:
    raise TimeoutError


@client.durable("checkout")
def checkout(steps: semel.Steps, order: int) -> None:
    steps.label("order", order)
    steps.once("charge", lambda: "ch")
    steps.once("ship", time_out)


for number in range(5000, 5000 + int(sys.argv[2])):
    with contextlib.suppress(semel.Pending):
        checkout(number, key=f"cart-{number}", principal="ann")
