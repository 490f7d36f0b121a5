"""The files of `semel setup`. tests/deploy runs them."""

import base64
import functools
import re
import shlex
import tomllib

import pytest
from kit import S3_SECRET, SEMEL, Ledger, request, s3_variables, start_dev, start_proxy

HOSTS = ["--hosts=a.example,b.example,c.example"]
CHART = ["--kubernetes=shop", "--image=localhost:5000/semel"]
S3 = ["--backup=s3://backups/semel", "--keyring=s3://keyrings/semel"]


@pytest.fixture(autouse=True)
def credentials(box):
    box.env.update(s3_variables(box.port()))


def files(box, directory=""):
    root = box.dir / "semel-cluster" / directory
    return {str(path.relative_to(root)): path.read_text() for path in root.rglob("*") if path.is_file()}


def test_a_host_gets_only_its_own_secrets(box):
    printed = box.run("setup", *HOSTS, *S3, "--copy-credentials").stdout
    written, node = files(box), "".join(files(box, "node-2").values())
    secrets = {name: text.strip() for name, text in written.items() if name.endswith(("-key.pem", ".token"))}
    own = {f"node-2/tls/node-2-{port}-key.pem" for port in ("client", "peer", "admin")}
    tokens = {f"app/{name}.token" for name in ("claim", "reconcile", "proxy", "finish")}
    assert {name for name, text in secrets.items() if text in node} == own | tokens | {"maintain.token"}
    assert not [text for text in (*secrets.values(), S3_SECRET) if text in printed + written["setup.json"]]
    assert not [path for path in box.dir.rglob("*") if path.stat().st_mode & 0o077]


@pytest.mark.parametrize("target, host", [(HOSTS, "c.example"), (CHART, "semel-3.semel-nodes.shop.svc.cluster.local")])
def test_an_application_gets_its_variables_and_follows_a_restore(box, target, host):
    box.run("setup", *target, "--no-backup")
    variables = dict(re.findall(r"^(\w+)=(.*)", files(box)["app/app.env"], re.M))
    assert variables["SEMEL_ENDPOINT"].endswith(f",https://{host}:7171")
    assert {variables["SEMEL_CA"], variables["SEMEL_TOKEN"].removeprefix("@")} <= files(box).keys()
    assert variables["SEMEL_FOLLOW_RESTORES"] == "true"


def test_the_proxys_configuration_requires_a_key_and_a_user(box):
    box.run("setup", *HOSTS, "--no-backup")
    settings, ledger = files(box, "app")["proxy.toml"], Ledger(box)
    assert tomllib.loads(settings)["proxy"]["upgrade"] == "done"
    url = start_proxy(box, start_dev(box).url, ledger.url, settings.replace("[proxy]\n", ""))
    key, user = {"Idempotency-Key": "k"}, {"X-User": "ann"}
    for path in ("/", "/orders/7/pay"):
        statuses = [request(url + path, {}, headers=headers).status for headers in (key, user, key | user, key | user)]
        assert statuses[:2] == [400, 400]
        assert ledger.counts()[path] == 1
    assert request(f"{url}/orders/7", {}, method="PATCH", headers=user).json()["code"] == "key_missing"


@pytest.mark.parametrize("target, renewed", [(HOSTS, ("/tls/node-", "operator.", "operator-")), (CHART, ("tls.yaml",))])
def test_only_certificates_are_ever_replaced(box, target, renewed):
    box.run("setup", *target, *S3, "--copy-credentials")
    for name in files(box):
        if name.endswith((".toml", ".yaml", ".keys")):
            with (box.dir / "semel-cluster" / name).open("a") as file:
                file.write(f"# an edit of {name}\n")
    before = files(box)
    assert "nothing was written" in box.run("setup", *target, "--no-backup", status=1).stderr
    assert files(box) == before
    assert "Refresh that copy" in box.run("setup", "--renew").stdout
    changed = {name for name, _ in files(box).items() ^ before.items()}
    assert changed == {name for name in before if any(part in name for part in renewed)}

    (box.dir / "semel-cluster/seal.keys").unlink()
    assert "seal.keys" in box.run("setup", "--renew", status=1).stderr
    assert "seal.keys" not in files(box)


def test_one_of_several_concurrent_runs_wins(box):
    runs = [box.spawn("setup", SEMEL, "setup", *HOSTS, "--no-backup") for _ in range(3)]
    assert sorted(run.wait() for run in runs) == [0, 1, 1]
    assert len({text for name, text in files(box).items() if name.endswith("seal.keys")}) == 1
    assert not list(box.dir.glob("*.partial"))


def test_new_hosts_join_without_renumbering_the_others(box):
    box.run("setup", *HOSTS, "--no-backup")
    assert "3=c.example" in box.run("setup", "--renew", "--hosts=a.example,c.example", status=2).stderr
    box.run("setup", "--renew", "--hosts=a.example,3=c.example,d.example")
    written = files(box)
    assert written["node-4/seal.keys"] == written["node-1/seal.keys"]
    assert "d.example" in written["admin.env"] and "b.example" not in written["admin.env"]


def test_hosts_and_paths_as_people_type_them(box):
    steps = box.json("setup", "--hosts", "A.Example.,", "[fd00::2], 10.0.0.3,", "--no-backup", "--out=it's $x/new/")[
        "next"
    ]
    assert [shlex.split(step)[3] for step in steps[:3]] == ["a.example:", "[fd00::2]:", "10.0.0.3:"]
    done = box.run("serve", "--print-config", f"--config={shlex.split(steps[1])[2]}/semel.toml")
    config = tomllib.loads(done.stdout)
    assert (config["listen"], done.stderr) == ("[::]:7171", "")
    assert (box.dir / config["tls"]["peer"]["key"]).is_file()
    box.run("-c", steps[-1].replace("semel doctor", 'test -f "$SEMEL_CA"'), binary="bash")


def test_credentials_are_copied_only_on_request(box):
    box.run("setup", *CHART, *S3)
    text = "".join(files(box).values())
    assert S3_SECRET not in text and base64.b64encode(S3_SECRET.encode()).decode() not in text
    assert "expire" in box.run("setup", *HOSTS, *S3, "--copy-credentials", status=2, AWS_SESSION_TOKEN="t").stderr


@pytest.mark.parametrize(
    "flags, message",
    [
        *(
            (["--no-backup", f"--hosts={host}"], "not a host")
            for host in ("a:7171", "me@a", "0.0.0.0", "a;b", "-o", "10.0.0.256")
        ),
        (["--no-backup", "--hosts=a,A"], "twice"),
        (["--no-backup", "--hosts=a,1=b"], "id 1"),
        (["--no-backup", "--hosts=,"], "1 to"),
        (["--no-backup", *HOSTS, "--tenant=a b"], "--tenant"),
        (["--no-backup", *HOSTS, *CHART], "cannot be used with"),
        (["--no-backup", CHART[0]], "--image"),
        (HOSTS, "--no-backup"),
        *((["--no-backup", *HOSTS, f"--notify={text}"], "--notify") for text in ("", "a\nb", "smtp://a")),
        ([*HOSTS, *S3], "--copy-credentials"),
        ([*HOSTS, S3[0], "--keyring=s3://backups/semel/keys"], "outside"),
        ([*HOSTS, "--backup=backups", S3[1]], "/var/backups/semel"),
    ],
)
def test_a_mistake_is_named_and_nothing_is_written(box, flags, message):
    assert message in box.run("setup", *flags, status=2).stderr
    assert not list(box.dir.iterdir())


def test_the_scripts_waive_the_backup_only_if_setup_did(box):
    local = ["--backup=/var/backups/semel/data", "--keyring=/var/backups/semel/ring"]
    for out, backup in {"none": ["--no-backup"], "s3": [*S3, "--copy-credentials"], "local": local}.items():
        steps = box.json("setup", *HOSTS, *backup, f"--out={out}")["next"]
        assert ("--no-backup" in (box.dir / out / "init").read_text()) == (out == "none")
        assert ("touch /var/backups/semel/data/semel-backup" in "".join(steps)) == (out == "local")
    for out, backup in {"chart-none": ["--no-backup"], "chart-s3": S3}.items():
        box.run("setup", *CHART, *backup, f"--out={out}")
        assert ("disabled: true" in (box.dir / out / "values.yaml").read_text()) == (out == "chart-none")


@pytest.mark.parametrize(
    ("target", "ca"), [(HOSTS, "peers"), (HOSTS, "clients"), (HOSTS, "operators"), (CHART, "peers")]
)
def test_a_ca_is_not_replaced_in_one_step(box, target, ca):
    box.run("setup", *target, "--no-backup")
    box.run("setup", *HOSTS, "--no-backup", "--out=new")
    old, new = ((box.dir / name / f"ca/{ca}-ca.pem").read_text() for name in ("semel-cluster", "new"))
    box.file(f"semel-cluster/ca/{ca}-ca-key.pem", (box.dir / f"new/ca/{ca}-ca-key.pem").read_text())
    for bundle in (new, new + old, old + new):
        box.file(f"semel-cluster/ca/{ca}-ca.pem", bundle)
        before = files(box)
        assert f"ca/{ca}-ca.pem" in box.run("setup", "--renew", status=1).stderr
        assert files(box) == before


def edit(box, name, old, new):
    path = box.dir / "semel-cluster" / name
    assert old in path.read_text()
    path.write_text(path.read_text().replace(old, new))


def delete_token(box, name, table="tokens.toml"):
    """Returns the token."""
    token, text = files(box)[f"app/{name}.token"].strip(), files(box)[table]
    edit(box, table, "[[token]]" + next(entry for entry in text.split("[[token]]") if token in entry), "")
    return token


def handed_out(box):
    """All that the nodes get, with the Secrets decoded."""
    texts = {name: text for name, text in files(box).items() if name.startswith(("node-", "secrets/"))}
    decode = functools.partial(
        re.sub, r'(?m)(?<=: )"([\w+/=]{16,})"$', lambda found: base64.b64decode(found[1]).decode()
    )
    return {name: decode(text) if name.endswith(".yaml") else text for name, text in texts.items()}


def as_release_0_3(box):
    """That release kept no history, gave tokens no names, and had no `finish` or `maintain`."""
    root = box.dir / "semel-cluster"
    for path in [*root.rglob("history"), *root.rglob("finish.*"), *root.glob("maintain.token")]:
        path.unlink()
    for path in root.rglob("tokens.toml"):
        text = re.sub(r'\[\[token]]\nname = "(finish|maintain)"\n(.+\n)+', "", path.read_text())
        path.write_text(re.sub(r'(?m)^name = .*\n|, "finish"', "", text))
    for path in root.glob("secrets/admin.yaml"):
        table = base64.b64encode((root / "tokens.toml").read_bytes()).decode()
        path.write_text(re.sub(r"tokens.toml: .*", f'tokens.toml: "{table}"', path.read_text()))


@pytest.mark.parametrize("is_old", [False, True])
@pytest.mark.parametrize("target, holders", [(HOSTS, 3), (CHART, 1)])
def test_a_renewal_updates_every_copy(box, target, holders, is_old):
    box.run("setup", *target, *S3, "--copy-credentials")
    if is_old:
        as_release_0_3(box)
    first_key = files(box)["seal.keys"]
    box.run("keys", "generate", "--out=semel-cluster/seal.keys")
    edit(box, "seal.keys", first_key, "")
    token = delete_token(box, "proxy")
    edit(box, "semel.env", S3_SECRET, "another-secret")
    notes = box.run("setup", "--renew").stderr
    assert "app/proxy.token is revoked" in notes
    copies = handed_out(box)
    assert {name for name, text in copies.items() if token in text} <= {"secrets/proxy.yaml"}
    assert sum(files(box)["seal.keys"] in text for text in copies.values()) == holders
    assert [text.strip() for text in files(box, "retired").values()] == [first_key.strip()]
    # Without a history, an edit of the copy can't be told from one of the original.
    assert sum("another-secret" in text for text in copies.values()) == (0 if is_old else holders)
    assert notes.count("differs from semel-cluster/semel.env") == (holders if is_old else 0)


@pytest.mark.parametrize("is_old", [False, True])
def test_an_edited_copy_is_kept_and_named(box, is_old):
    box.run("setup", *HOSTS, "--no-backup")
    if is_old:
        as_release_0_3(box)
    delete_token(box, "claim", "node-2/tokens.toml")
    box.run("keys", "generate", "--out=semel-cluster/node-3/seal.keys")
    before = files(box)
    for _ in range(2):
        error = box.run("setup", "--renew", status=1).stderr
        for name in ("node-2/tokens.toml", "node-3/seal.keys"):
            assert name in error and files(box)[name] == before[name]
    assert files(box)["operator.pem"] != before["operator.pem"]
    for name in ("node-2/tokens.toml", "node-3/seal.keys"):
        (box.dir / "semel-cluster" / name).unlink()
    box.run("setup", "--renew")


@pytest.mark.parametrize("name, old, new", [("tokens.toml", '["claim"', '["clam"'), ("seal.keys", "id = 1", "id = 0")])
def test_a_broken_original_reaches_no_node(box, name, old, new):
    box.run("setup", *HOSTS, "--no-backup")
    edit(box, name, old, new)
    before = files(box)
    assert f"nothing was written: semel-cluster/{name}" in box.run("setup", "--renew", status=1).stderr
    assert files(box) == before


def test_a_changed_token_reaches_its_file_and_secret(box):
    box.run("setup", *CHART, "--no-backup")
    edit(box, "secrets/claim.yaml", "metadata:\n", "metadata:\n  labels: { team: shop }\n")
    edit(box, "tokens.toml", files(box)["app/claim.token"].strip(), "a-new-token-for-the-shop")
    edit(box, "values.yaml", "20Gi", "50Gi")
    box.run("setup", "--renew", "--replicas=5")
    assert files(box)["app/claim.token"] == "a-new-token-for-the-shop\n"
    assert re.search("team: shop.*a-new-token-for-the-shop", handed_out(box)["secrets/claim.yaml"], re.S)
    assert re.search("replicas: 5\n.*50Gi", files(box)["values.yaml"], re.S)


def test_a_new_name_reaches_an_edited_configuration(box):
    box.run("setup", *HOSTS, "--no-backup")
    edit(box, "node-1/semel.toml", "/var/lib/semel", "/data")
    edit(box, "node-2/semel.toml", '["b.example"]', '["b.example", "console.example"]')
    done = box.run("setup", "--renew", "--hosts=x.example,y.example,c.example,d.example")
    config = tomllib.loads(files(box)["node-1/semel.toml"])
    assert (config["data_dir"], config["console"]["hosts"]) == ("/data", ["x.example"])
    assert 'node-2/semel.toml was edited, and is stale; it needs: hosts = ["y.example"]' in done.stderr
    assert "set-address '1=x.example:7172,x.example:7171' '2=y.example" in done.stdout
    assert "cluster add '4=d.example:7172,d.example:7171' && semel cluster promote 4" in done.stdout


def test_a_renewal_finds_the_directory_in_use(box):
    box.run("setup", *HOSTS, "--no-backup", "--out=elsewhere")
    assert box.json("setup", "--renew", SEMEL_CA="elsewhere/ca/clients-ca.pem")["path"] == str(box.dir / "elsewhere")


def test_a_backup_that_is_not_mounted_is_not_called_damaged(box):
    for command in (["restore", "unmounted", "--data-dir=new"], ["verify", "unmounted"]):
        assert "does not exist on this machine" in box.run(*command, status=1).stderr
    assert not (box.dir / "new").exists()


def test_an_upgraded_directory_gets_the_new_tokens_once(box):
    box.run("setup", *HOSTS, "--no-backup", "--tenant=acme")
    as_release_0_3(box)
    assert 'add "finish"' in box.run("setup", "--renew").stderr
    assert "maintain.token" not in files(box)
    box.run("setup", "--renew", "--notify=cat")
    written = files(box)
    # Nodes that are not upgraded yet reject a name, and the `finish` permission.
    permissions = ["claim", "reconcile", "read_outcomes"]
    assert tomllib.loads(written["node-2/tokens.toml"])["token"][3:] == [
        {"token": written["app/finish.token"].strip(), "tenant": "acme", "permissions": permissions},
        {"token": written["maintain.token"].strip(), "permissions": ["cluster"]},
    ]
    revoked = delete_token(box, "finish")
    (box.dir / "semel-cluster/app/finish.token").unlink()
    box.run("setup", "--renew")
    assert revoked not in "".join(files(box).values())


def test_localhost_cannot_have_peers_on_other_hosts(box):
    box.run("setup", "--hosts=localhost", "--no-backup")
    assert "can't reach localhost" in box.run("setup", "--renew", "--hosts=localhost,b.example", status=2).stderr
