"""What mypy says about an application's calls of a durable function."""

import re

import mypy.api

from .support import PACKAGE

PROGRAM = """
import semel

@semel.Client().durable("checkout")
def checkout(steps: semel.Steps, order: int, tip: float = 0) -> str:
    return "done"

@semel.AsyncClient().durable("sum")
async def total(steps: semel.AsyncSteps, a: int, b: int, c: int, d: int, e: int, f: int, g: int) -> int:
    return 0

async def main() -> None:
    text: str = checkout(7, key="k", principal="ann") + checkout.result(key="k", principal="ann")
    checkout(7, 1, key="k", principal="ann")
    checkout(7, tip=1.5, key="k", principal="ann")
    checkout.start(order=7, key="k", principal="ann")
    number: int = await total(1, 2, 3, 4, 5, 6, 7, key="k", principal="ann")
    checkout("7", key="k", principal="ann")  # wrong
    checkout(7, "wrong", key="k", principal="ann")  # wrong
    checkout(7, 1, "extra", key="k", principal="ann")  # wrong
    checkout.start(7, "wrong", "extra", key="k", principal="ann")  # wrong
    checkout(7, key="k")  # wrong
    number = checkout(7, key="k", principal="ann")  # wrong
    await total(1, 2, 3, 4, 5, "6", 7, key="k", principal="ann")  # wrong
"""


def test_mypy_finds_exactly_the_wrong_calls(monkeypatch):
    monkeypatch.chdir(PACKAGE)
    output, _, _ = mypy.api.run(["--follow-imports=silent", "--config-file=", "--strict", "-c", PROGRAM])
    found = {int(line) for line in re.findall(r"^<string>:(\d+): error", output, re.MULTILINE)}
    assert found == {at for at, line in enumerate(PROGRAM.splitlines(), 1) if line.endswith("# wrong")}, output
