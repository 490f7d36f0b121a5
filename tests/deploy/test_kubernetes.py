"""Follows docs/operations/kubernetes.md from the install to a restore."""

import json
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import yaml
from containers import GATEWAY, fetch, trusting
from control_plane import ControlPlane
from kit import ROOT, need_tools, s3_variables, start_s3
from kit.manual import code_of
from kubelet import CORE, DOMAIN, Kubelet
from shell import environment, run, until

NODES = ("semel-1", "semel-2", "semel-3")
RELEASE = "semel deploy/helm/semel -n semel -f semel-cluster/values.yaml"
# `helm uninstall --wait` can return while these are terminating, and the next install would then adopt them.
UNINSTALL = (
    "helm uninstall semel -n semel --cascade=foreground; kubectl -n semel wait --for=delete --timeout=5m "
    "statefulset/semel deployment/semel-proxy deployment/semel-reconciler"
)
JOBS = "/apis/batch/v1/namespaces/semel/jobs"
# `kubectl exec` needs a real kubelet, so this enters the pod directly.
PRELUDE = """
set -euo pipefail
kubectl() { if [[ ${3-} == exec ]]; then sh ~/pods/by-name/$4/enter "${@:6}"; else command kubectl "$@"; fi; }
"""


class Shop(BaseHTTPRequestHandler):
    """The proxy's upstream and the reconciler's resolver. It drops the connection after the order "crash"."""

    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"])).decode()
        if self.path == "/resolve":
            verdict = {"verdict": "completed", "evidence": "ledger", "outcome": {"status": 201, "body_text": "found"}}
            answer = json.dumps(verdict if json.loads(body)["record"]["key"] == "crash" else {"verdict": "unknown"})
        else:
            self.server.orders.append(body)
            answer = f"receipt for {body}"
        if body != "crash":
            self.send_response(200)
            self.send_header("content-length", len(answer))
            self.end_headers()
            self.wfile.write(answer.encode())

    def log_message(self, *_):
        pass


class Site:
    """A Kubernetes cluster, a bucket, a shop, and the operator's terminal."""

    def __init__(self, directory, checkout, image, network):
        self.directory, self.network, self.values = directory, network, {}
        network.shared_ports.append(s3 := start_s3(network))
        self.api = ControlPlane(network, directory / "control-plane")
        shop = network.enter_context(ThreadingHTTPServer((GATEWAY, 3000), Shop))
        shop.orders = self.orders = []
        threading.Thread(target=shop.serve_forever).start()
        network.callback(shop.shutdown)
        self.kubelet = network.enter_context(Kubelet(self.api, image, network, directory / "pods"))
        self.kubelet.external = ["orders.shop.svc.cluster.local"]
        (directory / "deploy").symlink_to(ROOT / "deploy")
        self.env = environment(HOME=directory, KUBECONFIG=self.api.kubeconfig, REGISTRY="localhost", **s3_variables(s3))
        self.env["PATH"] = f"{checkout}:{self.env['PATH']}"

    def sh(self, script):
        if self.values:
            (self.directory / "semel-cluster/values.yaml").write_text(yaml.safe_dump(self.values))
        try:
            return run("bash", "-c", PRELUDE + script, cwd=self.directory, env=self.env)
        finally:
            self.check()

    def check(self):
        self.kubelet.raise_errors()
        if incidents := self.kubelet.incidents:
            pytest.fail("\n".join(incidents))

    def until(self, probe, what):
        return until(lambda: self.check() or probe(), what)

    def nodes(self):
        return self.api.items(f"{CORE}/pods?labelSelector=app.kubernetes.io/component=node")

    def addresses(self):
        return {pod["status"].get("podIP") for pod in self.nodes()}

    def admin(self, pod, path):
        name, secrets = f"{pod}.semel-nodes.{DOMAIN}", self.directory / "semel-cluster"
        headers = {"authorization": f"Bearer {(secrets / 'admin.token').read_text().strip()}"}
        tls = trusting((secrets / "app/clients-ca.pem").read_text())
        return fetch(self.network.resolve(name), 7173, path, headers=headers, tls=tls, name=name, timeout=10)

    def status(self, pod):
        return json.loads(self.until(lambda: self.admin(pod, "/v1/status"), f"the status of {pod}")[1])

    def wait_until_ready(self):
        self.until(lambda: all(self.admin(pod, "/readyz")[0] == 200 for pod in NODES), "ready nodes")

    def order(self, key):
        return fetch(self.network.resolve(f"semel-proxy.{DOMAIN}"), 8080, "/orders", key, {"idempotency-key": key})

    def replay_all(self):
        before = list(self.orders)
        assert len(set(before)) == len(before) > 1
        self.until(lambda: self.order("crash") == (201, "found"), "a replay")
        for key in set(before) - {"crash"}:
            assert self.order(key) == (200, f"receipt for {key}")
        assert self.orders == before

    def may_evict(self, pod):
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        return self.api.call("POST", f"{CORE}/pods/{pod}/eviction?dryRun=All", eviction, tolerate=[429])["code"] != 429

    def kill_nodes(self):
        before = self.addresses()
        self.sh(f"kubectl -n semel delete pod --force --grace-period=0 {' '.join(NODES)}")
        self.until(lambda: len(self.addresses() - before - {None}) == 3, "new pods")


def install(site):
    site.sh(code_of("helm-secrets"))
    assert not [name for name in site.kubelet.secret("semel-tls") if "ca-key" in name]
    site.sh("kubectl label namespace semel pod-security.kubernetes.io/enforce=restricted")
    site.values = yaml.safe_load((site.directory / "semel-cluster/values.yaml").read_text())
    site.sh(code_of("helm-install"))
    assert [site.status(pod)["node_id"] for pod in NODES] == [1, 2, 3]
    assert len({pod["spec"]["nodeName"] for pod in site.nodes()}) == 3
    assert "level" in json.loads((site.directory / "pods/by-name/semel-1/log").read_text().splitlines()[0])
    site.until(lambda: site.may_evict("semel-1"), "the disruption budget")


def add_proxy_and_reconciler(site):
    before = site.addresses()
    site.values.update(yaml.safe_load(code_of("helm-proxy")))
    site.sh(code_of("helm-upgrade"))
    assert site.addresses() == before
    assert site.until(lambda: site.order("first"), "the proxy's name") == (200, "receipt for first")
    assert "outcome_indeterminate" in site.order("crash")[1]
    site.replay_all()
    has_snapshot = re.compile(r"^semel_backup_snapshot_age_seconds [1-9]", re.M).search
    site.until(lambda: any(has_snapshot(site.admin(pod, "/metrics")[1]) for pod in NODES), "the first backup")
    site.sh("kubectl -n semel exec semel-2 -- semel doctor")


def scrape(site):
    rendered = site.sh(f"helm template {RELEASE} --set serviceMonitor.enabled=true -s templates/service-monitors.yaml")
    scraped = []
    for monitor in yaml.safe_load_all(rendered):
        [target], options = monitor["spec"]["endpoints"], {}
        if target.get("scheme") == "https":
            ca, name = target["tlsConfig"]["ca"]["secret"], target["tlsConfig"]["serverName"]
            options = {"tls": trusting(site.kubelet.secret(ca["name"])[ca["key"]]), "name": name}
        for labels, ports, endpoint in site.kubelet.endpoints():
            if monitor["spec"]["selector"]["matchLabels"].items() <= labels.items():
                status, text = fetch(endpoint["addresses"][0], ports[target["port"]], target["path"], **options)
                assert status == 200 and "# TYPE semel_" in text
                scraped.append(monitor["metadata"]["name"])
    assert sorted(scraped) == ["semel-node"] * 3 + ["semel-proxy"] * 2 + ["semel-reconciler"]


def roll_under_load(site):
    before = site.addresses()
    site.values["config"] = "[limits]\nwal_segment_bytes = 4194304\n"
    with ThreadPoolExecutor() as pool:
        upgrade = pool.submit(site.sh, code_of("helm-upgrade"))
        while not upgrade.done():
            key = f"order-{len(site.orders)}"
            assert site.order(key) == (200, f"receipt for {key}")
            time.sleep(0.5)
        upgrade.result()
    assert not site.addresses() & before


def restart_all_at_once(site):
    site.kill_nodes()
    site.wait_until_ready()
    site.replay_all()


def lose_one_volume(site):
    site.sh(code_of("helm-delete-volume"))
    site.until(lambda: site.status("semel-2")["role"] == "waiting_for_replace", "the empty node")
    assert site.order("degraded")[0] == 200
    # A 401 would keep clients from trying the other nodes.
    create = "kubectl -n semel exec semel-1 -- semel token create --tenant default --permission claim --json"
    token = json.loads(site.sh(create))["token"]
    assert "unavailable" in site.sh(
        f"! kubectl -n semel exec semel-2 -- semel get a b --timeout=1s --token={token} 2>&1"
    )
    assert not site.may_evict("semel-1")
    time.sleep(10)  # As the manual says.
    site.sh(code_of("helm-replace-node"))
    site.wait_until_ready()
    assert int(site.status("semel-2")["records"]) == len(site.orders)


def lose_all_volumes(site):
    written = time.monotonic()

    def is_backed_up():
        elapsed = time.monotonic() - written
        texts = "".join(site.admin(pod, "/metrics")[1] for pod in NODES)
        return max(map(float, re.findall(r"^semel_backup_age_seconds (\S+)", texts, re.M))) + 2 < elapsed

    site.until(is_backed_up, "the backup")
    site.sh("helm get values semel -n semel --revision 1 -o yaml > first.yaml")
    first = yaml.safe_load_all(site.sh("helm get manifest semel -n semel --revision 1"))
    [stored_job] = [item for item in first if item and item["kind"] == "Job"]
    [job] = site.api.items(JOBS)
    assert job["status"]["succeeded"] == 1
    site.sh("kubectl -n semel delete pvc --all --wait=false")
    site.sh(f"kubectl -n semel delete pod {' '.join(NODES)}")

    def assert_uninitialized():
        for pod in NODES:
            assert site.status(pod)["cluster_id"] is None
            assert site.until(lambda pod=pod: site.admin(pod, "/readyz"), "the probe")[0] == 503

    assert_uninitialized()
    assert site.order("first")[0] == 503
    for script in (
        f"helm upgrade {RELEASE} --set init.until=$(date -u -d '+30 minutes' +%FT%TZ)",
        "helm rollback semel 1 -n semel",
        "helm template semel deploy/helm/semel -n semel -f first.yaml | kubectl apply -f -",
        f"{UNINSTALL}; helm install {RELEASE} -f first.yaml",
    ):
        site.sh(script)
        # The backup would stop an init too, so this checks that none is even tried.
        assert [item["metadata"]["uid"] for item in site.api.items(JOBS)] == [job["metadata"]["uid"]]
        assert_uninitialized()

    def run_copy(name, deadline_s):
        deadline = time.strftime("--not-after=%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + deadline_s))
        copy = json.loads(re.sub(r'--not-after=[^"]+', deadline, json.dumps(stored_job)))
        copy["metadata"]["name"], copy["spec"]["backoffLimit"] = name, 0
        site.api.call("POST", JOBS, copy)
        site.until(lambda: site.api.call("GET", f"{JOBS}/{name}")["status"].get("failed"), f"the Job {name} to fail")
        assert_uninitialized()
        return next(site.directory.glob(f"pods/{name}-*/log")).read_text()

    assert "--not-after" in run_copy("expired", -1)
    assert "--ignore-backup" in run_copy("renewed", 900)


def restore(site):
    site.sh(code_of("helm-restore"))
    site.wait_until_ready()
    site.sh("kubectl -n semel rollout status deployment")
    site.replay_all()
    assert "indeterminate" in site.order("unknown")[1]
    assert "unknown" not in site.orders
    site.sh("kubectl -n semel exec semel-1 -- semel cluster end-quarantine")
    assert site.order("later") == (200, "receipt for later")


def reinstall_on_the_same_volumes(site):
    site.sh(f"{UNINSTALL}; helm install {RELEASE} --wait")
    site.replay_all()


def test_the_manual(tmp_path, checkout, image, network):
    need_tools("helm", "kubectl", "weed", "curl", "jq")
    site = Site(tmp_path, checkout, image, network)
    for stage in (
        install,
        add_proxy_and_reconciler,
        scrape,
        roll_under_load,
        restart_all_at_once,
        lose_one_volume,
        lose_all_volumes,
        restore,
        reinstall_on_the_same_volumes,
    ):
        print(time.strftime("%X"), stage.__name__, flush=True)
        stage(site)
    site.check()
