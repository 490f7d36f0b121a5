"""Three nodes on loopback, each of which runs the old or the new binary."""

from kit import SEMEL, Node, until

NODES = (1, 2, 3)
ENCRYPTION = """
    seal.key_file = "seal.keys"
    tls.peer.cert = "certs/node-{0}-peer.pem"
    tls.peer.key = "certs/node-{0}-peer-key.pem"
    tls.peer.ca = "certs/peers-ca.pem"
"""


class Member(Node):
    def launch(self):
        # Linux shares the CPU among process sessions, so other suites do not starve the heartbeats.
        self.process = self.box.spawn(self.name, self.binary, *self.arguments(), start_new_session=True)
        return self

    def token(self, name):
        """Tokens are stored in the cluster, so that they are upgraded too."""
        path = self.box.dir / f"{name}.token"
        return path.read_text().strip() if path.exists() else ""


class Cluster:
    def __init__(self, box, old, encrypted):
        self.box, self.old = box, old
        box.run("certs", "--out=certs", *(f"--node={node}=127.0.0.1" for node in NODES), binary=old)
        box.run("keys", "generate", "--out=seal.keys", binary=old)
        self.nodes = {n: Member(box, n, ENCRYPTION.format(n) if encrypted else "", binary=old).start() for n in NODES}
        members = [f"--node={node.member}" for node in self.nodes.values()]
        endpoint = f"--admin-endpoint=http://{self.nodes[1].admin}"
        box.run("cluster", "init", endpoint, "--admin-token-file=admin.token", *members, binary=old)
        for node in self.nodes.values():
            node.wait_ready()

    def log(self, node):
        return self.nodes[node].log.read_text()

    def status(self, node):
        return self.nodes[node].status()

    def token(self, tenant, *permissions):
        connection = [f"--endpoint={self.nodes[1].url}", "--token=@admin.token"]
        grant = [f"--permission={name}" for name in ("claim", *permissions)]
        grant += [f"--tenant={tenant}", f"--out={tenant}.token"]
        self.box.run("token", "create", *connection, *grant, binary=self.old)
        return self.nodes[1].token(tenant)

    def restart(self, node, binary):
        self.nodes[node].stop().binary = binary
        self.nodes[node].launch().wait_ready()

    def operate(self, node, *arguments):
        """Uses the other release's command line, so that both are tried against both."""
        binary = SEMEL if self.nodes[node].binary == self.old else self.old
        endpoint = f"--admin-endpoint=http://{self.nodes[node].admin}"
        self.box.run("cluster", *arguments, endpoint, "--token=@admin.token", binary=binary)

    def wait_for_replication(self):
        last = max(int(self.status(node)["applied"]) for node in NODES)
        until(lambda: all(int(self.status(node)["applied"]) >= last for node in NODES), "replication")

    def lead(self, node):
        if self.status(node)["role"] != "leader":
            self.operate(node, "transfer", node)
        until(lambda: self.status(node)["role"] == "leader", f"node {node} to lead")
