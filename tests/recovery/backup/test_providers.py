"""Buckets with ordinary restrictions, imitated in front of the real S3 server."""

import threading
from contextlib import closing, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from backup_harness import SEAL, backed_up, backup_config
from kit import until


def error(status, code, message):
    return status, {}, f"<Error><Code>{code}</Code><Message>{message}</Message></Error>".encode()


class Restricted(BaseHTTPRequestHandler):
    def answer(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        if self.command == "POST" or "if-none-match" in self.headers:
            return error(501, "NotImplemented", "No bulk deletes or conditional writes")
        if self.command == "PUT" and "x-amz-checksum-sha256" not in self.headers:
            return error(400, self.server.lock_code, "Uploads to this bucket need an integrity check")
        if self.command == "DELETE" and not self.server.deletes:
            return error(403, "AccessDenied", "Objects are retained")
        with closing(HTTPConnection("127.0.0.1", self.server.s3_port)) as server:
            server.request(self.command, self.path, body, dict(self.headers))
            got = server.getresponse()
            if got.status == 404:
                return error(403, "AccessDenied", "Listing is limited to a prefix")
            return got.status, {n: got.headers[n] for n in ("etag", "last-modified") if n in got.headers}, got.read()

    def do_GET(self):
        with suppress(OSError):
            status, headers, body = self.answer()
            self.send_response_only(status)
            for name, value in {**headers, "content-length": len(body)}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)

    do_PUT = do_POST = do_DELETE = do_GET


class Flaky(Restricted):
    """Stores the first upload of each object, and answers that it has failed."""

    def answer(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        if self.path in self.server.stored and "if-none-match" in self.headers:
            return error(412, "PreconditionFailed", "The object exists")
        with closing(HTTPConnection("127.0.0.1", self.server.s3_port)) as server:
            server.request(self.command, self.path, body, dict(self.headers))
            got = server.getresponse()
            if self.command == "PUT" and self.path not in self.server.stored:
                self.server.stored.add(self.path)
                return error(500, "InternalError", "Please try again")
            return got.status, {n: got.headers[n] for n in ("etag", "last-modified") if n in got.headers}, got.read()


def restricted(site, s3_port, lock_code="InvalidRequest", handler=Restricted):
    bucket = site.box.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), handler))
    bucket.s3_port, bucket.deletes, bucket.lock_code = s3_port, False, lock_code
    threading.Thread(target=bucket.serve_forever, daemon=True).start()
    site.box.callback(bucket.shutdown)
    return bucket, f"http://127.0.0.1:{bucket.server_port}"


@pytest.mark.parametrize("code", ["InvalidRequest", "MissingContentMD5"])
def test_object_lock_in_any_words(site, s3_port, code):
    bucket, endpoint = restricted(site, s3_port, code)
    bucket.deletes = True
    [node] = site.cluster("")
    node.complete("a")
    node.run(f"backup --out s3://backups/locked-{code} --s3-endpoint {endpoint}")
    site.run(f"verify s3://backups/locked-{code}")


def test_an_upload_that_is_stored_and_reported_as_failed(site, s3_port):
    bucket, endpoint = restricted(site, s3_port, handler=Flaky)
    bucket.stored = set()
    [node] = site.cluster("")
    node.run(f"backup --out s3://backups/flaky --s3-endpoint {endpoint}")
    site.run("verify s3://backups/flaky")
    # As if another backup had reserved the prefix just after the listing.
    bucket.stored.add("/backups/taken/incomplete")
    node.run(f"backup --out s3://backups/taken --s3-endpoint {endpoint}", 1)


@pytest.mark.slow
def test_a_restricted_bucket(site, s3_port):
    bucket, endpoint = restricted(site, s3_port)
    url, rings = "s3://backups/restricted", "s3://backups/restricted-rings"
    site.run("keys generate --out seal.keys")
    [node] = site.cluster(SEAL + backup_config(url, keyring_url=rings, endpoint=endpoint))
    first = backed_up(site, url)["windows"][0]["from"]
    backed_up(site, f"{url} --keyring {rings}", node.complete("a"))
    until(lambda: "AccessDenied (Objects are retained)" in node.log.read_text(), "the server's message")
    assert "deletions are failing" in node.run("doctor", None).stdout

    bucket.deletes = True
    until(lambda: not node.metric("semel_backup_maintenance_failing"), "the old key ring to go")
    node.run(f"backup --no-keyring --out {url}-full --s3-endpoint {endpoint}")
    node.config += "snapshot_interval_s = 1\nretention_s = 2\n"
    node.stop().start()
    until(lambda: backed_up(site, url)["windows"][0]["from"] > first, "retention")
