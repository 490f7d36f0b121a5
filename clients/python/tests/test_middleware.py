"""Each middleware in its real framework, under uvicorn or gunicorn."""

from __future__ import annotations

import contextlib
import gzip
import http.client
import json
import os
import socket
import subprocess
import sys
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest
import semel

from .node import BINARY, LONG_S, until
from .support import PACKAGE, ClientTest

UVICORN = "uvicorn --fd {fd} --factory tests.apps:{app} --log-level error --timeout-graceful-shutdown 1"
GUNICORN = "gunicorn --bind fd://{fd} --threads 8 --graceful-timeout 1 --no-control-socket tests.apps:{app}()"


class Served:
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        with socket.create_server(("127.0.0.1", 0)) as listener:
            cls.port = listener.getsockname()[1]
            server = subprocess.Popen(
                [sys.executable, "-m", *cls.server.format(fd=listener.fileno(), app=cls.app).split()],
                cwd=PACKAGE,
                env={**os.environ, "SEMEL_ENDPOINT": cls.node.endpoint},
                pass_fds=[listener.fileno()],
            )
        cls.addClassCleanup(server.wait)
        cls.addClassCleanup(server.terminate)

    def setUp(self):
        super().setUp()
        self.new_key()

    def new_key(self):
        self.key = uuid.uuid4().hex

    def send(self, path="/orders", body=b"{}", **headers):
        headers = {"idempotency_key": self.key, "content_type": "application/json", **headers}
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=LONG_S)
        connection.request("POST", path, body, {name.replace("_", "-"): text for name, text in headers.items() if text})
        return contextlib.closing(connection)

    def post(self, *args, **options):
        with self.send(*args, **options) as connection:
            response = connection.getresponse()
            response.body = response.read()
            return response

    def result(self, *args, **options):
        """`ran`, `replayed` or the code of the problem."""
        response = self.post(*args, **options)
        if response.headers["content-type"] == "application/problem+json":
            return json.loads(response.body)["code"]
        return "replayed" if response.headers["idempotent-replayed"] else "ran"


class Cases(Served):
    prefixes = ("",)

    def test_conformance(self):
        self.post()
        options = f"--target http://127.0.0.1:{self.port}/orders --slow-path /slow --required-path /required/1 --strict"
        run = subprocess.run([BINARY, "conformance", *options.split()], capture_output=True, text=True)
        self.assertEqual(run.returncode, 0, run.stdout + run.stderr)

    def route(self, **policy):
        path = f"/{self.operation}"
        self.operation = f"POST {path}"
        self.set_policy(**policy)
        return path

    def test_every_failure_may_be_in_flight(self):
        path = self.route(on_failure="hold")
        for query in ["raise", *(f"status={status}&again" for status in (408, 429, 500, 502, 503, 504))]:
            self.new_key()
            self.post(f"{path}?{query}", connect_protocol_version="1")
            self.assert_in_flight(self.key)

    def test_a_refusal_does_not_erase_an_earlier_failure(self):
        path = self.route(on_failure="retry") + "?status=500,429,201"
        statuses = [self.post(path, body).status for body in [b"100", b"100", b"999", b"100"]]
        self.assertEqual((statuses, self.result(path, b"100")), ([500, 429, 422, 201], "replayed"))

    def test_a_retry_waits_unless_the_view_has_ended(self):
        path = self.route(on_failure="retry")
        for query, second in [("raise", "ran"), ("status=503", "ran"), ("status=504", "in_progress")]:
            self.new_key()
            self.assertEqual([self.result(f"{path}?{query}") for _ in range(2)], ["ran", second], query)

    def test_a_failure_that_may_run_again_asks_for_a_retry(self):
        responses = [self.post(f"{path}?status=500") for path in (self.route(on_failure="retry"), "/held")]
        self.assertEqual([one.headers["x-should-retry"] for one in responses], ["true", None])

    def test_a_replay_has_the_headers_but_no_cookie(self):
        first, again = self.post(), self.post()
        self.assertEqual((first.headers["set-cookie"], again.headers["set-cookie"]), ("s=1", None))
        self.assertEqual((again.status, again.headers["location"], again.body), (201, "/orders/1", first.body))
        record = self.client.records.get(semel.record_id("POST /orders", self.key))
        self.assertEqual(json.loads(first.body)["fence"], record["fence"])

    def test_no_other_spelling_of_a_path_runs(self):
        self.assertEqual((self.result("/required/7"), self.result("/a/../r%65quired/7")), ("ran", "replayed"))
        for result, paths in [
            ("replayed", ["/required/7/", "/required//7"]),
            ("key_reused", ["/Required/7", "/required/07", "/required;v/7"]),
        ]:
            for path in paths:
                self.assertEqual((self.result(path), self.result(path, idempotency_key=None)), (result, "key_missing"))

    def test_an_error_handler_frees_the_key_only_for_a_refusal(self):
        for prefix in self.prefixes:
            for error, status, second in [
                ("provider", 429, "outcome_indeterminate"),
                ("expired", 401, "ran"),
                ("denied", 429, "outcome_indeterminate"),
                ("no_effect", 429, "ran"),
            ]:
                self.new_key()
                path = f"{prefix}/orders?error={error}"
                self.assertEqual((self.post(path).status, self.result(path)), (status, second), path)

    def test_a_users_401_frees_no_key(self):
        for prefix in self.prefixes:
            for user, second in [("ann", "outcome_indeterminate"), ("AnonymousUser", "ran")]:
                self.new_key()
                path = f"{prefix}/orders?error=expired"
                first = self.post(path, x_caller=user)
                self.assertEqual((first.status, self.result(path, x_caller=user)), (401, second), path)

    def test_no_effect_frees_the_key_whatever_the_status(self):
        for error, status, second in [
            ("unhandled", 500, "ran"),
            ("unpaid", 402, "ran"),
            ("no_evidence", 500, "outcome_indeterminate"),
        ]:
            self.new_key()
            path = f"/orders?error={error}"
            self.assertEqual((self.post(path).status, self.result(path)), (status, second), path)

    def test_an_error_handler_behind_the_proxy_marks_a_misleading_status(self):
        self.operation, attempt = "POST /orders", str(uuid.uuid4())
        self.client.records.claim(self.record(self.key), request=1, attempt_id=attempt, lease_ms=120_000)
        for query, expected in [
            ("error=provider", (429, "outcome_indeterminate", "unknown")),
            ("error=unpaid", (402, "unavailable", None)),
            ("error=expired", (401, None, None)),
            ("error=denied", (429, None, "unknown")),
            ("status=425", (425, "outcome_indeterminate", "unknown")),
            ("status=503&relay=1", (503, "store_unavailable", "unknown")),
            ("status=201", (201, None, None)),
        ]:
            reply = self.post(f"/orders?{query}", semel_claim=attempt)
            self.assertEqual((reply.status, *map(reply.headers.get, ["semel-error", "semel-effect"])), expected)
        self.assertEqual(self.state(self.key), "in_progress")

    def test_a_relayed_error_does_not_free_the_key(self):
        path = "/orders?status=503&relay=1"
        self.assertEqual(
            (self.post(path).headers["semel-effect"], self.result(path)), ("unknown", "outcome_indeterminate")
        )

    def test_an_exception_may_be_in_flight(self):
        for path in ["/raise", "/broken"]:
            with contextlib.suppress(http.client.IncompleteRead):
                self.assertEqual(self.post(path).status, 500)
            self.operation = f"POST {path}"
            self.assert_in_flight(self.key)
            self.assertEqual(self.post(path).headers["stripe-should-retry"], "false")

    def test_a_client_that_leaves_gets_the_response_when_it_retries(self):
        self.operation = "POST /slow"
        with self.send("/slow"):
            until("it has arrived", lambda: self.state(self.key) != "absent")
        self.assertEqual(self.result("/slow", prefer="wait=30"), "replayed")

    def test_events_pass_at_once_and_are_recorded_after_a_disconnect(self):
        gate = self.directory() / "gate"
        path = f"/events?gate={gate}"
        with self.send(path) as connection, connection.getresponse() as response:
            self.assertEqual(response.readline(), b"data: first\n")
        twin = self.post(path)
        self.assertEqual((twin.status, twin.headers["x-should-retry"]), (409, "true"))
        gate.touch()
        self.assertEqual(self.post(path, prefer="wait=30").body, b"data: first\n\n" + b"data: more\n\n" * 3)

    def test_an_upload_with_a_new_boundary_is_the_same_request(self):
        def upload(boundary, byte):
            head = f'--{boundary}\r\nContent-Disposition: form-data; name="file"; filename="a"\r\n\r\n'
            body = f"{head}{byte * 3_000_000}\r\n--{boundary}--\r\n"
            return self.post(body=body, content_type=f"multipart/form-data; boundary={boundary}")

        first = upload("one", "x")
        self.assertGreaterEqual(json.loads(first.body)["size"], 3_000_000)
        self.assertEqual((upload("two", "x").body, upload("one", "y").status), (first.body, 422))

    def test_a_chunked_body(self):
        self.assertEqual((json.loads(self.post(body=iter([b"{", b"}"])).body)["size"], self.result()), (2, "replayed"))

    def test_limits(self):
        self.assertEqual(self.result(body=gzip.compress(bytes(5 << 20)), content_encoding="gzip"), "body_too_large")
        self.assertEqual((len(self.post("/large").body), self.result("/large")), (1_500_000, "outcome_not_stored"))

    def test_a_truncated_body_does_not_use_up_the_key(self):
        with self.send(body=b"{", content_length="2") as connection:
            connection.sock.shutdown(socket.SHUT_WR)
            connection.sock.recv(1)
        self.assertEqual(self.result(), "ran")


class FastAPI(Cases, ClientTest):
    server, app = UVICORN, "fastapi_app"

    def test_semel_reconcile_asks_the_resolver(self):
        path = f"/{self.operation}"
        self.post(f"{path}?status=500")
        command = [BINARY, "reconcile", "--once", "--operation", f"POST {path}", "--endpoint", self.node.endpoint]
        command += ["--url", f"http://127.0.0.1:{self.port}/resolver"]
        subprocess.run(command, env={**os.environ, "SEMEL_RESOLVER_SECRET": "test secret"}, check=True, timeout=LONG_S)
        self.assertEqual(json.loads(self.post(f"{path}?status=500").body), path)


class Flask(Cases, ClientTest):
    server, app = GUNICORN, "flask_app"


class DjangoWsgi(Cases, ClientTest):
    server, app = GUNICORN, "django_wsgi_app"
    prefixes = ("/drf", "")


class DjangoAsgi(Cases, ClientTest):
    server, app = UVICORN, "django_asgi_app"
    prefixes = ("/drf", "")


@pytest.mark.slow
class FastAPIRoute(Cases, ClientTest):
    server, app = UVICORN, "fastapi_route_app"


@pytest.mark.slow
class RestFrameworkAsgi(Cases, ClientTest):
    server, app = UVICORN, "drf_asgi_app"


class Gevent(Served, ClientTest):
    server, app = GUNICORN.replace("--threads 8", "-k gevent --preload"), "flask_app"

    def test_concurrent_and_large_requests_do_not_deadlock_the_worker(self):
        def twice(number):
            body = json.dumps("x" * 20_000 * (number % 2))
            return [self.result(body=body, idempotency_key=f"{self.key}-{number}") for _ in range(2)]

        with ThreadPoolExecutor(8) as pool:
            self.assertEqual(list(pool.map(twice, range(24))), [["ran", "replayed"]] * 24)
