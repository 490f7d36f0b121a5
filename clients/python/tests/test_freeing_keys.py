"""A key is freed only if no effect has happened and none can still happen."""

from __future__ import annotations

import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from unittest import mock

import semel
from aws_lambda_powertools.utilities.idempotency import IdempotencyConfig, idempotent, idempotent_function
from aws_lambda_powertools.utilities.idempotency import exceptions as powertools
from aws_lambda_powertools.utilities.idempotency.serialization.custom_dict import CustomDictSerializer
from semel.powertools import SemelPersistenceLayer

from .node import LONG_S, until
from .support import ClientTest, must_not_run, raising
from .test_transport import Fake, granted, problem


def lambda_context(left_ms=30_000):
    return SimpleNamespace(get_remaining_time_in_millis=lambda: left_ms)


class Client(ClientTest):
    def run_once(self, handler, key="k", **options):
        return self.client.run(self.operation, key, handler, request=1, lease_s=2, **options)

    def claim(self, key="k", **options):
        return self.client.claim(self.operation, key, request=1, lease_s=2, **options).claim

    def test_every_helper_says_that_the_request_may_be_in_flight(self):
        self.assertRaises(TimeoutError, self.run_once, raising(TimeoutError()), "run")
        decorated = self.client.idempotent(self.operation, key=str, lease_s=2)(raising(KeyboardInterrupt()))
        self.assertRaises(KeyboardInterrupt, decorated, "decorator")
        with self.assertRaises(semel.Indeterminate), self.client.once(self.operation, "once", request=1, lease_s=2):
            pass
        self.claim("close", begun=True).close()
        for key in ["run", "decorator", "once", "close"]:
            self.assert_in_flight(key)

    def test_a_bare_suspend_keeps_its_meaning(self):
        self.claim(begun=True).suspend("the provider answered with nonsense")
        self.resolve_no_effect()
        self.assertEqual(self.state(), "absent")

    def test_an_old_server_gets_no_bare_suspend(self):
        old = Fake(
            lambda _, path, body: problem("invalid_argument", 400, False) if "in_flight" in body else granted(body)
        )
        self.addCleanup(old.stop)
        with semel.Client(old.endpoint) as client:
            self.assertRaises(TimeoutError, client.run, "op", "k", raising(TimeoutError()), request=1)
        self.assertEqual([body.get("in_flight") for path, body, _ in old.seen if path == "/v1/suspend"], [True])

    def test_no_effect_from_a_nested_call_frees_only_the_inner_key(self):
        declined = raising(semel.NoEffect("declined"))
        self.assertRaises(semel.NoEffect, self.run_once, lambda _: self.run_once(declined, "inner"))
        self.assertRaises(semel.NoEffect, self.run_once, declined, "later")
        self.assertEqual((self.state("inner"), self.state("later")), ("absent", "absent"))
        self.assert_in_flight()

    def test_a_second_start_does_not_release_what_has_run(self):
        claim = self.claim()
        claim.start()
        claim.renew_until(0)
        self.wait_for("indeterminate")
        self.assertRaises(semel.OwnershipLost, claim.start)
        self.assert_in_flight()

    def test_a_takeover_keeps_what_the_earlier_attempt_left(self):
        self.set_policy(on_failure="resend", resend_for_s=3600)
        for key in ["closed", "declined"]:
            self.client.records.claim(self.record(key), request=1, lease_ms=100)
        self.claim("closed", wait_s=30).close()
        self.assertRaises(semel.NoEffect, self.run_once, raising(semel.NoEffect("declined")), "declined", wait_s=30)
        self.assertEqual((self.state("closed"), self.state("declined")), ("indeterminate", "indeterminate"))

    def test_an_unanswered_takeover_keeps_the_checkpoint(self):
        self.set_policy(on_failure="resend", resend_for_s=3600)
        first = self.claim()
        first.checkpoint("charged", b"ch_1")
        first.renew_until(0)
        with semel.Client(self.node.endpoint) as other:
            send = other.records._post

            def lose_the_grant(*args):
                answer = send(*args)
                if answer["answer"] == "new":
                    raise ConnectionResetError
                return answer

            other.records._post = lose_the_grant
            self.assertRaises(ConnectionResetError, other.claim, self.operation, "k", request=1, wait_s=30)
        self.assertEqual(self.client.records.get(self.record())["checkpoint"]["name"], "charged")

    def test_a_takeover_of_a_staged_claim_can_free_the_key(self):
        self.client.records.claim(self.record(), request=1, lease_ms=100, staged=True)
        self.assertRaises(semel.NoEffect, self.run_once, raising(semel.NoEffect("declined")), wait_s=30)
        self.assertEqual(self.state(), "absent")


class Powertools(ClientTest):
    def handler(self, function, layer=None):
        layer = layer or SemelPersistenceLayer(self.client)
        return idempotent(persistence_store=layer, key_prefix=self.operation)(lambda event, context: function())

    def keys(self):
        return [found["record"]["key"] for found in self.client.records.list(operation=self.operation)]

    def test_an_exception_may_be_in_flight(self):
        for number, error in enumerate([TimeoutError(), semel.NoEffect(" ")], 1):
            self.assertRaises(type(error), self.handler(raising(error)), {"id": number}, lambda_context(2000))
        self.assertEqual(len(self.keys()), 2)
        for key in self.keys():
            self.assert_in_flight(key)

    def test_a_durable_replay_is_refused_before_the_handler_runs(self):
        replay = SimpleNamespace(lambda_context=lambda_context(), state=SimpleNamespace(operations=[1, 2]))

        def first():
            self.assertRaises(
                powertools.IdempotencyAlreadyInProgressError, self.handler(must_not_run), {"id": 1}, replay
            )
            return "first"

        self.handler(first)({"id": 1}, lambda_context())
        self.assertEqual(self.handler(must_not_run)({"id": 1}, replay), "first")

    def test_a_serialization_error_is_not_taken_for_no_effect(self):
        for number, serializer in enumerate([None, CustomDictSerializer(raising(TypeError()), dict)], 1):
            effect = mock.Mock(return_value=object())
            charge = idempotent_function(
                lambda order, effect=effect: effect(),
                data_keyword_argument="order",
                persistence_store=SemelPersistenceLayer(self.client, no_effect=(TypeError,)),
                config=IdempotencyConfig(lambda_context=lambda_context()),
                output_serializer=serializer,
                key_prefix=self.operation,
            )
            for _ in range(2):
                with self.assertRaises(powertools.IdempotencyPersistenceLayerError) as caught:
                    charge(order={"id": number})
            self.assertEqual(effect.call_count, 1)
            self.assertIsInstance(caught.exception.__cause__, semel.NotStored)

    def test_a_late_handler_cannot_release_the_claim_of_its_successor(self):
        self.set_policy(effect_ms_max=0)
        layer, go_on = SemelPersistenceLayer(self.client), threading.Event()

        def late():
            go_on.wait(LONG_S)
            raise semel.NoEffect("gave up")

        def successor():
            go_on.set()
            with contextlib.suppress(Exception):
                first.result()
            return self.state(key)

        with ThreadPoolExecutor(1) as pool:
            first = pool.submit(self.handler(late, layer), {"id": 1}, lambda_context(1000))
            [key] = until("it is claimed", self.keys)
            self.wait_for("indeterminate", key)
            self.resolve_no_effect(key)
            self.assertEqual(self.handler(successor, layer)({"id": 1}, lambda_context()), "in_progress")
