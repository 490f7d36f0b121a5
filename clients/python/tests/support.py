"""The base class of tests that use the shared node."""

from __future__ import annotations

import os
import shutil
import unittest
import uuid
from pathlib import Path

import semel

from .node import WithNode, scratch, until

PACKAGE = Path(__file__).resolve().parents[1]
#: The least that a route must say about its callers and their login.
CALLERS = {"credential_headers": ["Authorization"], "release": [401]}
SHARED = {"principal": "shared", "release": [401]}


def missing(what):
    """Skips a test that lacks a tool, except in CI."""
    raise (AssertionError if os.environ.get("CI") == "true" else unittest.SkipTest)(f"{what} is not available")


def must_not_run(*_):
    raise AssertionError("the handler ran")


def raising(error):
    def handler(*_):
        raise error

    return handler


class ClientTest(WithNode):
    """Each test gets a client and an operation name of its own."""

    def setUp(self):
        self.client = semel.Client(self.node.endpoint)
        self.addCleanup(self.client.close)
        self.operation = f"op-{uuid.uuid4().hex}"

    def record(self, key="k"):
        return semel.record_id(self.operation, key)

    def state(self, key="k"):
        try:
            return self.client.records.get(self.record(key))["state"]
        except semel.Refused as error:
            self.assertEqual(error.code, "not_found")
            return "absent"

    def wait_for(self, state, key="k"):
        until(f"{key} is {state}", lambda: self.state(key) == state)

    def set_policy(self, **policy):
        self.client.records.set_policy(policy, operation=self.operation)

    def resolve_no_effect(self, key="k"):
        version = self.client.records.get(self.record(key))["version"]
        self.client.records.resolve(self.record(key), version=version, verdict="no_effect", evidence="none", actor="t")

    def assert_in_flight(self, key="k"):
        self.wait_for("indeterminate", key)
        with self.assertRaises(semel.Refused) as caught:
            self.resolve_no_effect(key)
        self.assertEqual(caught.exception.code, "owner_may_act")

    def directory(self):
        path = scratch("semel-py-")
        self.addCleanup(shutil.rmtree, path)
        return Path(path)
