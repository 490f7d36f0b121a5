"""How many items a second Python's `steps.each` runs on one node, and how soon it resumes a long list.

    SEMEL_BIN=target/release/semel python3 benches/items.py [slow] [fast] [resume]

slow    a provider that takes 100 ms, with `limit=16`, against the same pool of threads without Semel
fast    a provider that takes no time, with `limit` 1 and 32
resume  the time until the next item runs, after a pause behind 100,000 finished ones
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import time
import uuid
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from statistics import median

sys.path[:0] = [str(Path(__file__).resolve().parents[1] / path) for path in ("tests", "clients/python/src")]

import kit  # noqa: E402
import semel  # noqa: E402

ROUNDS, SLOW_ITEMS, FAST_ITEMS, FINISHED = 3, 640, 3000, 100_000
PROVIDER_S = 0.1


def mailing(
    client: semel.Client, send: Callable[[int], object], items: Callable[[], Iterable[int]], limit: int
) -> Callable[[str], object]:
    @client.durable(f"mailing {uuid.uuid4()}")
    def call(steps: semel.Steps) -> int:
        return steps.each("mail", lambda item, key: send(item), items(), id=str, limit=limit).done

    return lambda key: call(key=key, principal="anonymous")


def rate(count: int, run: Callable[[str], object]) -> float:
    def once() -> float:
        started = time.monotonic()
        assert run(str(uuid.uuid4())) == count
        return count / (time.monotonic() - started)

    return median(once() for _ in range(ROUNDS))


def slow(client: semel.Client) -> None:
    def send(_: int) -> None:
        time.sleep(PROVIDER_S)

    with ThreadPoolExecutor(16) as pool:
        plain = rate(SLOW_ITEMS, lambda _: len(list(pool.map(send, range(SLOW_ITEMS)))))
    protected = rate(SLOW_ITEMS, mailing(client, send, lambda: range(SLOW_ITEMS), 16))
    print(f"slow: {protected:.0f} items/s, which is {protected / plain:.2f} of the rate without Semel")


def fast(client: semel.Client) -> None:
    for limit in (1, 32):
        per_second = rate(FAST_ITEMS, mailing(client, id, lambda: range(FAST_ITEMS), limit))
        print(f"fast, limit={limit}: {per_second:.0f} items/s")


def resume(client: semel.Client) -> None:
    is_paused = True

    def items() -> Iterator[int]:
        yield from range(FINISHED)
        if is_paused:
            raise semel.Later(3600)
        yield FINISHED

    call = mailing(client, id, items, 128)
    with suppress(semel.Pending):
        call("long")
    is_paused, started = False, time.monotonic()
    assert call("long") == FINISHED + 1
    print(f"resume: {time.monotonic() - started:.1f} s")


def main() -> None:
    parts = {part.__name__: part for part in (slow, fast, resume)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", choices=parts)
    names = parser.parse_args().parts or parts
    with tempfile.TemporaryDirectory() as directory, kit.Sandbox(Path(directory)) as box:
        client = box.enter_context(semel.Client(kit.start_dev(box).url))
        for name in names:
            parts[name](client)


if __name__ == "__main__":
    main()
