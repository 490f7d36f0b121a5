"""A node on a platform, with the variables of docs/operations/containers.md."""

import os
import re
import shutil
from urllib.parse import urlencode

import pytest
from deployment import Node, eventually
from kit import SEMEL, request, s3_variables, start_s3
from kit.manual import code_of

VARIABLES, SECRETS, RESTORE = code_of("platform-variables"), code_of("platform-secrets"), code_of("platform-restore")


@pytest.fixture
def node(box):
    node = Node(box)
    node.env = env_file(box) | node.env | {"SEMEL_NOTIFY": "cat >> inbox"}
    return node


def env_file(box):
    """Reads the manual's file as `docker run --env-file` does, which takes all that follows the `=` as the value."""
    path = box.file("semel.env", VARIABLES)
    box.run("-c", SECRETS, binary="sh")
    return dict(line.split("=", 1) for line in path.read_text().splitlines() if line and not line.startswith("#"))


def test_the_manual_s_variables_work_as_an_env_file(box):
    def printed(env, **options):
        done = box.run("serve", "--print-config", **env, **options)
        return re.sub(r"/proc/self/fd/\d+", "", done.stdout) + done.stderr

    env = env_file(box) | s3_variables(box.port())
    expected = printed(env)
    assert 'data_dir = "/var/lib/semel"' in expected and "warning" not in expected
    for end in (" ", "\r", "\t\r\n"):
        assert printed({name: value + end for name, value in env.items()}) == expected
    for name, value in env.items():
        for wrong in (f'"{value}"', f"{value} # a comment"):
            error = printed(env | {name: wrong}, status=None if name.startswith("AWS_") else 2)
            assert name in error and not (name.endswith(("_TOKEN", "_KEY")) and value in error)


def test_the_client_port_of_any_node_answers_health_checks_and_nothing_else(box):
    node = Node(box, SEMEL_CONSOLE_HOSTS="semel.example").start()
    assert [request(node.url + path).status for path in ("/healthz", "/readyz")] == [200, 503]
    assert "not ready" in box.run("health", "--ready", f"--admin-endpoint={node.client}", status=1).stderr
    box.init([node])
    for path in ("/healthz", "/readyz"):
        assert [request(node.url + path, method=method).status for method in ("GET", "HEAD")] == [200, 200]
    assert {request(node.url + path).status for path in ("/metrics", "/v1/status", "/console/sign-in")} == {401}


def test_a_mistake_is_named_before_anything_is_written(box, node):
    box.env.update(s3_variables(box.port()))
    mistakes = [
        *((name, None) for name in node.env if name.endswith(("_TOKEN", "_KEY", "_URL"))),
        ("SEMEL_SINGLE_NODE", None),
        ("SEMEL_BACKUP_URL", "backup"),
        ("SEMEL_ENCRYPTION_KEY", "hunter2"),
        ("SEMEL_APP_TOKEN", "hunter2"),
        ("SEMEL_APP_TOKEN", "$(openssl rand -base64 32) # hunter2"),
        ("SEMEL_APP_TOKEN", node.env["SEMEL_ENCRYPTION_KEY"]),
        ("SEMEL_ADMIN_TOKEN", node.env["SEMEL_APP_TOKEN"]),
        ("SEMEL_NOTIFY", "htps://hunter2"),
    ]
    for name, wrong in mistakes:
        variables = {key: value for key, value in (node.env | {name: wrong}).items() if value}
        error = box.run("serve", status=2, **variables).stderr
        assert name in error and "hunter2" not in error
    assert not node.data.exists()


@pytest.mark.slow
def test_from_the_first_start_to_a_lost_volume(box, node):
    box.env.update(s3_variables(start_s3(box)), SEMEL_ENDPOINT=node.url, SEMEL_ADMIN_ENDPOINT=node.admin)
    app, support, admin = (node.env[f"SEMEL_{name}_TOKEN"] for name in ("APP", "SUPPORT", "ADMIN"))
    key, inbox = node.env["SEMEL_ENCRYPTION_KEY"], box.file("inbox", "")

    def report(token=app):
        return box.run("run", "report", "monday", "--", "date", "+%N", SEMEL_TOKEN=token).stdout

    node.binary = shutil.copy(SEMEL, box.dir)
    node.start().wait_ready()
    # The checks must go on after an upgrade has replaced the file.
    os.replace(shutil.copy(SEMEL, box.dir / "new-semel"), node.binary)
    outcome = report()
    eventually(lambda: "every check passes" in inbox.read_text())
    eventually(lambda: "verified the backup" in node.log.read_text())
    stored = b"".join(path.read_bytes() for path in [node.log, *node.data.rglob("*")] if path.is_file())
    assert not [text for text in (key, app, support, admin, "monday") if text.encode() in stored]

    # As a browser's requests arrive through the platform's load balancer.
    browser = {"host": "semel.example", "origin": "https://semel.example"}
    form = browser | {"content-type": "application/x-www-form-urlencoded"}
    assert request(f"{node.url}/console/records", headers=browser).status == 303
    cookie = request(f"{node.url}/console/session", urlencode({"token": support}).encode(), headers=form).headers
    assert "Secure" in cookie["set-cookie"]
    browser["cookie"] = cookie["set-cookie"].partition(";")[0]
    assert "monday" in request(f"{node.url}/console/records", headers=browser).text
    assert {request(node.url + path, {}).status for path in ("/v1/admin/init", "/v1/admin/restore")} == {401}

    new_key, new_token = "A" * 43 + "=", "n" * 32
    node.env.update(SEMEL_ENCRYPTION_KEY=f"1:{key},2:{new_key}", SEMEL_APP_TOKEN=f"{new_token}, {app}")
    node.kill().start().wait_ready()
    box.run("keys", "rotate", SEMEL_TOKEN=admin)
    assert report() == report(new_token) == outcome
    assert "not initialized" not in node.log.read_text()

    shutil.rmtree(node.stop().data)
    node.start()
    eventually(lambda: "semel restore" in inbox.read_text())
    assert [request(node.url + path).status for path in ("/healthz", "/readyz")] == [200, 503]
    restore = RESTORE.replace("semel", str(SEMEL), 1)
    box.run("-c", re.sub(r"1=\S+", node.member, restore), binary="sh", **node.env)
    node.wait_ready()
    assert report() == outcome
