"""A service to try `semel proxy` with: it answers a POST with a new order's number, or 422 if its `item` is empty.

    python3 examples/orders.py 3000
"""

import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Orders(BaseHTTPRequestHandler):
    made = 0

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if b"item=" in body.split(b"&"):
            status, answer = 422, b'{"error":"choose an item"}\n'
        else:
            Orders.made += 1
            status, answer = 201, b'{"order":%d}\n' % Orders.made
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)

    def log_message(self, *_: object) -> None:
        pass


ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Orders).serve_forever()
