"""The client reads the variables that the CLI reads."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import unittest
from pathlib import Path
from unittest import mock

import semel
from semel.powertools import SemelPersistenceLayer

from .node import Node


class Environment(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.node = Node("--tls", "--auth")
        cls.addClassCleanup(cls.node.stop)
        cls.data = Path(cls.node.directory, "data")
        cls.ca = str(cls.data / "certs" / "clients-ca.pem")

    def token(self, tenant):
        with semel.Client(self.node.endpoint, ca=self.ca, token=f"@{self.data}/admin.token") as admin:
            wanted = {"tenant": tenant, "permissions": ["claim"], "operations": ["*"]}
            return admin.records.call("/v1/token/create", wanted)["token"]

    def test_ca_endpoint_list_and_a_renewed_token_file(self):
        file = Path(self.node.directory, "token")
        file.write_text(self.token("a") + "\r\n", "utf-8-sig")
        address = self.node.endpoint.removeprefix("https://")
        with mock.patch.dict(
            os.environ, SEMEL_ENDPOINT=f"{address}, {address},", SEMEL_CA=self.ca, SEMEL_TOKEN=f"@{file}"
        ):
            client = SemelPersistenceLayer().client
        with client:
            self.assertEqual(client.run("op", "k", lambda _: "a", request=1).value, "a")
            file.write_text("")
            self.assertEqual(client.run("op", "k", lambda _: "b", request=1).value, "a")
            file.write_text(self.token("b") + "\r\n", "utf-16")
            self.assertEqual(asyncio.run(semel.AsyncClient(client).run("op", "k", lambda _: "b", request=1)).value, "b")

    def test_a_token_file_is_read_as_its_byte_order_mark_says(self):
        file, token = Path(self.node.directory, "marked-token"), self.token("c")
        for encoding in ("utf-8", "utf-16-le", "utf-16-be"):
            file.write_bytes(f"\ufeff{token}\r\n".encode(encoding))
            with semel.Client(self.node.endpoint, ca=self.ca, token=f"@{file}") as client:
                self.assertFalse(client.run("op", encoding, id, request=1).replayed)

    def test_a_call_that_cannot_read_its_key_asks_for_a_retry(self):
        def answer(error):
            status, headers, _ = semel.http_answer(error)
            return status, headers["semel-error"], headers["x-should-retry"]

        with semel.Client(self.node.endpoint, ca=self.ca, token="expired") as client:
            pay = client.durable("pay")(lambda steps: 1)
            for ask in (pay, pay.start, pay.result):
                with self.assertRaises(semel.Refused) as refused:
                    ask(key="k", principal="ann")
                self.assertEqual(answer(refused.exception), (503, "store_unavailable", "true"))
        with self.assertRaises(semel.ConfigurationError) as closed:
            pay(key="k", principal="ann")
        self.assertEqual(answer(closed.exception), (503, "store_unavailable", "true"))

    def test_a_replaced_ca_file_is_read_again(self):
        file = Path(self.node.directory, "ca.pem")
        file.write_bytes((self.data / "certs" / "peers-ca.pem").read_bytes())
        with semel.Client(self.node.endpoint, ca=str(file), token=self.token("d"), deadline_s=0.2) as client:
            self.assertRaises(semel.Unreachable, client.claim, "op", "k", request=1)
            file.write_bytes(Path(self.ca).read_bytes())
            client.deadline_s = 30
            client.run("op", "k", id, request=1)
            file.write_text("half written")
            self.assertTrue(asyncio.run(semel.AsyncClient(client).run("op", "k", id, request=1)).replayed)

    def test_tls_when_gevent_patches_after_the_client_was_created(self):
        program = f"""
import semel
client = semel.Client({self.node.endpoint!r}, ca={self.ca!r}, token={self.token("e")!r})
import gevent.monkey
gevent.monkey.patch_all()
client.run("op", "k", id, request=1)
assert type(client.transport.nodes.current().idle[0][0].sock).__module__.startswith("gevent")
"""
        subprocess.run([sys.executable, "-c", program], check=True, timeout=120)

    def test_system_roots_are_the_default(self):
        token = self.token("c")
        with semel.Client(self.node.endpoint, token=token, deadline_s=0.5) as client:
            self.assertRaises(semel.Unreachable, client.claim, "op", "k", request=1)
            self.assertRaises(semel.Unreachable, asyncio.run, semel.AsyncClient(client).claim("op", "k", request=1))
        with mock.patch.dict(os.environ, SSL_CERT_FILE=self.ca, SEMEL_TENANT="c"):
            with semel.Client(self.node.endpoint, token=token) as client:
                self.assertEqual(client.run("op", "k", lambda claim: claim.record["tenant"], request=1).value, "c")

    def test_bad_settings_are_named(self):
        absent = str(self.data / "absent")
        for variables, named in [
            ({"SEMEL_TOKEN": f"@{absent}"}, "token.*absent"),
            ({"SEMEL_CA": absent}, "ca.*absent"),
            ({"SEMEL_CERT": absent}, "SEMEL_KEY"),
            ({"SEMEL_CERT": absent, "SEMEL_KEY": absent}, "certificate.*absent"),
        ]:
            with mock.patch.dict(os.environ, variables):
                self.assertRaisesRegex(semel.ConfigurationError, named, semel.Client, self.node.endpoint)
