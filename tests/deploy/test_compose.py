"""Runs the services of the compose file, as Compose parses it, by the commands of the manual."""

import itertools
import json
import os
import re
import shlex
import shutil
import time

from containers import Container, fetch, trusting
from kit import ROOT, need_tools
from kit.manual import code_of
from shell import attempt, refused, run, until


class Compose:
    """The part of `docker compose` that the manual uses."""

    def __init__(self, directory, image, network):
        self.directory, self.image, self.network = directory, image, network
        parsed = run("docker-compose", "--profile=*", "config", "--format=json", cwd=ROOT / "deploy/compose")
        self.services = json.loads(parsed)["services"]
        self.running = {}
        self.numbers = itertools.count()

    def volume(self, name, target):
        path = self.directory / "volumes" / name
        if not path.exists():
            path.mkdir(parents=True)
            original = (self.image.root / target.lstrip("/")).stat()
            os.chown(path, original.st_uid, original.st_gid)
            path.chmod(original.st_mode)
        return path

    def create(self, name, arguments=()):
        service, label = self.services[name], f"{name}.{next(self.numbers)}"
        assert service["read_only"] and service["cap_drop"] == ["ALL"]
        assert all(port["host_ip"] == "127.0.0.1" for port in service.get("ports", []))
        shared = service.get("network_mode", "").partition("service:")[2]
        address = self.running[shared].address if shared else self.network.attach()
        mounts = [(self.volume(v["source"], v["target"]), v["target"], v.get("read_only")) for v in service["volumes"]]
        mounts += [(self.volume(label, target), target, False) for target in service.get("tmpfs", [])]
        settings = service.get("hostname", name), service.get("environment", {}), mounts, service.get("user")
        container = Container(self.image, self.network, address, self.directory / label, *settings)
        arguments = arguments or service["command"] or ([] if service["entrypoint"] else self.image.config["Cmd"])
        return container, [*(service["entrypoint"] or self.image.config["Entrypoint"]), *arguments]

    def run(self, name, *arguments, expect=run):
        container, command = self.create(name, arguments)
        return expect(*container.command(*command))

    def up(self):
        for name, service in self.services.items():
            if "profiles" not in service:
                self.running[name], command = self.create(name)
                self.running[name].start(command)
                self.network.callback(self.running[name].stop)
                self.network.publish([(name, container.address) for name, container in self.running.items()])

    def down(self):
        while self.running:
            _, container = self.running.popitem()
            assert container.stop(grace_s=60) == 0, container.log.read_text()
            self.network.detach(container.address)

    def health(self):
        results = []
        for name, container in self.running.items():
            assert container.process.poll() is None, container.log.read_text()
            kind, *command = self.services[name]["healthcheck"]["test"]
            assert kind == "CMD"
            results.append(attempt(*container.command(*command)).returncode == 0)
        return results

    def admin(self, path):
        tls = trusting((self.directory / "volumes/tls/clients-ca.pem").read_text())
        return [fetch(node.address, 7173, path, tls=tls, name="localhost")[1] for node in self.running.values()]

    def follow(self, line, **options):
        if line == "docker compose up --detach":
            return self.up()
        if copy := re.fullmatch(r"docker compose cp (\S+) (\S+):(\S+)", line):
            [volume] = [one for one in self.services[copy[2]]["volumes"] if one["target"] == copy[3]]
            return shutil.copy(ROOT / "deploy/compose" / copy[1], self.volume(volume["source"], copy[3]))
        return self.run(*shlex.split(re.fullmatch("docker compose run --rm (.*)", line)[1]), **options)


def test_the_manual(tmp_path, image, network):
    need_tools("docker-compose")
    compose = Compose(tmp_path, image, network)
    setup = code_of("compose-setup").replace("\\\n", "").splitlines()
    [restore] = code_of("compose-restore").replace("\\\n", "").splitlines()

    def answer(key):
        return json.loads(compose.run("cli", "claim", "charge", key, "--token=@acme.token", "--json"))["answer"]

    outputs = [compose.follow(line) for line in setup]
    fence = re.search(r"^fence +(\d+)", outputs[-1], re.M)[1]
    compose.run("cli", "complete", "charge", "order-7", "--token=@acme.token", "--fence", fence)
    written = time.monotonic()
    until(lambda: compose.health() == [True] * 3, "healthy nodes")

    def is_backed_up():
        elapsed = time.monotonic() - written
        ages = re.findall(r"^semel_backup_age_seconds (\S+)", "".join(compose.admin("/metrics")), re.M)
        return max(map(float, ages)) + 2 < elapsed

    until(is_backed_up, "the backup")
    compose.run("certs", "--renew")
    compose.down()
    compose.up()
    until(lambda: compose.health() == [True] * 3, "healthy nodes at new addresses")
    assert answer("order-7") == "completed"

    compose.down()
    for volume in tmp_path.glob("volumes/data-*"):
        shutil.rmtree(volume)
    compose.up()
    until(lambda: compose.admin("/healthz"), "the empty nodes")
    # Even with every profile enabled, `up` starts nothing that initializes.
    assert "Usage:" in compose.run("cli")
    assert "already exists" in compose.run("certs", expect=refused)
    [init] = [line for line in setup if "cluster init" in line]
    assert "--ignore-backup" in compose.follow(init, expect=refused)
    assert compose.health() == [False] * 3

    compose.follow(restore)
    until(lambda: compose.health() == [True] * 3, "the restored nodes")
    assert (answer("order-7"), answer("order-8")) == ("completed", "indeterminate")
