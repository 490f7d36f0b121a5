"""Lints and renders the Helm chart. test_kubernetes.py runs it."""

import json
import re
import time

import pytest
import yaml
from kit import SEMEL, need_tools, until
from kit.manual import code_of
from shell import CHART, refused, run

IMAGE = "--set=image.repository=localhost/semel"
PROXY = "proxy.enabled=true,proxy.upstream=http://a,proxy.tokenSecret=a"
EVERYTHING = (
    "--set=serviceMonitor.enabled=true,proxy.enabled=true,proxy.upstream=http://orders,proxy.tokenSecret=claim,"
    "proxy.args={--shared,--release=401},"
    "reconciler.enabled=true,reconciler.args={--url=http://orders/resolve},reconciler.tokenSecret=reconcile,"
    "encryption.secret=keys,backup.url=s3://a/b,backup.keyringUrl=s3://c/d,backup.credentialsSecret=s3"
)


@pytest.fixture(autouse=True)
def helm():
    need_tools("helm")


def deadline(seconds):
    return time.strftime("--set=init.until=%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + seconds))


def render(*flags, release="semel", **options):
    kinds = {}
    for item in yaml.safe_load_all(run("helm", "template", release, CHART, IMAGE, *flags, **options)):
        assert "helm.sh/hook" not in item["metadata"].get("annotations", {})
        kinds.setdefault(item["kind"], []).append(item)
    return kinds


def pods(kinds, *names):
    return [item["spec"]["template"]["spec"] for name in names for item in kinds[name]]


def test_lint():
    assert "0 chart(s) failed" in run("helm", "lint", "--strict", CHART, IMAGE, EVERYTHING, deadline(900))


def test_only_an_install_before_the_deadline_initializes():
    flag = deadline(900)
    [job] = pods(render(flag), "Job")
    assert flag.replace("--set=init.until", "--not-after") in job["containers"][0]["args"]
    for offset in ("+00:00", "+0000"):
        assert pods(render(flag.replace("T", " ").replace("Z", offset)), "Job") == [job]
    for flags in ([], [flag, "--is-upgrade"]):
        assert "Job" not in render(*flags)


def test_the_init_job_waives_only_what_the_values_say():
    for flags, waivers in (([], set()), (["--set=backup.disabled=true"], {"--no-backup"})):
        [job] = pods(render(deadline(900), *flags), "Job")
        assert {"--no-backup", "--ignore-backup", "--allow-unencrypted"} & set(job["containers"][0]["args"]) == waivers


@pytest.mark.parametrize("resolver", ["--url=http://a", "--postgres=@/db", "--mysql=@/db"])
def test_the_reconciler_takes_each_kind_of_resolver(resolver):
    kinds = render(f"--set=reconciler.enabled=true,reconciler.tokenSecret=a,reconciler.args={{{resolver}}}")
    assert resolver in pods(kinds, "Deployment")[0]["containers"][0]["args"]


def test_manifests_do_not_change_with_time():
    flag, passed = deadline(2), time.time() + 2
    before = render(flag)
    until(lambda: time.time() > passed)
    assert render(flag) == before
    assert "ttlSecondsAfterFinished" not in before["Job"][0]["spec"]


def test_a_node_serves_with_the_files_of_cert_manager(box):
    need_tools("openssl")
    kinds = render(EVERYTHING, "--values=-", input=code_of("helm-cert-manager"))
    box.run("certs", "--out=ca", "--node=1=unused")
    secrets = {}
    for spec in (item["spec"] for item in kinds["Certificate"]):
        ca, name = spec["issuerRef"]["name"].replace("semel-", "ca/") + "-ca", spec["secretName"]
        names = [f"DNS:{host}" for host in spec.get("dnsNames", [])] + [f"URI:{uri}" for uri in spec.get("uris", [])]
        usages = [usage.replace(" auth", "Auth") for usage in spec["usages"] if "auth" in usage]
        for command in (
            f"ecparam -genkey -noout -name prime256v1 -out {name}.key",
            f"req -key {name}.key -CA {ca}.pem -CAkey {ca}-key.pem -subj /CN={name} -out {name}.crt "
            f"-addext basicConstraints=CA:FALSE -addext subjectAltName={','.join(names)} "
            f"-addext extendedKeyUsage={','.join(usages)}",
        ):
            box.run(*command.split(), binary="openssl")
        secrets[name] = {"tls.crt": f"{name}.crt", "tls.key": f"{name}.key", "ca.crt": f"{ca}.pem"}
    pod, proxy, _ = pods(kinds, "StatefulSet", "Deployment")
    [sources] = [volume["projected"]["sources"] for volume in pod["volumes"] if volume["name"] == "tls"]
    for secret in (source["secret"] for source in sources):
        for item in secret["items"]:
            (box.dir / item["path"]).symlink_to(secrets[secret["name"]][item["key"]])
    env = {one["name"]: one["value"].rpartition("/")[2] for one in pod["containers"][0]["env"] if "TLS" in one["name"]}
    ports = [
        f"--listen={box.address()}",
        f"--peer-listen={box.address()}",
        f"--admin-listen=127.0.0.1:{(port := box.port())}",
    ]
    box.serve(port, SEMEL, "serve", "--node-id=3", "--data-dir=data", *ports, **env)
    trusted = proxy["volumes"][0]["secret"]
    ca = secrets[trusted["secretName"]][trusted["items"][0]["key"]]
    until(lambda: box.run("health", f"--admin-endpoint=localhost:{port}", f"--ca={ca}"), tolerate=AssertionError)


def test_defaults_are_secure():
    kinds = render(EVERYTHING, deadline(900))
    assert not re.search("insecure|allow_http", json.dumps(kinds), re.I)
    for pod in pods(kinds, "StatefulSet", "Deployment", "Job"):
        assert pod["securityContext"]["runAsNonRoot"] and pod["automountServiceAccountToken"] is False
        assert pod["containers"][0]["securityContext"]["readOnlyRootFilesystem"]
    for pod in pods(kinds, "Deployment", "Job"):
        secrets = [volume["secret"] for volume in pod["volumes"] if "secret" in volume]
        assert {item["key"] for secret in secrets for item in secret["items"]} == {"clients-ca.pem", "token"}
    assert "semel-admin" not in json.dumps(kinds["Deployment"])
    [node] = pods(kinds, "StatefulSet")
    [apart] = node["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    assert apart["labelSelector"] == kinds["StatefulSet"][0]["spec"]["selector"]


def test_a_narrow_network_policy_still_admits_the_charts_own_pods():
    peers = ",".join(f"networkPolicy.{port}From[0].podSelector.matchLabels.a=b" for port in ("admin", "clients"))
    kinds = render(EVERYTHING, deadline(900), f"--set={peers}")

    def ports_open_to(kind):
        labels = kinds[kind][0]["spec"]["template"]["metadata"]["labels"].items()
        return {
            rule["ports"][0]["port"]
            for rule in kinds["NetworkPolicy"][0]["spec"]["ingress"]
            if any(peer["podSelector"]["matchLabels"].items() <= labels for peer in rule["from"])
        }

    assert ports_open_to("StatefulSet") == {7171, 7172, 7173}
    assert ports_open_to("Job") == ports_open_to("Deployment") == {7171, 7173}


def test_only_the_proxy_is_probed_for_readiness():
    probes = [pod["containers"][0]["readinessProbe"] for pod in pods(render(EVERYTHING), "Deployment")]
    assert [probe["httpGet"]["path"] for probe in probes] == ["/readyz", "/metrics"]


def test_job_names_match_the_alert_rules():
    monitors = render(EVERYTHING, release="payments")["ServiceMonitor"]
    node, proxy, reconciler = (item["spec"]["endpoints"][0]["relabelings"][0]["replacement"] for item in monitors)
    assert node.startswith("semel") and proxy == f"{node}-door" and not reconciler.startswith("semel")


def test_optional_values_arrive_unchanged():
    text = '# é: {{ x }}\r\nlog = "a\\\\b"\n---\n'
    extra = {
        "config": text,
        "extraEnv": [{"name": "A", "value": text}],
        "extraVolumes": [{"name": "more", "emptyDir": {}}],
        "extraVolumeMounts": [{"name": "more", "mountPath": "/more"}],
    }
    digest = "sha256:" + "0" * 64
    placement = {"nodeSelector": {"disk": "ssd"}, "tolerations": [{"operator": "Exists"}]}
    values = {**extra, **placement, "proxy": extra, "image": {"digest": digest, "pullSecrets": ["123"]}, "replicas": 5}
    flags = "--set=antiAffinity=preferred,ipv6=true,persistence.storageClass=fast,priorityClassName=high"
    kinds = render(EVERYTHING, deadline(900), flags, "--values=-", input=json.dumps(values), release="a" * 41)
    assert [list(item["data"].values()) for item in kinds["ConfigMap"]] == [[text], [text]]
    assert max(len(item["metadata"]["name"]) for items in kinds.values() for item in items) == 63
    node, proxy, _, job = pods(kinds, "StatefulSet", "Deployment", "Job")
    assert job["containers"][0]["args"][-1].startswith(f"--node=5={'a' * 41}-semel-5.")
    assert "0.0.0.0" not in json.dumps(kinds)
    for pod in (node, proxy):
        [container] = pod["containers"]
        assert container["image"] == f"localhost/semel@{digest}" and pod["imagePullSecrets"] == [{"name": "123"}]
        assert container["env"][-1]["value"] == text and placement.items() <= pod.items()
        assert pod["volumes"][-1]["name"] == container["volumeMounts"][-1]["name"] == "more"


@pytest.mark.parametrize(
    "values, message",
    [
        ("image.repository=", "image.repository is required"),
        ("clusterName=null", "clusterName"),
        ("replicaCount=3", "replicaCount"),
        ("persistence.size=20GB", "size"),
        ("init.until=2999-01-01T00:00:00Z", "at most an hour ahead"),
        ("init.until=15m", "at most an hour ahead"),
        ("tls.certManager.clientsIssuer.name=a", "a different peersIssuer"),
        ("backup.url=/tmp/backups", "s3://"),
        ("backup.credentialsSecret=s3", "backup.url is required"),
        ("backup.url=s3://a,encryption.secret=keys", "backup.keyringUrl is required"),
        ("backup.url=s3://a,backup.endpoint=http://s3", "backup.allowHttp"),
        ("proxy.enabled=true,proxy.tokenSecret=a,proxy.args={--shared,--release=401}", "proxy.upstream is required"),
        (f"{PROXY},proxy.args={{--release=401}}", "credential_headers = "),
        (f"{PROXY},proxy.args={{--shared}}", "release = "),
        (f"{PROXY},proxy.args={{--release=401}},proxy.config=proxy.principal.header='X-User'", "trusted_proxies = "),
        ("proxy.enabled=true,proxy.upstream=http://a", "proxy.tokenSecret is required"),
        ("reconciler.enabled=true,reconciler.tokenSecret=a", "reconciler.args needs"),
    ],
)
def test_bad_values_are_refused(values, message):
    assert message in refused("helm", "template", "semel", CHART, IMAGE, f"--set={values}")
