"""The files of `semel setup`. tests/deploy runs them."""

import base64
import shlex

import pytest
import tomllib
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
    tokens = {f"app/{name}.token" for name in ("claim", "reconcile", "proxy")}
    assert {name for name, text in secrets.items() if text in node} == own | tokens
    assert not [text for text in (*secrets.values(), S3_SECRET) if text in printed + written["setup.json"]]
    assert not [path for path in box.dir.rglob("*") if path.stat().st_mode & 0o077]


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
    box.run("setup", "--renew")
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
        ([*HOSTS, *S3], "--copy-credentials"),
        ([*HOSTS, S3[0], "--keyring=s3://backups/semel/keys"], "outside"),
        ([*HOSTS, "--backup=backups", S3[1]], "/var/backups/semel"),
    ],
)
def test_a_mistake_is_named_and_nothing_is_written(box, flags, message):
    assert message in box.run("setup", *flags, status=2).stderr
    assert not list(box.dir.iterdir())
