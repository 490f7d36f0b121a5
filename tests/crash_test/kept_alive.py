"""A service that keeps its connections open, so that a gateway reuses them. Each POST sends a mail."""

import os
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from shop import send_mail


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        send_mail()
        self.send_response(204)
        self.end_headers()


ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
