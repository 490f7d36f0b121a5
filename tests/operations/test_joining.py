"""Nodes whose encryption keys or static tokens differ from the cluster's, and the names of static tokens."""

import re
import shutil
import signal

import pytest
from kit import Node, form, start_cluster, until, write_tokens
from kit.nodes import token


def seal(name):
    return f'seal.key_file = "{name}"'


def flags(nodes):
    return [f"--admin-endpoint={','.join(node.admin for node in nodes)}", f"--token={token('admin')}"]


def finding(box, nodes, check, *more):
    report = box.json("doctor", *flags(nodes), *more, status=None)
    return "\n".join("{status} {summary}".format(**one) for one in report["findings"] if one["check"] == check)


@pytest.fixture
def keys(box):
    """old.keys has key 1, and new.keys has 1 and 2."""
    box.run("keys", "generate", "--out=old.keys")
    shutil.copy(box.dir / "old.keys", box.dir / "new.keys")
    box.run("keys", "generate", "--out=new.keys")


@pytest.mark.usefixtures("keys")
def test_a_node_without_the_key_is_refused(box):
    write_tokens(box, "acme")
    first, second = Node(box, 1, seal("new.keys")).start(), Node(box, 2, seal("old.keys")).start()
    both, members = flags([first, second]), [f"--node={node.member}" for node in (first, second)]
    assert "node 2 lacks encryption key 2" in box.run("cluster", "init", *members, *both, status=1).stderr
    form([first])[0].complete("a")
    assert "node 2 lacks encryption key 2" in box.run("cluster", "add", second.member, *both, status=1).stderr
    assert "keys differ" in finding(box, [first, second], "copies")

    box.run("backup", "--out=backup", "--keyring=ring", *first.admin_flags())
    first.kill()
    shutil.rmtree(first.data)
    first.start()
    assert "backup.keyring_url" in box.run("restore", "backup", *members, *both, status=1).stderr
    error = box.run("restore", "backup", "--keyring=ring", *members, *both, status=1).stderr
    assert "node 2 lacks encryption key 2" in error
    assert first.status()["role"] == "unformed"


@pytest.mark.slow
@pytest.mark.usefixtures("keys")
def test_a_missing_key_is_named_if_the_node_could_not_be_checked_before(box):
    [first] = start_cluster(box, 1, seal("new.keys"))
    second = Node(box, 2, seal("old.keys")).start()
    error = box.run("cluster", "add", second.member, "--wait", *first.admin_flags(), status=1).stderr
    assert "does not serve: node 2 lacks encryption key 2" in error
    second.config = seal("new.keys")
    second.kill().start()
    box.run("cluster", "promote", 2, *first.admin_flags())
    assert second.is_ready()


def test_a_replaced_node_cannot_bring_back_a_deleted_token(box):
    nodes = start_cluster(box)
    assert finding(box, nodes, "copies").startswith("ok")
    lost = nodes[2].kill()
    shutil.rmtree(lost.data)
    current = (box.dir / "tokens.toml").read_text()
    deleted = f'[[token]]\nname = "ann"\ntoken = "{token("ann")}"\ntenant = "acme"\npermissions = ["claim"]\n'
    box.file("stale.toml", current + deleted)
    lost.start(SEMEL_TOKEN_FILE="stale.toml")
    assert "file:ann" in box.run("cluster", "replace", 3, "--force", *flags(nodes), status=1).stderr
    assert "tokens differ" in finding(box, nodes, "copies")
    assert token("acme") not in lost.get("/v1/status").text

    # Neither order nor comments count.
    box.file("stale.toml", "".join(f"# again\n[[token]]{entry}" for entry in reversed(current.split("[[token]]")[1:])))
    lost.kill().start(SEMEL_TOKEN_FILE="stale.toml")
    box.run("cluster", "replace", 3, "--force", *flags(nodes))
    assert lost.is_ready()
    assert finding(box, nodes, "copies").startswith("ok")


@pytest.mark.usefixtures("keys")
def test_members_report_each_others_secrets_and_votes(box):
    def report(count):
        until(lambda: [node.metric("semel_members_with_other_secrets") for node in nodes] == [count] * 2)

    [first] = start_cluster(box, 1, seal("old.keys"))
    own = {name: shutil.copy(box.dir / name, box.dir / f"own-{name}") for name in ("old.keys", "tokens.toml")}
    second = Node(box, 2, seal("own-old.keys")).start(SEMEL_TOKEN_FILE="own-tokens.toml")
    nodes = [first, second]
    box.run("cluster", "add", second.member, *flags(nodes))
    until(lambda: 'semel_member_is_learner{node="1"} 0' in second.get("/metrics").text)
    assert first.metric('semel_member_is_learner{node="2"}') == 1
    one_more = f'[[token]]\ntoken = "{token("ann")}"\npermissions = ["cluster"]\n'
    changes = {"old.keys": (box.dir / "new.keys").read_text(), "tokens.toml": own["tokens.toml"].read_text() + one_more}
    for name, text in changes.items():
        for node, path, count in ((second, own[name], 1), (first, box.dir / name, 0)):
            path.write_text(text)
            node.process.send_signal(signal.SIGHUP)
            report(count)


def test_a_restore_refuses_the_tokens_of_an_old_setup_directory(box):
    def use(text):
        box.file("tokens.toml", text)
        node.process.send_signal(signal.SIGHUP)

    def versions():
        return [line for path in box.dir.glob("backup/lineages/*/static-tokens") for line in path.read_text().split()]

    box.run("setup", "--hosts=a.example", "--no-backup")
    write_tokens(box, "acme")
    guessable = (box.dir / "tokens.toml").read_text()
    old = guessable + (box.dir / "semel-cluster/tokens.toml").read_text()
    new = old.rpartition("[[token]]")[0]
    (box.dir / "backup").mkdir()
    box.file("tokens.toml", new)
    [node] = form([Node(box, 1, f'backup.url = "{box.dir}/backup"').start()])
    [first] = until(versions)
    for text, count in ((old, 2), (guessable, 3)):
        use(text)
        until(lambda count=count: len(versions()) == count)
    assert versions()[2] == "-"
    # Deleting a token that was added leads back to an earlier version.
    use(new)
    until(lambda: versions()[-1] == first and list(box.dir.glob("backup/*/snapshots/*/data/manifest.json")))
    shutil.rmtree(node.stop().data)

    box.file("tokens.toml", old)
    restore = ["restore", box.dir / "backup", f"--node={node.start().member}", *node.admin_flags()]
    assert re.search("had replaced.*file:proxy", box.run(*restore, status=1).stderr)
    assert node.status()["role"] == "unformed"
    use(new)
    until(lambda: node.status()["static_tokens"]["digest"] == first)
    box.run(*restore)


def test_a_static_token_keeps_its_name_when_another_is_deleted(box):
    def write(*holders):
        grant = 'tenant = "acme"\npermissions = ["claim", "reconcile"]'
        names = {"cat": 'name = "cat@example.com"'}
        entries = [f'[[token]]\ntoken = "{token(one)}"\n{names.get(one, "")}\n{grant}\n' for one in holders]
        box.file(
            "tokens.toml", f'[[token]]\ntoken = "{token("admin")}"\npermissions = ["cluster"]\n' + "".join(entries)
        )

    def actor(holder, key):
        node.complete(key, holder)
        return node.call("history", key, holder)["events"][0]["actor"]

    write("ann", "bob", "cat")
    [node] = form([Node(box).start()])
    actors = [actor(holder, holder) for holder in ("ann", "bob", "cat")]
    assert len(set(actors)) == 3 and actors[2] == "file:cat@example.com"
    assert node.status()["static_tokens"]["names"][1:] == actors
    write("bob", "dan")
    node.stop().start().wait_ready()
    assert actor("bob", "later") == actors[1]
    assert actor("dan", "dan") not in actors


@pytest.mark.parametrize(
    "names, message", [(["3"], "line 2: a name"), (["a b"], "a name"), (["a", "a"], "line 6: another")]
)
def test_a_bad_name_is_refused(box, names, message):
    entry = '[[token]]\nname = "{}"\ntoken = "{}"\npermissions = ["cluster"]\n'
    box.file("tokens.toml", "".join(entry.format(name, token(str(at))) for at, name in enumerate(names)))
    assert message in box.run(*Node(box).arguments(), status=2).stderr


@pytest.mark.parametrize("port", ["client", "admin"])
def test_doctor_with_tls_on_only_one_port(box, port):
    box.run("certs", "--out=certs", "--node=1=127.0.0.1")
    write_tokens(box, "acme")
    node = Node(box, 1, f'[tls.{port}]\ncert = "certs/node-1-{port}.pem"\nkey = "certs/node-1-{port}-key.pem"').launch()
    scheme = "https" if port == "admin" else "http"
    options = [f"--admin-endpoint={scheme}://{node.admin}", "--ca=certs/clients-ca.pem", f"--token={token('admin')}"]
    box.run("cluster", "init", "--wait", f"--node={node.member}", *options)

    def tokens():
        return [one for one in box.json("doctor", *options, status=None)["findings"] if one["check"] == "tokens"]

    until(lambda: tokens()[0]["status"] == "ok", "the check of tokens")
