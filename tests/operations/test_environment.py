"""`semel serve` without a file, and one template for all nodes."""

import json
import re
import socket
import ssl
import tomllib

import pytest
from deployment import Node, tls_variables
from kit import ROOT, WAIT_S


def effective(box, *flags, **env):
    return tomllib.loads(box.run("serve", "--print-config", *flags, **env).stdout)


def variables(table, prefix="SEMEL"):
    for key, value in table.items():
        name = f"{prefix}_{key.upper()}"
        yield from variables(value, name) if isinstance(value, dict) else [(name, value)]


def test_every_key_has_a_variable_of_its_own(box):
    printed = re.sub(r"(?m)^# \[\[.*\n(#.*\n)*", "", box.run("serve", "--print-config").stdout)
    defaults = list(variables(tomllib.loads(re.sub(r"(?m)^# (\w+ = )", r"\1", printed))))
    assert len(dict(defaults)) == len(defaults) > 60
    other = {str: lambda _: "007", int: lambda n: n + 1, bool: lambda b: not b, list: lambda _: ["a,b", "c"]}
    wanted = {name: other[type(value)](value) for name, value in defaults}
    wanted.update(SEMEL_LOG_FORMAT="json", SEMEL_NODE_ID_FROM_HOSTNAME=False)
    env = {name: value if isinstance(value, str) else json.dumps(value) for name, value in wanted.items()}
    # Invalid settings are printed too.
    assert dict(variables(effective(box, status=2, **env))) == wanted


def test_flags_override_variables_which_override_the_file(box):
    (box.dir / "c.toml").write_text('data_dir="file"\ncluster_name="file"\n[limits]\nidle_timeout_s="1m30s"')
    config = effective(box, "--config=c.toml", "--data-dir=flag", SEMEL_DATA_DIR="env", SEMEL_CLUSTER_NAME="env\n")
    assert (config["data_dir"], config["cluster_name"], config["limits"]["idle_timeout_s"]) == ("flag", "env", 90)


@pytest.mark.parametrize(
    "tables", ['[{"dns": "a", "permissions": ["cluster"]}]', "[{dns='a',permissions=['cluster']}]"]
)
def test_lists_and_durations(box, tables):
    box.env.update(tls_variables("client"), SEMEL_TLS_CLIENT_CA="ca.pem")
    config = effective(box, SEMEL_AUTH_CERTIFICATE=tables, SEMEL_CONSOLE_HOSTS="a, b", SEMEL_RAFT_ELECTION_MS_MAX="2s")
    assert config["auth"]["certificate"] == [{"dns": "a", "operations": ["*"], "permissions": ["cluster"]}]
    assert (config["console"]["hosts"], config["raft"]["election_ms_max"]) == (["a", "b"], 2000)


def test_a_jwt_mapping_keeps_its_claims_as_written(box):
    rule = {"claims": {"limit_s": "5m"}, "permissions": ["claim"]}
    issuer = {"name": "corp", "issuer": "https://issuer.example", "audience": "semel", "age_max_s": "24h"}
    mapping = json.dumps([{**issuer, "tenant_claim": "org", "tenants": {"org_s": "7up"}, "rule": [rule]}])
    [read] = effective(box, SEMEL_AUTH_ISSUER=mapping)["auth"]["issuer"]
    assert (read["age_max_s"], read["tenants"], read["rule"][0]["claims"]) == (86400, {"org_s": "7up"}, rule["claims"])


def test_variables_of_kubernetes_and_clients_are_ignored(box):
    links = ["PORT", "SERVICE_HOST", "SERVICE_PORT", "SERVICE_PORT_ADMIN", "PORT_7171_TCP", "PORT_7171_TCP_ADDR"]
    names = [service + link for service in ("", "METRICS_", "RAFT_", "BACKUP_", "TLS_PEER_") for link in links]
    names += ["ENDPOINT", "ADMIN_ENDPOINT", "TOKEN", "TENANT", "CA", "CERT", "KEY", "BIN", "VERSION"]
    assert effective(box, **{f"SEMEL_{name}": "tcp://127.0.0.1:1" for name in names}) == effective(box)


def test_placeholders(box):
    env = {"SEMEL_HOSTNAME": "eu1-semel-12.zone3", "SEMEL_CONSOLE_HOSTS": "{hostname},n{node_id},o{ordinal}"}
    env["SEMEL_NODE_ID_FROM_HOSTNAME"] = "True"
    assert effective(box, **env)["console"]["hosts"] == ["eu1-semel-12.zone3", "n13", "o12"]
    assert effective(box, **env, SEMEL_NODE_ID_OFFSET="0")["node_id"] == 12
    assert effective(box, "--node-id=4", **env)["node_id"] == 4
    assert effective(box, "--advertise={hostname}:1")["advertise"] == f"{socket.gethostname()}:1"


@pytest.mark.parametrize(
    "name, value, message",
    [
        ("SEMEL_SEAL_KEYFILE", "k", "did you mean SEMEL_SEAL_KEY_FILE?"),
        ("SEMEL_CLUSTERNAME", "a", "did you mean SEMEL_CLUSTER_NAME?"),
        ("SEMEL_SEAL_KEY_FILE", "", "SEMEL_SEAL_KEY_FILE: `seal.key_file` must name a file"),
        ("SEMEL_RAFT_HEARTBEAT_MS", "0", "SEMEL_RAFT_HEARTBEAT_MS: `raft.heartbeat_ms` is 0"),
        ("SEMEL_RAFT_HEARTBEAT_MS", "soon", "SEMEL_RAFT_HEARTBEAT_MS: expected a number"),
        ("SEMEL_CONSOLE_TWO_PERSON", "maybe", "expected a boolean"),
        ("SEMEL_AUTH_CERTIFICATE", '[{"dsn": "a"}]', "unknown field `dsn`"),
        ("SEMEL_AUTH_CERTIFICATE", "[{", "expected a JSON list"),
        ("SEMEL_HOSTNAME", "semel.zone1", "does not end in a number"),
        ("SEMEL_ADVERTISE", "semel-{id}:7171", "must be HOST:PORT"),
    ],
)
def test_a_mistake_is_named_and_nothing_is_created(box, name, value, message):
    assert message in box.run("serve", status=2, **Node(box, **{name: value}).env).stderr
    assert not list(box.dir.iterdir())


#: What an env file or a platform's form passes on, where a shell would not.
REFUSED = ['"{}"', "'{}'", ' "{}"\r', "“{}”", "{} # a comment", "{}\t#comment\r", '"{}" # both']
TRIMMED = ["{} ", " {}", "{}\r", "\ufeff{}\t\r\n"]


def test_no_setting_takes_quotes_a_comment_or_white_space_for_its_value(box):
    printed = re.sub(r"(?m)^# \[\[.*\n(#.*\n)*", "", box.run("serve", "--print-config").stdout)
    defaults = variables(tomllib.loads(re.sub(r"(?m)^# (\w+ = )", r"\1", printed)))
    others = ("SEMEL_CLUSTER_NAME", "SEMEL_LOG", "SEMEL_LOG_FORMAT", "SEMEL_SEAL_KEY_COMMAND")
    names = [name for name, value in defaults if isinstance(value, str | list) and name not in others]
    assert {"SEMEL_DATA_DIR", "SEMEL_BACKUP_URL", "SEMEL_TLS_PEER_KEY"} < set(names)
    expected = effective(box, status=2, **dict.fromkeys(names, "/a b#c"))
    assert expected["data_dir"] == "/a b#c"
    for form in TRIMMED:
        assert effective(box, status=2, **dict.fromkeys(names, form.format("/a b#c"))) == expected
    for number, name in enumerate(names):
        for form in REFUSED if name == "SEMEL_DATA_DIR" else [REFUSED[number % len(REFUSED)]]:
            error = box.run("serve", status=2, **{name: form.format("hunter2")}).stderr
            assert f"{name}: the value " in error and "hunter2" not in error
    assert not list(box.dir.iterdir())


def test_nor_does_the_variable_of_a_flag(box):
    commands = {
        "list": "ENDPOINT TOKEN CA CERT KEY",
        "doctor": "ADMIN_ENDPOINT",
        "serve": "CONFIG DATA_DIR STORE TOKEN_FILE SINGLE_NODE",
        "dev": "LISTEN PEER_LISTEN ADMIN_LISTEN ADVERTISE PEER_ADVERTISE",
        "reconcile": "RESOLVER_SECRET",
        "verify backup": "BACKUP_ENDPOINT BACKUP_REGION",
    }
    others = "TENANT SERVICE NOTIFY NODE_ID LOG_FORMAT FOLLOW_RESTORES MAINTAIN_SKIP BACKUP_INSTANCE_CREDENTIALS"
    others += " ALLOW_UNENCRYPTED NO_BACKUP"
    documented = re.findall(r"\[env:\s+SEMEL_(\w+)", (ROOT / "docs/reference/cli.md").read_text())
    assert set(documented) <= set(" ".join([*commands.values(), others]).split())
    for command, names in commands.items():
        for name in names.split():
            for form in REFUSED:
                error = box.run(*command.split(), status=2, **{f"SEMEL_{name}": form.format("hunter2")}).stderr
                assert f"SEMEL_{name}: the value " in error and "hunter2" not in error
    box.file("c.toml", "node_id = 7")
    assert [effective(box, SEMEL_CONFIG=form.format("c.toml"))["node_id"] for form in TRIMMED] == [7] * len(TRIMMED)
    assert effective(box, "--data-dir='a' #b ")["data_dir"] == "'a' #b "


@pytest.mark.parametrize("name", ["data ", "data\r", '"data"'])
def test_data_that_an_earlier_release_put_under_such_a_name_is_not_left_behind(box, name):
    (box.dir / name).mkdir()
    assert "move its data" in box.run("serve", "--print-config", status=2, SEMEL_DATA_DIR=name).stderr


def test_the_data_directory_has_no_default_without_a_file(box):
    env = {name: value for name, value in Node(box).env.items() if name != "SEMEL_DATA_DIR"}
    assert "SEMEL_DATA_DIR" in box.run("serve", status=2, **env).stderr


def test_with_a_file_a_misspelling_is_a_warning(box):
    (box.dir / "c.toml").touch()
    assert (
        "SEMEL_SEAL_KEYFILE is not" in Node(box, SEMEL_CONFIG="c.toml", SEMEL_SEAL_KEYFILE="k").start().log.read_text()
    )


def test_one_template_with_group_readable_keys_and_strict_tls(box):
    certs = ["certs", "--out=certs", *(f"--node={n}=127.0.0.1" for n in (1, 2, 3))]
    box.run(*certs)
    box.run("keys", "generate", "--out=seal.keys")
    keys = [box.dir / "seal.keys", *box.dir.glob("certs/*-key.pem")]
    for key in keys:
        key.chmod(0o440)
    box.run(*certs[:3], "--renew")
    box.run("keys", "generate", "--out=seal.keys")
    assert {key.stat().st_mode & 0o777 for key in keys} == {0o440}
    box.env["SEMEL_CA"] = "certs/clients-ca.pem"
    nodes = box.cluster(3, SEMEL_SEAL_KEY_FILE="seal.keys", **tls_variables("client", "peer", "admin"))
    token = box.token("t")
    assert box.json("claim", "op", "key", token)["answer"] == "new"
    assert box.run("run", "op", "other", token, "--", "/bin/echo", "hello").stdout == "hello\n"

    context = ssl.create_default_context(cafile=box.dir / "certs/clients-ca.pem")
    context.verify_flags |= ssl.VERIFY_X509_STRICT  # The default from Python 3.13 on.
    for node in nodes:  # The first has a renewed certificate.
        with socket.create_connection(tuple(node.client.split(":")), WAIT_S) as plain:
            with context.wrap_socket(plain, server_hostname="127.0.0.1") as encrypted:
                assert encrypted.version() == "TLSv1.3"
