"""What a command says when it finds no node, or the node refuses its token."""

import re
import socket

import pytest
from kit import PROXY_FLAGS, SEMEL, WAIT_S, start_cluster, start_dev, token, until

#: Through the client library, over HTTP, and on the admin port.
COMMANDS = ["run job k -- true", "reconcile --once --service=shop --exec=true", "list", "cluster snapshot", "doctor"]


def aim(box, client, admin):
    box.env |= {"SEMEL_ENDPOINT": f"http://{client}", "SEMEL_ADMIN_ENDPOINT": f"http://{admin}"}


@pytest.mark.parametrize(
    "line",
    [*COMMANDS, "reconcile --service=shop --exec=true", "get job k", "claim job k", "token list", "backup --now"]
    + ["health", "bench", "cluster transfer 2", "cluster init --wait --node=1=ADDRESS,ADDRESS"],
)
def test_without_a_node_a_command_says_so_before_its_time_is_over(box, line):
    aim(box, address := box.address(), address)
    first, *rest = line.replace("ADDRESS", address).partition(" -- ")
    process = box.spawn("command", SEMEL, *first.split(), "--timeout=1h", *"".join(rest).split())
    until(lambda: re.search(f"{address}.*refused", process.log.read_text()), "the message")


def test_a_proxy_without_a_node_says_so_before_any_request(box):
    flags = [f"--{name}=http://{box.address()}" for name in ("endpoint", "upstream")]
    proxy = box.spawn("proxy", SEMEL, "proxy", f"--listen={box.address()}", *flags, *PROXY_FLAGS)
    proxy.until(lambda: "could not connect to Semel" in proxy.log.read_text(), "the warning")


@pytest.mark.parametrize("line", COMMANDS)
def test_without_a_node_a_command_says_what_to_do(box, line):
    aim(box, address := box.address(), address)
    first, *rest = line.partition(" -- ")
    said = box.run(*first.split(), "--timeout=0s", *"".join(rest).split(), status=3).stderr
    assert "`semel dev`" in said and ("--admin-endpoint" if line in COMMANDS[3:] else "--endpoint") in said


def test_each_mistake_with_a_token_has_its_own_message(box):
    [node] = start_cluster(box, 1)
    aim(box, node.client, node.admin)
    box.file("acme.token", token("acme"))
    box.file("old.token", wrong := "0123456789abcdef0123")
    messages = {
        None: "none was given",
        wrong: "does not accept this token",
        "@old.token": "does not accept the token in old.token",
        "acme.token": "write --token @acme.token",
        "./missing.token": "looks like the path of a file",
    }
    for line in COMMANDS:
        for given, message in messages.items():
            done = box.run(*line.split(), status=None, **({"SEMEL_TOKEN": given} if given else {}))
            said = done.stdout + done.stderr
            assert done.returncode == (2 if given == "acme.token" else 1), (line, said)
            assert message in said and re.search("--token|semel token create", said), (line, said)
            assert wrong not in said and "Bearer" not in said, (line, said)
    box.run(*COMMANDS[0].split(), SEMEL_TOKEN="@acme.token")


@pytest.mark.slow
def test_a_time_out_tells_the_whole_wait(box):
    node = start_dev(box)
    job = ["--drain-timeout=1s", "--lease=5m", "--", "sh", "-c", f"kill -STOP {node.process.pid}"]
    said = box.run("run", "job", "k", f"--endpoint={node.url}", *job, status=74).stderr
    assert "semel get job k" in said
    [waited_ms] = re.findall(r"within (\d+) ms", said)
    assert int(waited_ms) > 10_000, "it has tried for 15 s, and each try took less"


def three_ports(box):
    """The first of three free ports in a row, reserved as by `box.port`."""
    while True:
        first = box.port()
        try:
            for port in (first + 1, first + 2):
                holder = box.enter_context(socket.socket())
                holder.bind(("127.0.0.1", port))
                holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            return first
        except OSError, OverflowError:
            continue


def test_two_development_nodes_need_only_their_own_client_ports(box):
    for name in ("one", "two"):
        port = three_ports(box)
        node = box.spawn(name, SEMEL, "dev", f"--data-dir={name}", f"--listen=127.0.0.1:{port}")
        node.until(lambda node=node: "Ctrl-C" in node.log.read_text(), "its welcome")
        box.run("health", f"--admin-endpoint=127.0.0.1:{port + 2}")
        socket.create_connection(("127.0.0.1", port + 1), WAIT_S).close()
