"""Stands in for the kubelets, the volume provisioner and the DNS add-on of one namespace."""

import base64
import http.client
import os
import ssl
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

from containers import GATEWAY, Container, fetch

CORE = "/api/v1/namespaces/semel"
DOMAIN = "semel.svc.cluster.local"
TICK_S = 0.5
GONE = (404, 409)
# Like the real kubelet, probes don't verify certificates.
PROBE_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
PROBE_TLS.check_hostname, PROBE_TLS.verify_mode = False, ssl.CERT_NONE


class Kubelet(ExitStack):
    def __init__(self, api, image, network, directory):
        super().__init__()
        self.api, self.image, self.network, self.directory = api, image, network, directory
        # Names of the test's own servers.
        self.external = []
        # Each crash, failed liveness probe and unclean exit of a long-running pod.
        self.incidents = []
        self.pods = {}
        self.stopping = threading.Event()
        (directory / "by-name").mkdir(parents=True)
        for name in ("machine-a", "machine-b", "machine-c"):
            metadata = {"name": name, "labels": {"kubernetes.io/hostname": name}}
            capacity = {"cpu": "8", "memory": "16Gi", "pods": "50"}
            api.call("POST", "/api/v1/nodes", {"metadata": metadata, "status": {"capacity": capacity}})
        self.tasks = []
        self.callback(self.raise_errors)
        self.pool = self.enter_context(ThreadPoolExecutor(32))
        self.callback(self.stopping.set)
        self.tasks.append(self.pool.submit(self.watch))

    def raise_errors(self):
        for task in self.tasks:
            if task.done():
                task.result()

    def watch(self):
        while not self.stopping.wait(TICK_S):
            self.provision()
            self.publish_names()
            present = {pod["metadata"]["uid"]: pod for pod in self.api.items(f"{CORE}/pods")}
            for uid, manifest in present.items():
                if uid not in self.pods and "nodeName" in manifest["spec"]:
                    self.pods[uid] = Pod(self, manifest)
                    self.tasks.append(self.pool.submit(self.pods[uid].run))
            for uid, pod in self.pods.items():
                pod.grace_s = present[uid]["metadata"].get("deletionGracePeriodSeconds") if uid in present else 0

    def provision(self):
        for claim in self.api.items(f"{CORE}/persistentvolumeclaims"):
            path = self.directory / claim["metadata"]["uid"]
            if not path.exists():
                (path / "lost+found").mkdir(0o700, parents=True)
                spec = {
                    "accessModes": claim["spec"]["accessModes"],
                    "capacity": claim["spec"]["resources"]["requests"],
                    "claimRef": {key: claim["metadata"][key] for key in ("name", "namespace", "uid")},
                    "hostPath": {"path": str(path)},
                }
                self.api.call("POST", "/api/v1/persistentvolumes", {"metadata": {"name": path.name}, "spec": spec})

    def endpoints(self):
        """Yields the labels of a Service, its ports, and one of its ready endpoints."""
        for group in self.api.items("/apis/discovery.k8s.io/v1/namespaces/semel/endpointslices"):
            for endpoint in group["endpoints"] or []:
                if endpoint["conditions"]["ready"]:
                    yield group["metadata"]["labels"], {port["name"]: port["port"] for port in group["ports"]}, endpoint

    def publish_names(self):
        """Without kube-proxy, every Service resolves like a headless one."""
        records = [(name, GATEWAY) for name in self.external]
        for labels, _, endpoint in self.endpoints():
            service, [address] = f"{labels['kubernetes.io/service-name']}.{DOMAIN}", endpoint["addresses"]
            records.append((service, address))
            if "hostname" in endpoint:
                records.append((f"{endpoint['hostname']}.{service}", address))
        self.network.publish(records)

    def secret(self, name):
        data = self.api.call("GET", f"{CORE}/secrets/{name}")["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}


class Pod:
    def __init__(self, kubelet, manifest):
        self.kubelet, self.api = kubelet, kubelet.api
        self.name, self.uid, self.spec = manifest["metadata"]["name"], manifest["metadata"]["uid"], manifest["spec"]
        [self.settings] = self.spec["containers"]
        self.directory = kubelet.directory / f"{self.name}-{self.uid[:8]}"
        # None until the pod is deleted.
        self.grace_s = None
        self.reported = None

    def volume(self, name):
        [volume] = [volume for volume in self.spec["volumes"] if volume["name"] == name]
        path, group = self.directory / name, self.spec["securityContext"]["fsGroup"]
        if claim := volume.get("persistentVolumeClaim"):
            bound = self.api.call("GET", f"{CORE}/persistentvolumeclaims/{claim['claimName']}")
            path = self.kubelet.directory / bound["spec"]["volumeName"]
        path.mkdir(parents=True, exist_ok=True)
        os.chown(path, 0, group)
        path.chmod(0o2775)
        if source := volume.get("secret"):
            files = self.kubelet.secret(source["secretName"])
        elif source := volume.get("configMap"):
            files = self.config_maps[source["name"]]["data"]
        else:
            return path
        if "items" in source:
            files = {item["path"]: files[item["key"]] for item in source["items"]}
        (path / "..data").mkdir()
        for file, text in files.items():
            (path / file).symlink_to(f"..data/{file}")
            (path / file).write_text(text)
            (path / file).chmod(source["defaultMode"] | 0o440)
        return path

    def create(self, address):
        variables = {}
        for source in self.settings.get("envFrom", []):
            variables.update(self.kubelet.secret(source["secretRef"]["name"]))
        variables.update({variable["name"]: variable["value"] for variable in self.settings["env"]})
        mounts = [(self.volume(m["name"]), m["mountPath"], m.get("readOnly")) for m in self.settings["volumeMounts"]]
        user = "{runAsUser}:{runAsGroup}".format(**self.spec["securityContext"])
        search = f"{DOMAIN} svc.cluster.local cluster.local"
        image, network = self.kubelet.image, self.kubelet.network
        self.container = Container(image, network, address, self.directory, self.name, variables, mounts, user, search)
        link = self.kubelet.directory / "by-name" / self.name
        link.unlink(missing_ok=True)
        link.symlink_to(self.directory)
        self.container.start(self.settings.get("command", image.config["Entrypoint"]) + self.settings["args"])

    def passes(self, probe):
        target = probe["httpGet"]
        [port] = [port["containerPort"] for port in self.settings["ports"] if port["name"] == target["port"]]
        tls = PROBE_TLS if target["scheme"] == "HTTPS" else None
        try:
            return (
                fetch(self.container.address, port, target["path"], tls=tls, timeout=probe["timeoutSeconds"])[0] < 400
            )
        except OSError, http.client.HTTPException:
            return False

    def report(self, phase, ready=False):
        if self.reported != (phase, ready):
            self.reported = phase, ready
            now, address = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()), self.container.address
            condition = {"type": "Ready", "status": str(ready), "lastTransitionTime": now}
            status = {"phase": phase, "podIP": address, "podIPs": [{"ip": address}], "conditions": [condition]}
            # With the uid, the patch is invalid for a newer pod of the same name.
            patch = {"metadata": {"uid": self.uid}, "status": status}
            self.api.call("PATCH", f"{CORE}/pods/{self.name}/status", patch, tolerate=(*GONE, 422))

    def incident(self, what):
        self.kubelet.incidents.append(f"{self.name} {what}:\n{self.container.log.read_text()[-2000:]}")

    def supervise(self):
        probes = {kind: probe for kind, probe in self.settings.items() if kind.endswith("Probe")}
        due, failures = dict.fromkeys(probes, 0), dict.fromkeys(probes, 0)
        self.report("Running")
        while self.grace_s is None and not self.kubelet.stopping.wait(TICK_S):
            if (status := self.container.process.poll()) is not None:
                if self.spec["restartPolicy"] != "Never":
                    return self.incident(f"exited with {status}")
                return self.report("Failed" if status else "Succeeded")
            for kind in ["startupProbe"] if "startupProbe" in probes else list(probes):
                if time.monotonic() < due[kind]:
                    continue
                due[kind] = time.monotonic() + probes[kind]["periodSeconds"]
                failures[kind] = 0 if self.passes(probes[kind]) else failures[kind] + 1
                failed = failures[kind] >= probes[kind]["failureThreshold"]
                if kind == "readinessProbe" and (failed or not failures[kind]):
                    self.report("Running", ready=not failed)
                elif failed:
                    return self.incident(f"failed its {kind}")
                elif kind == "startupProbe" and not failures[kind]:
                    del probes[kind]

    def terminate(self, grace_s):
        pause_s = self.settings["lifecycle"]["preStop"]["sleep"]["seconds"] if "lifecycle" in self.settings else 0
        time.sleep(pause_s)
        if self.container.stop(grace_s - pause_s) and self.spec["restartPolicy"] != "Never":
            self.incident("did not stop cleanly")

    def wait_for_config_maps(self):
        """A pod stays pending while one is missing, as during an uninstall. Returns False if it is deleted first."""
        names = {volume["configMap"]["name"] for volume in self.spec["volumes"] if "configMap" in volume}
        while self.grace_s is None and not self.kubelet.stopping.is_set():
            self.config_maps = {item["metadata"]["name"]: item for item in self.api.items(f"{CORE}/configmaps")}
            if names <= self.config_maps.keys():
                return True
            time.sleep(TICK_S)
        return False

    def run_container(self):
        address = self.kubelet.network.attach()
        self.create(address)
        try:
            self.supervise()
            if self.grace_s:
                self.terminate(self.grace_s)
        finally:
            self.container.stop()
            self.kubelet.network.detach(address)

    def run(self):
        if self.wait_for_config_maps():
            self.run_container()
        while self.grace_s is None and not self.kubelet.stopping.is_set():
            time.sleep(TICK_S)
        if self.grace_s is not None:
            options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}}
            self.api.call("DELETE", f"{CORE}/pods/{self.name}", options, tolerate=GONE)
