"""`on_failure`, services and kept requests at each entry point. conformance/clients has the matrix of failures."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import json
import os
import signal
import subprocess
import sys
from datetime import timedelta
from decimal import Decimal
from unittest import mock

import celery
import pytest
import semel
from aws_lambda_powertools.utilities.idempotency import IdempotencyConfig, idempotent
from aws_lambda_powertools.utilities.idempotency.exceptions import IdempotencyAlreadyInProgressError
from celery.contrib.testing.worker import start_worker
from semel import asgi, wsgi
from semel.consumer import consume, consume_async
from semel.imports import import_rows
from semel.powertools import SemelPersistenceLayer
from semel.resolver import Question
from werkzeug.test import Client as WsgiClient
from werkzeug.wrappers import Response

from .node import LONG_S, ROOT, port, until
from .support import CALLERS, PACKAGE, ClientTest, must_not_run, raising
from .test_freeing_keys import lambda_context

KEEP = {"keep_request": True, "keep_anonymous": True}
RETRY = {"on_failure": "retry"}
RESEND = {"on_failure": "resend", "resend_for_s": 86_400}


def test_downstream_uuid_vectors():
    vectors = json.loads((ROOT / "tests/vectors/downstream-uuid.json").read_bytes())
    assert [semel.downstream_uuid(one["downstream_key"], one["step"]) for one in vectors] == [
        one["uuid"] for one in vectors
    ]


@pytest.mark.parametrize(
    ("options", "advice"),
    [
        ({"on_failure": "retake"}, '"hold", "resend" or "retry"'),
        ({"on_failure": "receipt"}, "semel.receipts"),
        ({"on_failure": "resend"}, "resend_for_s=82800"),
        ({**RESEND, **RETRY}, "does not apply"),
        ({**RESEND, "resend_for_s": "a day"}, "number of seconds from 1"),
        ({**RESEND, "resend_for_s": float("nan")}, "number of seconds from 1"),
        ({"service": "my shop"}, "without spaces"),
        ({"keep_request": "false"}, "keep_request: expected True or False"),
    ],
)
def test_wrong_options_fail_without_a_server(options, advice):
    client = semel.Client(f"127.0.0.1:{port()}", deadline_s=0.1)
    for start in [
        lambda: client.run("op", "k", must_not_run, request=1, **options),
        lambda: asyncio.run(semel.AsyncClient(client).run("op", "k", must_not_run, request=1, **options)),
        lambda: client.idempotent("op", key=str, **options),
        lambda: consume(client, "op", "k", must_not_run, request=1, **options),
        lambda: import_rows(client, "op", [], must_not_run, key=str, **options),
        lambda: wsgi.IdempotencyMiddleware(must_not_run, client, **options, **CALLERS),
        lambda: SemelPersistenceLayer(client, **options),
    ]:
        with pytest.raises(semel.ConfigurationError, match=advice):
            start()


class RecoveryTest(ClientTest):
    def question(self):
        [found] = self.client.records.list(operation=self.operation, state="indeterminate")
        return Question.of_wire(self.client.records.investigate(found["record"], actor="test", resend=True))


class EntryPoint:
    """`call(effect, **options)` delivers one request, and calls `effect` with the downstream key if it is run."""

    def deliver(self, effect, **options):
        with contextlib.suppress(TimeoutError):
            self.call(effect, **options)

    def test_a_renamed_operation_continues_the_former_record(self):
        effect, former = mock.Mock(side_effect=[TimeoutError, "done"]), self.operation
        self.deliver(effect, **RETRY)
        self.operation += ".new"
        for _ in range(2):
            self.call(effect, formerly=[former], **RETRY)
        self.assertEqual(effect.call_args_list, [effect.call_args] * 2)
        self.assertEqual([one["state"] for one in self.client.records.list(operation=former)], ["completed"])

    def test_a_failure_runs_again_by_the_call_or_the_policy(self):
        for options, policy in [(RETRY, {}), (RESEND, {}), ({}, RETRY), ({}, RESEND)]:
            self.operation += "x"
            self.set_policy(lease_ms_default=60_000, **policy)
            effect = mock.Mock(side_effect=[TimeoutError(), "done"])
            for _ in range(3):
                self.deliver(effect, **options)
            self.assertEqual(effect.mock_calls, [effect.mock_calls[0]] * 2, (options, policy))

    def test_no_effect_does_not_erase_an_earlier_failure(self):
        effect = mock.Mock(side_effect=[TimeoutError(), semel.NoEffect("busy")])
        self.deliver(effect, **RETRY)
        with contextlib.suppress(semel.NoEffect):
            self.deliver(effect, **RETRY)
        [found] = self.client.records.list(operation=self.operation)
        self.assertEqual((found["attempt"], found["next"]), (2, "retry"))
        self.assert_in_flight(found["record"]["key"])

    def test_a_resolver_gets_what_it_needs(self):
        effect = mock.Mock(side_effect=TimeoutError())
        self.deliver(effect, on_failure="resend", resend_for_s=timedelta(days=1), service="shop", keep_request=True)
        question = self.question()
        self.assertEqual((question.service, question.on_failure, question.request), ("shop", "resend", {"id": "k"}))
        self.assertGreater(question.resend_ms_left, 0)
        effect.assert_called_once_with(question.downstream_key)

    def test_a_refused_setting_is_not_blamed_on_the_request(self):
        with self.assertRaisesRegex(Exception, "resend_for_s is 1") as caught:
            self.call(must_not_run, on_failure="resend", resend_for_s=1)
        self.assertIsInstance(caught.exception.__cause__ or caught.exception, semel.ConfigurationError)


class Decorator(EntryPoint, RecoveryTest):
    def call(self, effect, **options):
        protect = self.client.idempotent(self.operation, key=lambda id: id, **options)
        protect(lambda id, claim: effect(claim.downstream_key))("k")

    def test_keeping_arguments_leaves_the_fingerprint_alone(self):
        def charge(order, connection, amount=Decimal("0.10")):
            raise TimeoutError

        for keep, error in [(True, TimeoutError), (False, semel.Indeterminate)]:
            protect = self.client.idempotent(self.operation, key=lambda *_: "k", ignore=["/args/1"], keep_request=keep)
            self.assertRaises(error, protect(charge), 7, object())
        self.assertEqual(self.question().request, {"order": 7, "connection": None, "amount": "0.10"})

    def test_a_celery_task_that_retries_itself(self):
        app = celery.Celery(broker="memory://", backend="cache+memory://", set_as_current=False)
        app.conf.update(broker_transport_options={"polling_interval": 0.02}, worker_hijack_root_logger=False)
        attempts = []

        @app.task(bind=True)
        @self.client.idempotent(self.operation, key=lambda self, order: order, wait_s=30, **RETRY)
        def ship(self, order, *, claim):
            attempts.append((claim.attempt, claim.recovering))
            if not self.request.retries:
                raise self.retry(exc=TimeoutError(), countdown=0)
            return "shipped"

        with start_worker(app, perform_ping_check=False, shutdown_timeout=LONG_S):
            self.assertEqual([ship.delay("k").get(LONG_S, interval=0.02) for _ in range(2)], ["shipped"] * 2)
        self.assertEqual(attempts, [(1, False), (2, True)])


class Consumer(EntryPoint, RecoveryTest):
    def decide(self, handler, **options):
        return consume(self.client, self.operation, "k", handler, dead_letter_indeterminate=True, **options)

    def call(self, effect, **options):
        decision = self.decide(lambda claim: effect(claim.downstream_key), request={"id": "k"}, **options)
        self.assertEqual(decision.action, "retry" if decision.error else "ack")

    def test_only_what_cannot_run_again_is_a_dead_letter(self):
        self.assertEqual(self.decide(must_not_run, request="x" * 2**16, keep_request=True).action, "dead_letter")
        self.set_policy(attempts_max=2, **RETRY)
        actions = [self.decide(raising(TimeoutError()), request=1).action for _ in range(3)]
        self.assertEqual(actions, ["retry", "retry", "dead_letter"])


class AsyncConsumer(Consumer):
    def decide(self, handler, **options):
        client = semel.AsyncClient(self.client)
        return asyncio.run(
            consume_async(client, self.operation, "k", handler, dead_letter_indeterminate=True, **options)
        )


class Import(EntryPoint, RecoveryTest):
    def call(self, effect, **options):
        import_rows(
            self.client, self.operation, [{"id": "k"}], lambda _, key: effect(key), key=lambda _: "k", **options
        )

    def test_large_kept_rows_are_split_into_batches(self):
        rows = [[number, '"' * 32_000] for number in range(36)] + [["too large", "x" * 2**16]]
        options = {"key": lambda row: row[0], "keep_request": True, "lease_s": 60}
        # On a busy machine, a debug build needs more than the default time-out for a call of several megabytes.
        with semel.Client(self.node.endpoint, attempt_s=LONG_S, deadline_s=LONG_S) as client:
            report = import_rows(client, self.operation, rows, mock.Mock(), **options)
        self.assertEqual((report.imported, [one.status for one in report.problems]), (36, ["invalid"]))


def lambda_handler(client, operation, effect, **options):
    layer = SemelPersistenceLayer(client, **options)
    config = IdempotencyConfig(event_key_jmespath="id", payload_validation_jmespath="id")
    protect = idempotent(persistence_store=layer, config=config, key_prefix=operation)
    return protect(lambda event, context: effect(layer.claim.downstream_key))


KILLED_FUNCTION = """
import os, signal, sys, types
from aws_lambda_powertools.utilities.idempotency import IdempotencyConfig, idempotent
from semel import Client
from semel.powertools import SemelPersistenceLayer

layer = SemelPersistenceLayer(Client(sys.argv[1]))
config = IdempotencyConfig(event_key_jmespath="id", payload_validation_jmespath="id")

@idempotent(persistence_store=layer, config=config, key_prefix=sys.argv[2])
def handler(event, context):
    print(layer.claim.downstream_key, end="", flush=True)
    os.kill(os.getpid(), signal.SIGKILL)

handler({"id": "k"}, types.SimpleNamespace(get_remaining_time_in_millis=lambda: 2000))
"""


class Powertools(EntryPoint, RecoveryTest):
    def call(self, effect, event=None, **options):
        return lambda_handler(self.client, self.operation, effect, **options)(event or {"id": "k"}, lambda_context())

    def test_a_killed_function_runs_again_with_the_same_downstream_key(self):
        self.set_policy(**RESEND)
        command = [sys.executable, "-c", KILLED_FUNCTION, self.node.endpoint, self.operation]
        killed = subprocess.run(command, cwd=PACKAGE, capture_output=True, text=True, timeout=LONG_S)
        self.assertEqual(killed.returncode, -signal.SIGKILL, killed.stderr)

        def retry():
            with contextlib.suppress(IdempotencyAlreadyInProgressError):
                return self.call(lambda key: key)

        self.assertEqual(until("the retry runs", retry), killed.stdout)

    def test_labels_and_the_kept_event_change_neither_key_nor_fingerprint(self):
        event = {"id": 7, "headers": {"Authorization": "a", "Accept": "b"}, "cookies": ["c"], "requestContext": {}}
        self.deliver(raising(TimeoutError()), event=event, keep_request=True, labels=lambda it: {"order": it["id"]})
        question = self.question()
        self.assertEqual((question.labels, question.request), ({"order": "7"}, {"id": 7, "headers": {"Accept": "b"}}))
        with self.assertRaises(Exception) as caught:
            self.call(must_not_run, event)
        self.assertIsInstance(caught.exception.__cause__, semel.Indeterminate)


class LapsedLease(RecoveryTest):
    def assert_held_until_resolved(self, call):
        self.set_policy(effect_ms_max=0)

        def crash(*_):
            [found] = self.client.records.list(operation=self.operation)
            self.key = found["record"]["key"]
            down.enter_context(mock.patch.object(self.client._reports, "add"))
            down.enter_context(mock.patch.object(self.client.records, "_call", side_effect=semel.TimedOut(1)))
            raise TimeoutError

        with contextlib.ExitStack() as down, self.assertRaises((TimeoutError, semel.TimedOut)):
            call(crash)
        effect = mock.Mock(return_value="done")

        def retry():
            with contextlib.suppress(Exception):
                call(effect)
            return self.state(self.key) != "in_progress"

        until("the lease has lapsed", retry)
        self.assertEqual((effect.call_count, self.state(self.key)), (0, "indeterminate"))
        self.resolve_no_effect(self.key)
        call(effect)
        effect.assert_called_once()

    def test_middleware(self):
        path, self.operation = f"/{self.operation}", f"POST /{self.operation}"

        def call(effect):
            app = wsgi.IdempotencyMiddleware(lambda *args: Response(effect())(*args), self.client, lease_s=2, **CALLERS)
            WsgiClient(app).post(path, headers={"idempotency-key": "k"}, buffered=True)

        self.assert_held_until_resolved(call)

    def test_import(self):
        self.assert_held_until_resolved(
            lambda effect: import_rows(self.client, self.operation, ["k"], effect, key=str, lease_s=2)
        )

    def test_powertools(self):
        self.assert_held_until_resolved(
            lambda effect: lambda_handler(self.client, self.operation, effect)({"id": 1}, lambda_context(2000))
        )


class Claims(RecoveryTest):
    def claim(self, **options):
        return self.client.claim(self.operation, "k", request=1, **RETRY, **options).claim

    def test_an_unstarted_attempt_is_no_failure_and_an_interrupted_one_may_still_run(self):
        self.claim(begun=True).suspend("timed out", in_flight=True, ended=True)
        self.claim().close()
        with self.assertRaises(KeyboardInterrupt), self.claim(begun=True):
            raise KeyboardInterrupt
        self.assertRaises(semel.InProgress, self.claim)

    def test_the_error_says_whether_a_retry_runs(self):
        for method, advice in [("retry", "retry with the same key"), ("hold", "the key is held")]:
            with self.assertRaisesRegex(semel.Indeterminate, advice):
                with self.client.once(self.operation, method, request=1, on_failure=method):
                    pass

    def test_the_error_says_why_a_key_is_held(self):
        self.set_policy(attempts_max=1)
        self.claim(begun=True).suspend("failed")
        self.assertRaisesRegex(semel.Indeterminate, "as often as the policy's attempts_max", self.claim)

    def test_a_record_without_a_principal_does_not_get_the_default_one(self):
        self.claim(begun=True).suspend("failed")
        self.client.principal = "shop"
        options = {"request": 1, "principal": "", "formerly": self.operation, **RETRY}
        self.assertEqual(self.client.run(f"{self.operation}.new", "k", lambda claim: claim.attempt, **options).value, 2)

    def test_the_service_comes_from_the_environment(self):
        with mock.patch.dict(os.environ, SEMEL_SERVICE="payouts"), semel.Client(self.node.endpoint) as client:
            self.assertRaises(TimeoutError, client.run, self.operation, "k", raising(TimeoutError()), request=1)
        records = self.client.records
        found = [len(list(records.list(operation=self.operation, services=name))) for name in ("pay*", "shop")]
        self.assertEqual(found, [1, 0])
        self.assertRaises(semel.Refused, records.investigate, self.record(), actor="test", services=["shop"])


class Middleware(RecoveryTest):
    """test_middleware.py has the cases for each framework."""

    def setUp(self):
        super().setUp()
        self.path, self.operation = f"/{self.operation}", f"POST /{self.operation}"

    def post(self, app, query="", data=b"\xff", **options):
        http = WsgiClient(wsgi.IdempotencyMiddleware(app, self.client, **options, **CALLERS))
        headers = {"idempotency-key": "k", "authorization": "secret", "x-mode": "live", "content-type": "a/b"}
        return http.post(self.path + query, data=data, headers=headers, buffered=True)

    def test_the_kept_request_has_no_credentials(self):
        query = "?b=%20&access_t%6Fken=secret&a"
        self.post(Response(status=500), query, **KEEP, keep_headers=["X-Mode"], service="shop", **RESEND)
        question, body = self.question(), base64.b64encode(b"\xff").decode()
        headers = {"content-type": "a/b", "x-mode": "live"}
        self.assertEqual(
            question.request,
            {
                "method": "POST",
                "url": f"{self.path}?b=%20&a",
                "headers": headers,
                "body": body,
                "authenticated": False,
                "omitted": ["access_token"],
            },
        )
        self.assertEqual((question.service, question.on_failure), ("shop", "resend"))
        self.assertEqual(self.post(must_not_run, query).json["code"], "outcome_indeterminate")
        self.assertRaises(semel.ConfigurationError, self.post, must_not_run, **KEEP, keep_headers=["Cookie"])

    def test_what_cannot_be_kept_or_resent_is_refused(self):
        for size in (50_000, 70_000):
            self.assertEqual(self.post(must_not_run, data=b"x" * size, **KEEP).status_code, 413)
        with self.assertLogs("semel", "ERROR"):
            self.assertEqual(self.post(must_not_run, on_failure="resend", resend_for_s=1).status_code, 503)

    def test_a_view_that_was_cancelled_by_a_time_out_may_still_run(self):
        async def app(*_):
            await asyncio.wait_for(asyncio.Event().wait(), 0.01)

        scope = {"type": "http", "method": "POST", "path": self.path, "headers": [(b"idempotency-key", b"k")]}
        receive, send = mock.AsyncMock(return_value={"type": "http.request"}), mock.AsyncMock()
        middleware = asgi.IdempotencyMiddleware(app, self.client, **RETRY, **CALLERS)
        self.assertRaises(asyncio.TimeoutError, asyncio.run, middleware(scope, receive, send))
        asyncio.run(middleware(scope, receive, send))
        self.assertEqual(json.loads(send.call_args[0][0]["body"])["code"], "in_progress")
