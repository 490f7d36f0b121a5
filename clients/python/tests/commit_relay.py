"""A TCP relay to a database, which can lose the answer to a COMMIT."""

import contextlib
import re
import select
import socket
import socketserver
import threading
from urllib.parse import urlsplit


@contextlib.contextmanager
def commit_relay(url):
    """Yields its own URL, and a function that makes it close the connection after the next commit."""
    target, is_armed = urlsplit(url), threading.Event()

    def relay(client, *_):
        with contextlib.suppress(OSError), socket.create_connection((target.hostname, target.port)) as database:
            while data := (sender := select.select([client, database], [], [])[0][0]).recv(65536):
                (database if sender is client else client).sendall(data)
                if sender is client and is_armed.is_set() and re.search(rb"\bCOMMIT\b", data):
                    is_armed.clear()
                    database.recv(1)
                    return

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), relay) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield url.replace(f":{target.port}", f":{server.server_address[1]}"), is_armed.set
        finally:
            server.shutdown()
    assert not is_armed.is_set(), "no COMMIT has passed"
