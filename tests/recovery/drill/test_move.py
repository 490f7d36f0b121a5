"""The move of a cluster in docs/operations/nodes.md while orders arrive. README.md has the method."""

import re

import kit
import pytest
from durable_shop import FUNCTIONS, Shop
from installation import Cluster

pytestmark = pytest.mark.slow


def test_a_move_holds_nothing(box: kit.Sandbox) -> None:
    cluster = Cluster(box)
    shop = Shop(cluster)

    def finish(name: str) -> None:
        orders = [f"{function}-{name}" for function in FUNCTIONS]
        for order in orders:
            shop.place(order)
        shop.wait_for_results(orders)

    with shop.arrivals():
        shop.providers.unconfirmed.add("later-open")
        shop.place("later-open")
        finish("before")
        kit.until(lambda: "later-open" in shop.providers.charges(), "the charge")
        cluster.shell("semel backup --final --out last --keyring last.ring")
        cluster.destroy()
        cluster.start_empty()
        members = " ".join(re.findall(r"--node \S+", (cluster.dir / "restore").read_text()))
        cluster.shell(f"semel restore last --keyring last.ring --no-gap {members}")
        assert "later-open" not in shop.providers.shipped
        shop.providers.unconfirmed.clear()
        finish("after")
    shop.wait_for_results(shop.orders)
    shop.audit()
    assert not shop.charged_and_held and not cluster.held()
