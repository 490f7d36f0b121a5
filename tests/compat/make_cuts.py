#!/usr/bin/env python3
"""Cuts off calls of each SDK's driver at each point of handover.py, once, in COMMIT/cuts-SDK.tar.xz. See README.md.

It runs the drivers of this checkout, which must be the release's. Build them first.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import sys

import psycopg
from checkouts import SCHEMES
from databases import Postgres
from handover import PROGRAMS, Call, cuts, leave
from harness import HERE, scratch
from kit import Sandbox
from writing import pack, stamp

# isort: split
# handover.py has put this on the path.
from handlers.fixture import TABLES, Fixture


async def record(box: Sandbox, sdk: str) -> None:
    database = Postgres(box)
    with psycopg.connect(database.url) as connection:
        connection.execute(TABLES)
    async with Fixture("data", PROGRAMS[sdk], box, database.url) as fixture:
        await fixture.start()
        calls = [Call(fixture, cut, finisher) for cut in cuts() for finisher in ("retry", "worker")]
        await leave(fixture, calls)
    (box.dir / "keys").mkdir()
    box.file("keys/receipts.sql", database.dump())
    box.file("keys/cases.json", json.dumps([call.save() for call in calls]))
    box.file("keys/made-at", stamp())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit")
    parser.add_argument("sdks", nargs="*", metavar="SDK", help=f"default: all of {', '.join(SCHEMES)}")
    arguments = parser.parse_args()
    folder = HERE / arguments.commit
    for sdk in arguments.sdks or SCHEMES:
        if (folder / f"cuts-{sdk}.tar.xz").exists():
            sys.exit(f"{folder.name} has cuts-{sdk}.tar.xz already, and a release's fixtures are never made twice")
        with scratch() as root:
            with Sandbox(root) as box:
                asyncio.run(record(box, sdk))
            pack(folder, f"cuts-{sdk}", root, "data", "keys")


if __name__ == "__main__":
    main()
