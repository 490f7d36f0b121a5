"""Installs and upgrades the chart against a real control plane on loopback. Only test_kubernetes.py runs its pods."""

import base64
import json
import re

import yaml
from control_plane import ControlPlane
from kit import ROOT, SEMEL, need_tools, s3_variables
from kit.manual import code_of
from kubelet import CORE
from shell import until

ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount"
NODES = "/apis/apps/v1/namespaces/semel/statefulsets/semel"
RENEWAL = code_of("helm-renew")


class Terminal:
    def __init__(self, box):
        self.box, self.api = box, ControlPlane(box, box.dir / "control-plane")
        (box.dir / "deploy").symlink_to(ROOT / "deploy")
        box.env.update(HOME=str(box.dir), KUBECONFIG=str(self.api.kubeconfig), REGISTRY="localhost:5000")
        box.env.update(s3_variables(box.port()), PATH=f"{SEMEL.parent}:{box.env['PATH']}")

    def sh(self, script, status=0):
        return self.box.run("-eo", "pipefail", "-c", script, binary="bash", status=status)

    def follow(self, script, status=0):
        return self.sh(script.replace(" --wait", ""), status)

    def upgrade(self, status=0, **values):
        path = self.box.dir / "semel-cluster/values.yaml"
        path.write_text(yaml.safe_dump(yaml.safe_load(path.read_text()) | values))
        return self.follow(code_of("helm-upgrade"), status=status)

    def nodes(self):
        path = f"{CORE}/pods?labelSelector=app.kubernetes.io/component=node"
        return until(lambda: len(pods := self.api.items(path)) == 3 and pods, "three pods")

    def report(self, *are_ready):
        """Sets the readiness of the three pods, as their kubelets would."""
        for pod, is_ready in zip(self.nodes(), are_ready, strict=True):
            status = {"phase": "Running", "conditions": [{"type": "Ready", "status": str(is_ready)}]}
            status["conditions"][0]["lastTransitionTime"] = "2020-01-01T00:00:00Z"
            self.api.call("PATCH", f"{CORE}/pods/{pod['metadata']['name']}/status", {"status": status})
        until(lambda: self.api.call("GET", NODES)["status"].get("readyReplicas", 0) == sum(are_ready), "the count")

    def pod_ids(self):
        return [pod["metadata"]["uid"] for pod in self.nodes()]

    def secrets(self):
        return {item["metadata"]["name"]: item["data"] for item in self.api.items(f"{CORE}/secrets")}


def install(site):
    metadata = {"name": "disks", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
    disks = {"metadata": metadata, "provisioner": "test", "allowVolumeExpansion": True}
    site.api.call("POST", "/apis/storage.k8s.io/v1/storageclasses", disks)
    site.follow(code_of("helm-secrets"))
    site.sh("kubectl label namespace semel pod-security.kubernetes.io/enforce=restricted")
    site.follow(code_of("helm-install"))
    site.upgrade(**yaml.safe_load(code_of("helm-proxy")))
    secrets = site.secrets()
    for pod in until(lambda: len(pods := site.api.items(f"{CORE}/pods")) == 7 and pods, "all pods"):
        assert ACCOUNT not in json.dumps(pod)
        for secret in (volume["secret"] for volume in pod["spec"]["volumes"] if "secret" in volume):
            assert {item["key"] for item in secret.get("items", [])} <= secrets[secret["secretName"]].keys()
    site.follow(RENEWAL)
    assert [name for name, data in site.secrets().items() if data != secrets[name]] == ["semel-tls"]


def grow_the_volumes(site):
    before, claims = [pod["metadata"]["uid"] for pod in site.nodes()], f"{CORE}/persistentvolumeclaims"
    for name in "abc":
        spec = {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "20Gi"}, "storageClassName": "disks"}
        spec["csi"] = {"driver": "test", "volumeHandle": name}
        site.api.call("POST", "/api/v1/persistentvolumes", {"metadata": {"name": name}, "spec": spec})
    until(lambda: all(claim["status"]["phase"] == "Bound" for claim in site.api.items(claims)), "bound claims")
    site.upgrade(persistence={"size": "20480Mi"})
    for change in ({"storageClass": "other"}, {"size": "50Gi"}):
        assert "#grow-the-volumes" in site.upgrade(status=1, persistence=change).stderr
    site.follow(code_of("helm-grow-volumes"))
    site.upgrade()
    until(lambda: site.api.call("GET", NODES)["status"].get("updatedReplicas") == 3, "adopted pods")
    assert [pod["metadata"]["uid"] for pod in site.nodes()] == before
    assert {claim["spec"]["resources"]["requests"]["storage"] for claim in site.api.items(claims)} == {"50Gi"}


def accept_service_accounts(site):
    config = code_of("kubernetes-issuer")
    site.upgrade(config=config)
    site.sh("kubectl -n semel delete pod semel-3")
    until(lambda: ACCOUNT in json.dumps(site.nodes()[2]["spec"]["containers"][0]["volumeMounts"]), "the mount")
    site.box.file("c.toml", config.replace(ACCOUNT, ".").replace("kubernetes.default.svc/", "127.0.0.1:6443/"))
    grant = site.sh("""
        kubectl -n semel create token semel > token; cp control-plane/cert.pem ca.crt
        kubectl create namespace shop; kubectl -n shop create serviceaccount orders
        semel token check --config c.toml $(kubectl -n shop create token orders --audience semel)
    """)
    assert "k8s-shop" in grant.stdout


def sync_like_argo_cd(site):
    site.sh("kubectl create namespace gitops")
    render = (
        "helm template semel deploy/helm/semel -n gitops -f semel-cluster/values.yaml "
        "--set tls.certManager.clientsIssuer.name=a,tls.certManager.peersIssuer.name=b "
        "-s templates/nodes.yaml -s templates/init-job.yaml --set init.until=2020-01-01T00:00:00Z"
    )
    for tag in ("old", "new"):
        site.sh(f"{render},image.tag={tag} > all.yaml")
        site.sh("kubectl apply --server-side -f all.yaml; kubectl diff --server-side -f all.yaml")


def test_the_secrets_follow_the_directory(network):
    need_tools("helm", "kubectl")
    site = Terminal(network)
    site.follow(code_of("helm-secrets"))
    site.follow(code_of("helm-install"))
    # No pod runs here, so a rollout would never finish.
    script = f'#!/bin/sh\n[ "$3 $4" = "rollout status" ] || PATH={network.env["PATH"]} exec kubectl "$@"\n'
    (network.dir / "bin").mkdir()
    network.file("bin/kubectl", script).chmod(0o755)
    network.env["PATH"] = f"{network.dir}/bin:{network.env['PATH']}"
    directory = network.dir / "semel-cluster"

    def live(secret, name):
        return base64.b64decode(site.secrets()[f"semel-{secret}"][name]).decode()

    def has_restarted():
        return "restartedAt" in json.dumps(site.api.call("GET", NODES))

    site.sh("cp -a semel-cluster old")
    table = (directory / "tokens.toml").read_text()
    (directory / "tokens.toml").write_text(re.sub(r'\[\[token]]\nname = "proxy"[^[]*\[.*\n', "", table))
    site.follow(RENEWAL)
    assert '"proxy"' not in live("admin", "tokens.toml") and '"claim"' in live("admin", "tokens.toml")
    assert "newer than" in site.sh("sh old/install", status=1).stderr
    assert not has_restarted()

    site.sh("semel keys generate --out semel-cluster/seal.keys")
    site.follow(RENEWAL)
    assert live("keys", "seal.keys") == (directory / "seal.keys").read_text()
    assert has_restarted()

    site.sh("""
        cp semel-cluster/seal.keys by-hand; semel keys generate --out by-hand
        kubectl -n semel create secret generic semel-keys --from-file=seal.keys=by-hand --dry-run=client -o yaml |
            kubectl replace -f -
    """)
    assert "semel-keys: it was edited" in site.follow(RENEWAL, status=1).stderr
    assert "id = 3" in live("keys", "seal.keys")
    site.sh("cp by-hand semel-cluster/seal.keys")
    site.follow(RENEWAL)

    for step in (code_of("ca-add"), code_of("ca-switch"), code_of("ca-remove")):
        site.sh(step)
        site.follow(RENEWAL)
        assert live("tls", "peers-ca.pem") == (directory / "ca/peers-ca.pem").read_text()

    site.sh("semel setup --kubernetes semel --image localhost/semel --no-backup --out other")
    assert "another cluster" in site.sh("sh other/install --force", status=1).stderr


def test_no_working_node_is_restarted_while_another_is_down(network):
    need_tools("helm", "kubectl")
    site = Terminal(network)
    site.follow(code_of("helm-secrets"))
    site.follow(code_of("helm-install"))
    before = site.pod_ids()

    def wait_until_replaced(*expected):
        until(lambda: tuple(map(str.__ne__, site.pod_ids(), before, strict=True)) == expected, f"new pods: {expected}")

    for are_ready in ((True, False, True), (False, True, True)):
        site.report(*are_ready)
        assert "#upgrade-while-a-node-is-down" in site.upgrade(status=1, logFormat="text").stderr
    site.sh("semel keys generate --out semel-cluster/seal.keys")
    assert "rollout restart" in site.follow(RENEWAL, status=1).stderr
    assert site.pod_ids() == before

    site.follow(code_of("helm-upgrade-one"))
    wait_until_replaced(True, False, False)
    site.report(True, True, True)
    site.follow(code_of("helm-upgrade-rest"))
    wait_until_replaced(True, False, True)

    # The restarted last pod is unready, as after a bad setting. The correction replaces only that pod.
    before = site.pod_ids()
    site.upgrade(logFormat="json", config="# corrected")
    wait_until_replaced(False, False, True)


def test_install_and_upgrade(network):
    need_tools("helm", "kubectl")
    site = Terminal(network)
    for stage in (install, grow_the_volumes, accept_service_accounts, sync_like_argo_cd):
        stage(site)
