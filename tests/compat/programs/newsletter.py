"""A worker with one mailing, for release 0.7.0 and for today's SDK. SIGTERM makes it hand the call over.

newsletter.py PROVIDER_URL USERS [LIMIT]
"""

import signal
import sys
import urllib.request

import semel

PROVIDER_URL, USERS, *LIMIT = sys.argv[1:]
# Before any thread starts. A handler would not wake the main thread if another one got the signal.
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
client = semel.Client()


def send(user: int, key: str) -> None:
    urllib.request.urlopen(f"{PROVIDER_URL}/{user}", key.encode()).close()


@client.durable("newsletter")
def newsletter(steps: semel.Steps) -> int:
    if LIMIT:
        return steps.each("mail", send, range(int(USERS)), id=str, limit=int(LIMIT[0])).done
    return steps.each("mail", send, range(int(USERS)), id=str).done


newsletter.start(key="january", principal="ann")
client.start_worker()
signal.sigwait([signal.SIGTERM])
client.close()
