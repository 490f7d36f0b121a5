"""The process that measure.py watches. With a number it makes that many calls, and without one it is a worker."""

import os
import sys
import threading
from datetime import timedelta
from urllib.request import urlopen
from uuid import uuid4

import semel

client = semel.Client()


def call(path: str) -> None:
    urlopen(f"{os.environ['PROVIDER_URL']}/{path}", b"", timeout=60).close()


@client.durable("checkout")
def checkout(steps: semel.Steps, order: int) -> None:
    steps.resend("charge", lambda _: call(f"charge/{order}"), within=timedelta(hours=23))
    steps.once("mail", lambda: call(f"mail/{order}"), optional=True)


@client.durable("backlog")
def backlog(steps: semel.Steps, order: int) -> None:
    steps.once("note", lambda: os.write(sys.stdout.fileno(), b"%9d\n" % order))


if __name__ == "__main__":
    if sys.argv[1:]:
        for order in range(int(sys.argv[1])):
            names = {"key": str(uuid4()), "principal": "anonymous"}
            threading.Thread(target=checkout, args=[order], kwargs=names).start()
    else:
        client.start_worker()
    threading.Event().wait()
