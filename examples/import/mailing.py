"""Sends one mail to each address in a file, as a durable function. Run it to start a worker."""

from __future__ import annotations

import json
import os
import signal
import sys
import urllib.error
import urllib.request
from pathlib import Path

import semel

client = semel.Client()


def send(address: str, key: str) -> None:
    """The provider takes no idempotency key, so a mail whose answer is lost must not be sent again."""
    request = urllib.request.Request(os.environ["MAIL_URL"], json.dumps({"to": address}).encode())
    try:
        urllib.request.urlopen(request, timeout=30).close()
    except urllib.error.HTTPError as error:
        with error:
            if error.code == 429:
                raise semel.NoEffect(
                    "the provider said 429", retry_after=float(error.headers["Retry-After"])
                ) from error
            if error.code == 422:
                raise semel.Declined("no such mailbox") from error
            raise


@client.durable("mailing")
def mailing(steps: semel.Steps, path: str) -> dict[str, int]:
    with Path(path).open(encoding="utf-8") as lines:
        addresses = (line.strip().lower() for line in lines if line.strip())
        counts = steps.each("mail", send, addresses, id=str)
    return {"sent": counts.done, "declined": counts.declined}


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    with client:
        client.start_worker()
        while True:
            signal.pause()
