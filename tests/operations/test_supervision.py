"""What packages and supervisors use: systemd messages, JSON logs, the health probe and man pages."""

import contextlib
import ctypes
import json
import os
import socket
import sys
import tempfile
from pathlib import Path

import pytest
from deployment import Node, eventually
from kit import PROXY_FLAGS, SEMEL, WAIT_S, need

PTRACE_DETACH, PTRACE_SEIZE, PTRACE_INTERRUPT, WAIT_THREADS = 17, 0x4206, 0x4207, 0x40000000


@pytest.fixture
def systemd():
    """The test's own notification socket, and the variables that name it."""
    with tempfile.TemporaryDirectory() as short, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(f"{short}/notify")
        listener.settimeout(WAIT_S)
        yield listener, {"NOTIFY_SOCKET": f"{short}/notify", "WATCHDOG_USEC": "200000"}


@contextlib.contextmanager
def frozen_workers(child):
    """Stops every thread of a child process but its main thread."""
    ptrace = ctypes.CDLL(None).ptrace
    threads = [int(task.name) for task in Path(f"/proc/{child}/task").iterdir() if int(task.name) != child]
    seized = need([thread for thread in threads if ptrace(PTRACE_SEIZE, thread, None, None) == 0], "ptrace")
    with contextlib.ExitStack() as thaw:
        for thread in seized:
            ptrace(PTRACE_INTERRUPT, thread, None, None)
            os.waitpid(thread, WAIT_THREADS)
            thaw.callback(ptrace, PTRACE_DETACH, thread, None, None)
        yield


@pytest.mark.parametrize("command", ["serve", "proxy", "reconcile"])
def test_a_service_notifies_systemd_and_logs_json_without_a_cluster(box, systemd, command):
    listener, env = systemd
    node = Node(box)
    flags = {
        "serve": [],
        "proxy": [
            f"--endpoint={box.address()}",
            f"--upstream={box.address()}",
            f"--listen={node.client}",
            *PROXY_FLAGS,
        ],
        "reconcile": [f"--endpoint={box.address()}", "--service=*", "--exec=true", f"--metrics-listen={node.client}"],
    }
    process = box.spawn(node.name, SEMEL, command, *flags[command], env={"SEMEL_LOG_FORMAT": "json", **env, **node.env})
    assert listener.recv(999).startswith(b"READY=1\nSTATUS=")
    socket.create_connection(tuple(node.client.split(":"))).close()
    assert [listener.recv(999), listener.recv(999)] == [b"WATCHDOG=1\n"] * 2
    process.terminate()
    if command != "reconcile":  # It exits at once.
        eventually(lambda: listener.recv(999) == b"STOPPING=1\n")
    assert process.wait(WAIT_S) == 0
    events = [json.loads(line) for line in node.log.read_text().splitlines()]
    assert all({"timestamp", "level", "target", "fields"} <= event.keys() for event in events)
    assert any(node.client in event["fields"].values() for event in events)


def test_the_watchdog_is_not_pinged_while_the_node_hangs(box, systemd):
    need(sys.platform == "linux", "Linux")
    listener, env = systemd
    node = box.cluster()[0].kill().start(**env)
    eventually(lambda: listener.recv(999) == b"WATCHDOG=1\n")
    with frozen_workers(node.process.pid), pytest.raises(socket.timeout):
        listener.settimeout(0.4)
        for _ in range(1000):  # More than the socket can have queued.
            listener.recv(999)
    listener.settimeout(WAIT_S)
    assert listener.recv(999) == b"WATCHDOG=1\n"


def test_health_tells_alive_from_ready(box):
    node = Node(box)
    box.env["SEMEL_ADMIN_ENDPOINT"] = node.admin
    assert "refused" in box.run("health", status=1).stderr
    node.start()
    assert box.run("health", SEMEL_TOKEN="@absent").stdout == "ok\n"
    assert "unavailable" in box.json("health", "--ready", status=1)["detail"]
    box.init([node])
    assert box.json("health", "--ready") == {"ok": True, "detail": None}


def test_man_pages_name_variables_but_not_their_values(box):
    box.run("man", "--out=man/man1", SEMEL_CA="planted")
    pages = {page.name: page.read_text() for page in (box.dir / "man/man1").iterdir()}
    assert {"semel.1", "semel-serve.1"} < pages.keys() and "semel-man.1" not in pages
    assert "SEMEL_CA" in pages["semel-cluster-init.1"]
    assert not any("planted" in page for page in pages.values())
