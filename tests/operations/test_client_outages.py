"""The proxy, `semel run` and `semel reconcile` through outages, restores and signals."""

import json
import shutil
import signal
import ssl
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from pathlib import Path

import pytest
from kit import (
    PROXY_FLAGS,
    SEMEL,
    WAIT_S,
    Ledger,
    Node,
    Relay,
    need,
    request,
    start_cluster,
    start_dev,
    start_mock,
    token,
    until,
)

NO_EFFECT = json.dumps({"verdict": "no_effect", "evidence": "not in the ledger"})


class Proxy:
    def __init__(self, box, nodes, upstream, settings="", *flags):
        self.address, self.metrics = box.address(), box.address()
        name = f"proxy-{self.address[-5:]}"
        config = box.file(f"{name}.toml", f"[proxy]\n{settings}\n")
        flags = [f"--config={config}", f"--listen={self.address}", f"--metrics-listen={self.metrics}", *flags]
        flags += [f"--token={token('acme')}"] if nodes[0].token("acme") else []
        env = {"SEMEL_ENDPOINT": ",".join(node.url for node in nodes)}
        self.process = box.spawn(name, SEMEL, "proxy", f"--upstream={upstream}", *PROXY_FLAGS, *flags, env=env)
        self.process.until(lambda: request(f"{self.metrics}/healthz"))
        self.pool = ThreadPoolExecutor(200)
        box.callback(self.pool.shutdown, wait=False)

    def post(self, key, **headers):
        return request(f"{self.address}/{key}", {}, headers={"idempotency-key": key, **headers})

    def hold(self, ledger, keys):
        """Returns the future responses to requests whose effects have happened."""
        ledger.answering.clear()
        futures = [self.pool.submit(self.post, key) for key in keys]
        until(lambda: {f"/{key}" for key in keys} <= set(ledger.effects), "the effects")
        return futures

    def shows(self, line):
        return f"semel_door_{line}" in request(f"{self.metrics}/metrics").text.splitlines()

    def is_ready(self):
        return request(f"{self.metrics}/readyz").status == 200


def state(node, key):
    return node.api("get", {"record": {"operation": f"POST /{key}", "key": key}})["state"]


@pytest.mark.slow
def test_the_proxy_records_every_response_after_a_loss_of_quorum(box):
    nodes, ledger, keys = start_cluster(box), Ledger(box), [f"k{number}" for number in range(200)]
    proxy = Proxy(box, nodes, ledger.url)
    # In groups, so that a slow machine grants the claims in time.
    futures = [one for start in range(0, len(keys), 20) for one in proxy.hold(ledger, keys[start : start + 20])]
    for node in nodes[1:]:
        node.kill()
    time.sleep(5)
    ledger.answering.set()
    assert {(one.result().status, one.result().headers["semel-effect"]) for one in futures} == {(503, "unknown")}
    assert proxy.shows("reports_queued 200") and proxy.shows("answers_late 200") and proxy.is_ready()
    time.sleep(25)
    nodes[1].start().wait_ready()
    until(lambda: proxy.shows('records_total{record="completed"} 200') and proxy.shows("reports_queued_bytes 0"))
    assert {proxy.post(key).status for key in keys} == {201}
    assert ledger.counts() == {f"/{key}": 1 for key in keys}


@pytest.mark.parametrize("seconds", [0.5, pytest.param(50, marks=pytest.mark.slow)])
def test_a_request_survives_sighup_and_sigterm(box, seconds):
    node, ledger = start_dev(box), Ledger(box)
    proxy = Proxy(box, [node], ledger.url)
    [future] = proxy.hold(ledger, ["k"])
    proxy.process.send_signal(signal.SIGHUP)
    time.sleep(0.2)
    assert proxy.is_ready()
    proxy.process.terminate()
    time.sleep(seconds)
    ledger.answering.set()
    assert (future.result().status, proxy.process.wait(WAIT_S), state(node, "k")) == (201, 0, "completed")


@pytest.mark.slow
def test_a_stopping_proxy_waits_for_the_store_and_names_what_is_left(box):
    node, ledger = start_dev(box), Ledger(box)
    assert "code" not in node.api("policy/set", {"policy": {"lease_ms_default": 6000}})
    patient, hasty = (Proxy(box, [node], ledger.url, settings) for settings in ("", "drain_timeout_s = 1"))
    futures = patient.hold(ledger, ["kept"]) + hasty.hold(ledger, ["lost"])
    node.kill()
    ledger.answering.set()
    assert [future.result().status for future in futures] == [503, 503]
    patient.process.terminate()
    hasty.process.terminate()
    hasty.process.wait(WAIT_S)
    [line] = (line for line in hasty.process.log.read_text().splitlines() if "an outcome was not recorded" in line)
    assert all(word in line for word in ("POST /lost", sha256(b"lost").hexdigest()[:16], "fence", "201"))
    node.start()
    assert (patient.process.wait(WAIT_S), state(node, "kept")) == (0, "completed")


@pytest.mark.slow
def test_the_proxy_follows_a_restore_runs_new_keys_and_never_goes_back(box):
    library = need(next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None), "libfaketime")
    past = {"LD_PRELOAD": str(library), "FAKETIME": "-600", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
    [old], new, ledger = start_cluster(box, 1, env=past), Node(box, name="restored"), Ledger(box)
    resolver, questions = start_mock(box, lambda _: (200, NO_EFFECT))
    plain = Proxy(box, [old, new], ledger.url)
    asking = Proxy(box, [old, new], ledger.url, f'resolver_url = "http://{resolver}/"')
    pinned = Proxy(box, [old, new], ledger.url, "", "--follow-restores=false")
    assert {proxy.post("before").status for proxy in (plain, asking, pinned)} == {201}
    box.run("backup", "--out=copy", *old.admin_flags())
    old.kill()
    now = datetime.now(UTC)
    # Unless the time is confirmed, the store refuses `no_effect` for the first 90 s.
    times = f"--gap-end={(now - timedelta(minutes=5)).isoformat()}", f"--confirm-time={now.isoformat()}"
    box.run("restore", "copy", "--data-dir=restored", *times)
    new.start().wait_ready()

    assert (plain.post("before").status, plain.post("unproven").status, plain.is_ready()) == (201, 409, True)
    assert (pinned.post("before").status, pinned.is_ready()) == (503, False)
    assert "following a restore" in plain.process.log.read_text()

    assert plain.post("proven", **{"idempotency-first-sent": datetime.now(UTC).isoformat()}).status == 201
    keys = [f"new{number}" for number in range(40)]
    assert {response.status for response in asking.pool.map(asking.post, keys)} == {201}
    assert len(questions) == len(keys)

    new.kill()
    old.start().wait_ready()
    assert (plain.post("new0").status, plain.is_ready()) == (503, False)
    new.start().wait_ready()
    assert (plain.post("new0").status, plain.is_ready()) == (201, True)
    assert set(ledger.counts().values()) == {1}


@pytest.mark.slow
def test_the_proxy_leaves_a_silent_node_without_failing_a_request(box):
    node, ledger = start_dev(box), Ledger(box)
    relay = Relay(box, int(node.url.rpartition(":")[2]))
    proxy = Proxy(box, [node], ledger.url, "", f"--endpoint={relay.url},{node.url}")
    assert proxy.post("before").status == 201
    relay.flowing.clear()
    assert proxy.post("after").status == 201 and relay.holding.is_set()
    relay.flowing.set()
    assert proxy.post("after").status == 201
    assert ledger.effects == ["/before", "/after"]


def test_a_renewed_ca_file_is_used_and_a_broken_one_is_not(box):
    node, ledger = start_dev(box), Ledger(box)
    for name in ("old", "new"):
        command = f"req -x509 -newkey ed25519 -nodes -subj /CN={name} -keyout {name}.key -out {name}.pem"
        extensions = "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
        box.run(*command.split(), *extensions.split(), binary="openssl")
    relay = Relay(box, int(ledger.url.rpartition(":")[2]))
    relay.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    relay.tls.load_cert_chain(box.dir / "new.pem", box.dir / "new.key")
    proxy = Proxy(box, [node], relay.url.replace("http", "https"), "", "--upstream-ca=old.pem")
    assert proxy.post("k").status == 502
    shutil.copy(box.dir / "new.pem", box.dir / "old.pem")
    until(lambda: proxy.post("k").status == 201, wait_s=20)
    box.file("old.pem", "half written")
    time.sleep(0.3)
    assert proxy.post("other").status == 201


def test_the_reconciler_survives_sighup_and_finishes_its_question_after_sigterm(box):
    node, answering = start_dev(box), threading.Event()
    resolver, questions = start_mock(box, lambda _: answering.wait(WAIT_S) and (200, NO_EFFECT))
    box.callback(answering.set)
    node.call("suspend", "k", fence=node.claim("k")["fence"])
    process = box.spawn("reconcile", SEMEL, "reconcile", "--service=*", f"--endpoint={node.url}", f"--url={resolver}/")
    process.until(lambda: questions)
    process.send_signal(signal.SIGHUP)
    process.until(lambda: "SIGHUP" in process.log.read_text())
    process.terminate()
    time.sleep(0.3)
    answering.set()
    assert (process.wait(WAIT_S), node.claim("k")["answer"]) == (0, "new")


@pytest.mark.slow
def test_run_waits_for_the_store_unless_it_is_stopped(box):
    node = start_dev(box)

    def start(key, status):
        script = f"touch {key}; until [ -e go ]; do sleep 0.1; done; exit {status}"
        flags = [f"--endpoint={node.url}", "--no-effect-status=3"]
        process = box.spawn(key, SEMEL, "run", "pay", key, *flags, "--", "sh", "-c", script)
        process.until((box.dir / key).exists)
        return process

    done, idle, stopped = start("done", 0), start("idle", 3), start("stopped", 0)
    node.kill()
    box.file("go", "")
    until(lambda: all("not recorded yet" in one.log.read_text() for one in (done, idle, stopped)))
    stopped.terminate()
    assert stopped.wait(WAIT_S) == 74
    node.start()
    assert (done.wait(WAIT_S), node.call("get", "done")["state"]) == (0, "completed")
    assert (idle.wait(WAIT_S), node.claim("idle")["answer"]) == (3, "new")
