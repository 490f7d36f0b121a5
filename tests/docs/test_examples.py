"""Examples run as what stands at their heads says, and do what it says."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import unittest
from contextlib import contextmanager
from pathlib import Path
from typing import Iterator, List, Tuple

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "clients" / "python"))
sys.path.insert(0, str(ROOT / "clients" / "python" / "src"))

from tests.node import BINARY, WithNode  # noqa: E402


def command(cargo: str) -> List[str]:
    """What the tests before have built is started; where they have not, it is built as the example says."""
    words = cargo.split()
    built = BINARY.parent / "examples" / words[words.index("--example") + 1]
    return [str(built)] if built.exists() else [*words, "--quiet", "--locked"]


class Examples(WithNode):
    @contextmanager
    def running(self, name: str) -> Iterator[Tuple[str, str]]:
        """An example's service, and what it says of itself at its head; its orders are counted at the end: one."""
        text = (ROOT / "examples" / f"{name}.rs").read_text("utf-8")
        cargo = re.search(rf"^//! (cargo run --example {name})  ", text, re.M)
        assert cargo
        environment = {**os.environ, "SEMEL_ENDPOINT": self.node.endpoint, "LISTEN": "127.0.0.1:0"}
        process = subprocess.Popen(command(cargo.group(1)), cwd=ROOT, env=environment, stdout=subprocess.PIPE, text=True)
        try:
            assert process.stdout
            listening = re.search(r"http://(\S+)", next(process.stdout))
            assert listening
            yield text, listening.group(1)
        finally:
            process.send_signal(2)
            said, _ = process.communicate(timeout=60)
        self.assertEqual(process.returncode, 0)
        self.assertEqual(len(re.findall("^order ", said, re.M)), 1, said)

    def test_an_order_is_made_once(self) -> None:
        with self.running("orders") as (text, address):
            curl = re.search(r"^//! (curl .*?)  +", text, re.M)
            assert curl
            order = curl.group(1).replace("127.0.0.1:3000", address)
            first, again = (subprocess.run(order, shell=True, capture_output=True, text=True).stdout for _ in range(2))
            for answer in (first, again):
                self.assertTrue(answer.startswith("HTTP/1.1 201"), answer)
                self.assertTrue(answer.endswith("\norder 1: two pizzas\n"), answer)
                self.assertIn("location: /orders/1\n", answer.replace("\r", ""))
            self.assertNotIn("idempotent-replayed", first)
            self.assertIn("idempotent-replayed: true", again)
            without = order.replace("-H 'Idempotency-Key: order-7'", "")
            refused = subprocess.run(without, shell=True, capture_output=True, text=True).stdout
            self.assertIn("400 Bad Request", refused)
            self.assertIn("key_missing", refused)

    def test_an_order_over_grpc_is_made_once(self) -> None:
        with self.running("orders_grpc") as (text, address):
            self.assertIn("cargo run --example orders_grpc -- order-7 'two pizzas'", text)

            def order(what: str) -> str:
                asked = [*command("cargo run --example orders_grpc"), "order-7", what]
                environment = {**os.environ, "LISTEN": address}
                return subprocess.run(asked, env=environment, cwd=ROOT, capture_output=True, text=True, check=True).stdout

            self.assertEqual(order("two pizzas"), "order 1 was made now\n")
            self.assertEqual(order("two pizzas"), "order 1 was made before\n")
            self.assertRegex(order("three"), "^FailedPrecondition: this key was already used for a different request")


if __name__ == "__main__":
    unittest.main()
