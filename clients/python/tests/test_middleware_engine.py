"""What all middleware share, without a web server: options, limits and a failing store."""

from __future__ import annotations

import time
import tracemalloc
import uuid
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest
import semel
from hypothesis import given, settings
from hypothesis import strategies as st
from semel._http.contract import encoding, json_values
from semel._http.options import path_pattern
from semel._stored.former_requests import Request
from semel.wsgi import IdempotencyMiddleware
from werkzeug.test import Client as WsgiClient

from .node import port
from .support import CALLERS, SHARED, ClientTest, must_not_run

FORM = "application/x-www-form-urlencoded"
deterministic = settings(deadline=None, database=None, derandomize=True)


def fingerprint(body, content_type=FORM, **headers):
    return Request("POST", "/", "", b"", {"content-type": content_type, **headers}).fingerprint(body, [], [], 2**24)


@deterministic
@given(
    st.lists(
        st.sampled_from([b"name", b"filename*=", b"idna''", b'"', b";", b"=", b"\r\n", b"--b"]) | st.binary(max_size=3)
    )
)
def test_any_body_has_a_former_fingerprint(pieces):
    body = b"--b\r\nContent-Disposition: form-data; %s\r\n\r\nx\r\n--b--" % b"".join(pieces)
    for content_type in [FORM, "application/json", "multipart/form-data; boundary=b"]:
        assert fingerprint(body, content_type) != fingerprint(body.replace(b"\nx", b"\ny"), content_type)


def test_dense_json_takes_a_small_multiple_of_its_size():
    body = b"[%s0]" % (b"0," * 20_000)
    tracemalloc.start()
    json_values.digest(body)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak < 10 * len(body)


def test_path_templates_of_every_framework():
    for template in ["/orders/{id}/pay", "/orders/:id/pay", "/Orders/<int:id>/pay/", "/orders/*", "/orders/{*rest}"]:
        assert path_pattern(template).fullmatch("/orders/7/pay") and not path_pattern(template).fullmatch(
            "/users/7/pay"
        )


def test_bad_options_are_refused_at_start():
    bad = {
        "principal": "x-user",
        "required": ["POST /a"],
        "methods": "PUT",
        "ignore": ["sent_at"],
        "wait_s_max": "5",
        "duplicate_window_s": 0,
        "fingerprint_without": ["/at"],
        "release": [200],
        "body_bytes_max": 2e9,
        "wait_s": 900,
        "key_header": "x-key",
        "record_headers": ["Set-Cookie"],
    }
    for name, value in bad.items():
        with pytest.raises(semel.ConfigurationError, match=name):
            IdempotencyMiddleware(must_not_run, **{name: value})


def echo_encoding(environ, start_response):
    start_response("200 OK", [("access-control-allow-origin", "a"), ("x-order", "1")])(b"accepts ")
    yield environ["HTTP_ACCEPT_ENCODING"].encode()


class Engine(ClientTest):
    def serve(self, app=echo_encoding, **options):
        self.http = WsgiClient(
            IdempotencyMiddleware(app, self.client, **(options if "principal" in options else {**CALLERS, **options}))
        )

    def post(self, data=b"{}", **headers):
        headers = {"idempotency-key": self.operation, **headers}
        return self.http.post(data=data, content_type="application/json", headers=headers, buffered=True)

    def test_shared_keys_and_other_options(self):
        self.serve(**SHARED, ignore=["/at"], record_headers=["X-Order"], fingerprint_headers=["Mode"])
        self.post(b'{"at":1}', authorization="a", origin="a", **{"accept-encoding": "zstd, gzip"})
        again = self.post(b'{"at":2}', authorization="b", origin="b")
        self.assertEqual((again.data, again.headers["x-order"]), (b"accepts gzip", "1"))
        self.assertEqual(
            (again.access_control_allow_origin, self.post(origin="a").access_control_allow_origin), (None, "a")
        )
        self.assertEqual(self.post(mode="test").status_code, 422)

    def test_bodies_are_bounded_alone_and_together(self):
        def nested(environ, start_response):
            self.assertEqual(self.post(b"123456").json["code"], "unavailable")
            return echo_encoding(environ, start_response)

        self.serve(nested, body_bytes_max=6, buffer_bytes_max=10)
        self.assertEqual([self.post(body).status_code for body in [b"1234567", b"123456", b"123456"]], [413, 200, 200])

    def test_large_bodies_are_parsed_one_at_a_time(self):
        events = []

        def read_body(*args):
            events.append("start")
            time.sleep(0.05)
            events.append("end")
            return encoding.read_body(*args)

        self.serve()
        with mock.patch("semel._http.engine.read_body", read_body), ThreadPoolExecutor(3) as pool:
            list(pool.map(self.post, [bytes(20_000)] * 3))
        self.assertEqual(events, ["start", "end"] * 3)

    def test_the_mount_prefix_counts_once_however_the_server_reports_it(self):
        self.serve()
        replayed = []
        for raw in ["/shop/orders", "/orders", "http://localhost/shop/orders", ""]:
            environ = {
                "SCRIPT_NAME": "/shop",
                "RAW_URI": raw,
                "REQUEST_URI": "",
                "HTTP_IDEMPOTENCY_KEY": self.operation,
            }
            replayed.append("idempotent-replayed" in self.http.post("/orders", environ_overrides=environ).headers)
        self.assertEqual(replayed, [False, True, True, True])
        self.assertEqual(self.client.records.get(semel.record_id("POST /shop/orders", self.operation))["attempt"], 1)

    def test_users_that_the_server_authenticated_are_isolated(self):
        for options in [{}, {**SHARED, "fingerprint_headers": ["Remote-User"]}]:
            self.serve(**options)
            key = {"idempotency-key": uuid.uuid4().hex}
            responses = [self.http.post(headers=key, environ_base={"REMOTE_USER": user}) for user in "aba"]
            self.assertEqual([one.status_code for one in responses], [200, 422, 200])

    def test_former_names_have_the_default_principal_of_the_client(self):
        self.client.principal = "shop"
        self.serve(operation="old", upgrade="done")
        self.post()
        self.serve(must_not_run, operation="new", formerly=["old"])
        self.assertEqual(self.post().headers["idempotent-replayed"], "true")

    def test_the_fingerprint_of_release_0_2_0_waits_until_a_record_may_need_it(self):
        def post(key, data=b"{}"):
            with mock.patch.object(self.client.records, "claim", wraps=self.client.records.claim) as claim:
                status = self.post(data, **{"idempotency-key": key}).status_code
            old = [
                [one for one in call.kwargs["formerly"] if one["operation"] == "POST /"] for call in claim.mock_calls
            ]
            return status, [[one["scheme"] for one in former["fingerprints"]] for [former] in old]

        results = []
        self.client = semel.Client(
            self.node.endpoint, on_event=lambda event: results.append((event.kind, event.result))
        )
        self.addCleanup(self.client.close)
        self.serve(operation=self.operation, principal=lambda _: "ann")
        new, old, cancelled = (uuid.uuid4().hex for _ in range(3))
        for key in (old, cancelled):
            operation, principal, _ = Request("POST", "/", "", b"", {}).name(b"ann", key)
            options = {"principal": principal, "fingerprint": fingerprint(b"{}", "application/json"), "begun": True}
            self.client.claim(operation, key, **options).claim.complete(201)
        self.assertEqual(
            self.client.cancel(self.operation, cancelled, principal="ann", formerly=[self.operation]).state, "cancelled"
        )

        with mock.patch.object(Request, "fingerprint", must_not_run):
            self.assertEqual([post(new), post(new)], [(200, [[]])] * 2)
        results.clear()
        self.assertEqual([post(old), post(cancelled), post(old, b"[]")], [(201, [[], [1]])] * 2 + [(422, [[], [1]])])
        self.assertEqual([result for kind, result in results if kind == "run"], ["replayed", "replayed", "conflict"])

    def test_a_nested_handler_gets_the_outer_claim_and_reports_nothing(self):
        def app(environ, start_response):
            claim = environ["semel.claim"]
            claim.check()
            claim.release("not its to release")
            with self.assertLogs("semel", "WARNING") as logs:
                claim.label("order", 7)
            self.assertIn("Location header", logs.output[0])
            start_response("200 OK", [])
            return [f"{claim.downstream_key} {environ.get('HTTP_SEMEL_CLAIM')}".encode()]

        self.serve(app, operation=self.operation)
        attempt = str(uuid.uuid4())
        outer = self.client.records.claim(self.record(self.operation), request=1, attempt_id=attempt)
        self.assertEqual(self.post(**{"semel-claim": str(uuid.uuid4())}).status_code, 422)
        self.assertEqual(self.post(**{"semel-claim": attempt}).text, f"{outer['downstream_key']} None")
        self.assertEqual(self.state(self.operation), "in_progress")

    def test_a_store_that_is_down_fails_closed(self):
        self.client = semel.Client(f"127.0.0.1:{port()}", deadline_s=0.1)
        self.serve(must_not_run)
        problem = self.post().json
        self.assertEqual((problem["status"], problem["code"], problem["effect"]), (503, "store_unavailable", "none"))

    def test_a_response_that_is_not_durable_is_not_sent(self):
        self.serve()
        with mock.patch("semel._attempt.reports.Report.deliver", side_effect=semel.TimedOut(1)):
            problem = self.post().json
        self.assertEqual((problem["code"], problem["effect"]), ("outcome_indeterminate", "unknown"))
        self.assertEqual(self.post().headers["idempotent-replayed"], "true")
