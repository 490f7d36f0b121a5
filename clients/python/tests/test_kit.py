"""The public test kit."""

import asyncio
import os
import socket
import subprocess
import sys
from unittest import mock

import pytest
import semel
from semel.imports import import_rows
from semel.testing import temporary_store
from semel.testing._node import dev_node

from .node import LONG_S, port, until
from .support import must_not_run, raising

BUILT_AT_IMPORT = semel.Client(f"127.0.0.1:{port()}", token="production", cluster_id="production")


def run(handler=id, **options):
    return BUILT_AT_IMPORT.run("op", "k", handler, request=1, **options)


def test_each_test_has_fresh_keys_and_policies_and_keeps_its_tenants_apart():
    for _ in range(2):
        with temporary_store() as store:
            assert [run(tenant=name).replayed for name in (None, "a", "b", "a")] == [False, False, False, True]
            assert asyncio.run(semel.AsyncClient().run("new", "k", must_not_run, request=1, formerly=["op"])).replayed
            assert [one["record"]["tenant"] for one in store.client.records.list(tenant="a")] == ["a"]
            assert store.client.records.get_policy()["policy"]["effect_ms_max"] > 0
            store.client.records.set_policy({"effect_ms_max": 0})


@pytest.mark.parametrize("call", ["claim", "complete"])
def test_a_lost_answer(semel_store, call):
    semel_store.lose_answer(call)
    with mock.patch.object(BUILT_AT_IMPORT.transport, "post", wraps=BUILT_AT_IMPORT.transport.post) as post:
        assert not run().replayed
    assert [one.args[0] for one in post.mock_calls].count(f"/v1/{call}") == 2
    assert run(must_not_run).replayed


def test_a_crash_after_the_effect(semel_store):
    semel_store.crash_after_effect()
    pytest.raises(semel.Unrecorded, run)
    pytest.raises(semel.Indeterminate, run, must_not_run)
    resend = {"key": str, "on_failure": "resend", "resend_for_s": 3600}
    semel_store.crash_after_effect()
    pytest.raises(semel.Unrecorded, import_rows, semel_store.client, "rows", "ab", max, **resend)
    assert import_rows(semel_store.client, "rows", "ab", max, **resend).imported == 2


def test_a_crash_in_a_step_also_ends_the_enclosing_claim(semel_store):
    def step(_):
        pytest.raises(semel.Unrecorded, run, tenant="step")

    semel_store.crash_after_effect()
    pytest.raises(semel.Unrecorded, run, step)
    pytest.raises(semel.Indeterminate, run, must_not_run)


def test_a_store_that_is_down(semel_store):
    claim = BUILT_AT_IMPORT.claim("op", "k", request=1, begun=True).claim
    with semel_store.store_down():
        assert pytest.raises(semel.Refused, run, must_not_run).value.code == "unavailable"
        pytest.raises(semel.Unrecorded, claim.complete, 201)
    assert run(must_not_run).outcome.status == 201


@pytest.mark.parametrize("binary, message", [("no/such/file", "set SEMEL_BIN"), ("false", "did not start")])
def test_a_wrong_binary_is_explained(monkeypatch, binary, message):
    monkeypatch.setenv("SEMEL_BIN", binary)
    with pytest.raises(semel.ConfigurationError, match=message), dev_node():
        pass


def test_the_node_ignores_inherited_settings_and_ends_with_a_killed_test_process(tmp_path):
    program = (
        "import os, semel.testing as t\nwith t.dev_node() as port: print(port, flush=True); os.kill(os.getpid(), 9)"
    )
    env = {**os.environ, "TMPDIR": str(tmp_path), "SEMEL_STORE": "nonsense"}
    node_port = int(
        subprocess.run([sys.executable, "-c", program], env=env, stdout=subprocess.PIPE, timeout=LONG_S).stdout
    )
    until("the directory is gone", lambda: not list(tmp_path.iterdir()))

    def is_closed():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", node_port)) != 0

    until("the node is gone", is_closed)


@pytest.mark.parametrize("step", ["price", "charge", "stock", "ship"])
def test_a_crash_waits_for_the_step_that_it_names(semel_store, step):
    ran = []

    @semel_store.client.durable("checkout")
    def checkout(steps):
        for read, effect in (("price", "charge"), ("stock", "ship")):
            steps.retry(read, lambda read=read: ran.append(read))
            steps.resend(effect, lambda _, effect=effect: ran.append(effect), within=3600)

    semel_store.crash_after_effect(step)
    pytest.raises(semel.Pending, checkout, key="k", principal="ann")
    assert ran[-1] == step
    checkout(key="k", principal="ann")
    assert sorted(ran) == sorted(["price", "charge", "stock", "ship", step])


def test_a_crash_in_an_attempt_that_replays_steps(semel_store):
    ran, paid = [], []

    @semel_store.client.durable("checkout")
    def checkout(steps):
        steps.once("order", lambda: ran.append("order"))
        steps.retry("paid", lambda: ran.append("paid") if paid else raising(semel.Later(3600))())
        steps.resend("ship", lambda _: ran.append("ship"), within=3600)

    pytest.raises(semel.Pending, checkout, key="k", principal="ann")
    paid.append(True)
    for step in ("paid", "ship"):
        semel_store.make_due()
        semel_store.crash_after_effect(step)
        pytest.raises(semel.Pending, checkout, key="k", principal="ann")
        assert ran[-1] == step
    checkout(key="k", principal="ann")
    assert ran == ["order", "paid", "paid", "ship", "ship"]


def test_a_crash_at_a_step_that_never_runs_fails_the_test():
    with pytest.raises(AssertionError, match="tested nothing"), temporary_store() as store:
        store.crash_after_effect("shipp")
        run()
