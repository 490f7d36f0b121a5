"""The scripted handler without middleware, as the proxy's upstream: `upstream.py PORT`."""

import base64
import hashlib
import json
import os
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def read_body(self) -> bytes:
        if "transfer-encoding" not in self.headers:
            return self.rfile.read(int(self.headers.get("content-length", 0)))
        body = b""
        while chunk := self.rfile.read(int(self.rfile.readline(), 16) + 2)[:-2]:
            body += chunk
        return body

    def do_POST(self) -> None:
        script, digest = json.loads(self.headers["x-script"]), hashlib.sha256(self.read_body()).hexdigest()
        key, attempt = (self.headers.get(name, "-") for name in ("semel-downstream-key", "semel-attempt"))
        os.write(1, f"effect {script['id']} {digest} {key} {attempt}\n".encode())
        while os.path.exists(script.get("hold", "")):
            time.sleep(0.02)
        body = base64.b64decode(script["body"])
        self.send_response_only(500 if script.get("throw") else script["status"])
        for name, value in script["headers"]:
            self.send_header(name, value)
        if script.get("stream"):
            self.send_header("transfer-encoding", "chunked")
            halves = filter(None, [body[: len(body) // 2], body[len(body) // 2 :]])
            body = b"".join(b"%x\r\n%s\r\n" % (len(chunk), chunk) for chunk in [*halves, b""])
        else:
            self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_PUT = do_PATCH = do_DELETE = do_QUERY = do_POST


if __name__ == "__main__":
    ThreadingHTTPServer.request_queue_size = 128
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
