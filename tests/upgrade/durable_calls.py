"""Durable calls that stay open, between their two steps, while nodes change their release."""

import uuid
from collections import defaultdict

import pytest
import semel
from kit import until


class DurableCalls:
    def __init__(self, cluster):
        endpoints, token = [node.url for node in cluster.nodes.values()], cluster.token("orders", "finish")
        cluster.wait_for_replication()
        self.client = cluster.box.enter_context(semel.Client(endpoints, token=token))
        self.is_provider_down = False
        #: For each key, the results of its first step and the provider keys that its second step has sent.
        self.reservations, self.charges = defaultdict(list), defaultdict(list)

        @self.client.durable("order")
        def order(steps, name):
            reservation = steps.once("reserve", lambda: self.reserve(name))
            steps.resend("charge", lambda provider_key: self.charge(name, provider_key), within=3600)
            return reservation

        self.call = lambda name: order(name, key=name, principal="ann")

    def reserve(self, name):
        self.reservations[name].append(reservation := uuid.uuid4().hex)
        return reservation

    def charge(self, name, provider_key):
        self.charges[name].append(provider_key)
        if self.is_provider_down:
            raise OSError("the provider is down")

    def open(self, *names):
        self.is_provider_down = True
        for name in names:
            pytest.raises(semel.Pending, self.call, name)
            assert self.charges[name], name
        self.is_provider_down = False

    def retry(self, *names):
        """Each call must resend its charge under the same provider key, and must not reserve again."""
        for name in names:
            sent = len(self.charges[name])
            result = until(lambda name=name: self.call(name), f"the call {name}", tolerate=semel.Pending)
            assert [result] == self.reservations[name]
            assert self.charges[name] == self.charges[name][:1] * (sent + 1)

    def finish_due_and_replay(self):
        """A worker finishes the one call that is left."""
        assert until(self.client.finish_due, "the last call to be due") == 1
        sent = sum(map(len, self.charges.values()))
        assert {name: [self.call(name)] for name in list(self.reservations)} == self.reservations
        assert sum(map(len, self.charges.values())) == sent
        assert all(len(set(keys)) == 1 for keys in self.charges.values())
