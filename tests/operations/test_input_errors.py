"""A mistake in a file or a JSON body is reported by cause, name and line."""

import json
import random
import tomllib
from contextlib import closing
from http.client import HTTPConnection

import pytest
from deployment import Node
from kit import WAIT_S, start_dev, token, write_tokens


@pytest.mark.parametrize(
    "text, message",
    [
        ('store = "rocks"', "`store` must be"),
        ('store = "sled\u00a0"', "no-break"),
        ('node_id = "one" # a\u00a0b', "for `node_id`"),
        ('listen = "7171"', "`listen` must be"),
        ("raft.heartbeat_ms = 0", "`raft.heartbeat_ms` is 0"),
        ('tls.peer.cert = "a.pem"', "needs both"),
        ('backup.url = "ftp://a"', "`backup.url` must be"),
    ],
)
def test_print_config_rejects_what_serve_rejects(box, text, message):
    error = box.run("serve", "--print-config", "--config", box.file("c.toml", f"\n{text}"), status=2).stderr
    assert message in error and "c.toml, line 2" in error


def test_print_config_only_warns_about_what_may_differ_on_the_node(box):
    command = ["serve", "--print-config", "--listen=0.0.0.0:7171"]
    assert "warning" in box.run(*command).stderr
    assert "`store`" in box.run(*command, "--store=rocks", status=2).stderr


def test_files_are_found_in_the_working_directory_then_beside_the_configuration(box):
    (box.dir / "etc/data").mkdir(parents=True)
    box.file("etc/c.toml", 'data_dir = "data"\nseal.key_file = "keys"\nauth.token_file = "tokens"')
    for name in ("etc/keys", "etc/tokens", "keys"):
        box.file(name, "")
    config = tomllib.loads(box.run("serve", "--print-config", "--config=etc/c.toml").stdout)
    assert (config["data_dir"], config["seal"]["key_file"], config["auth"]["token_file"]) == (
        "data",
        "keys",
        "etc/tokens",
    )


@pytest.mark.parametrize("reader", ["SEMEL_CONFIG", "SEMEL_TOKEN_FILE", "SEMEL_SEAL_KEY_FILE", "proxy"])
def test_every_toml_file_names_encodings_and_lookalikes(box, reader):
    proxy = ["proxy", "--config=file", f"--upstream={box.address()}"]
    for text, encoding, line, cause in [
        *[("a = 'secret'", "utf-16", 1, "UTF-16")] * (reader != "SEMEL_TOKEN_FILE"),
        ("a = 'secret'", "utf-16-be", 1, "UTF-16"),
        ("\n# é secret", "cp1252", 2, "as UTF-8"),
        ("\na\u00a0= 'secret'", "utf-8", 2, "no-break"),
        ("a = “secret”", "utf-8-sig", 1, "typographic quotes"),
        ("\r\n\u200ba = 'secret'", "utf-8", 2, "invisible"),
    ]:
        box.file("file", "").write_text(text, encoding)
        error = box.run(
            *(proxy if reader == "proxy" else ["serve"]), status=2, **Node(box, **{reader: "file"}).env
        ).stderr
        assert f"line {line}" in error and cause in error and "secret" not in error


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
def test_a_token_file_is_read_as_its_byte_order_mark_says(box, encoding):
    def save(name, text):
        box.file(name, "").write_text("\ufeff" + text, encoding, newline="\r\n")

    write_tokens(box, "acme")
    save("tokens.toml", (box.dir / "tokens.toml").read_text())
    save("acme.token", token("acme") + "\n")
    save("admin.token", first := f"semel_{'a' * 16}.{'a' * 52}\n")
    node = Node(box, SEMEL_TOKEN_FILE="tokens.toml").start()
    box.run("cluster", "init", "--wait", f"--node={node.member}", *node.admin_flags(), "--admin-token-file=admin.token")
    box.run("token", "list", f"--token={first}", f"--endpoint={node.url}")
    box.run("claim", "pay", "1", "--token=@acme.token", f"--endpoint={node.url}")

    box.run("setup", "--hosts=a", "--no-backup")
    tokens = (box.dir / "semel-cluster/tokens.toml").read_text()
    save("semel-cluster/tokens.toml", tokens)
    box.run("setup", "--renew")
    assert (box.dir / "semel-cluster/node-1/tokens.toml").read_text().split() == tokens.split()


def test_json_errors_name_the_member(box):
    address = start_dev(box).url.removeprefix("http://")

    def detail(body):
        with closing(HTTPConnection(address, timeout=WAIT_S)) as connection:
            connection.request("POST", "/v1/claim", body.encode(), {"content-type": "application/json"})
            return json.load(connection.getresponse())["detail"]

    assert "line 2, column 7 (byte 34), at $.record.key:" in detail('{"record":{"operation":"a",\n"key":k}}')
    assert "at $.record.key: a member name" in detail('{"record":{"key":"a","key":"b"}}')
    assert "at $.record: a member name" in detail('{"record":{"key":"a",}}')
    assert "at $.labels.*:" in detail('{"labels":{"me@example.com":x}}')
    assert "no-break" in detail('{"record":\u00a0{}}')
    large = '{"record":{"operation":"a","key":"b"},"request":{"items":[1,x]}}' + " " * 200_000
    assert "items[1]:" in detail(large)

    choose = random.Random(0).choice
    for _ in range(50):
        text, path = "?", ""
        for depth in range(choose(range(1, 6))):
            sibling = json.dumps(choose(['"],{\\', {"x": ["y"]}, [], 1]))
            text, step = choose(
                [(f"[{sibling},{text}]", "[1]"), (f'{{"s":{sibling},"m{depth}":{text}}}', f".m{depth}")]
            )
            path = step + path
        assert f"at ${path}:" in detail(text)
