"""Three nodes on IPs of their own, whose names, disks and fsync calls a test controls."""

import shutil
import subprocess

import kit


class Node(kit.Node):
    #: The name that others use in place of the IP.
    host = None

    def __init__(self, box, node_id):
        flags = [f"--insecure-plaintext-{port}" for port in ("clients", "peers", "admin")]
        super().__init__(box, node_id, flags=flags, ip=f"127.0.0.{10 + node_id}")
        self.stall, self.copy = self.data.with_suffix(".stall"), self.data.with_suffix(".copy")
        self.env["TEST_STALL"] = str(self.stall)

    def address(self, port):
        return f"{self.host or self.ip}:{self.ports[port]}"

    def save_disk(self):
        shutil.copytree(self.data, self.copy)

    def roll_back(self):
        shutil.rmtree(self.data)
        self.copy.rename(self.data)

    def view_of(self, other):
        return next((member for member in self.status()["members"] if member["id"] == other.id), {})

    def complete(self, key):
        """Claims and completes a key with the body `receipt`, and returns its fence."""
        fence = self.claim(key)["fence"]
        outcome = {"status": 200, "body": "cmVjZWlwdA=="}
        assert self.call("complete", key, fence=fence, outcome=outcome)["state"] == "completed"
        return int(fence)

    def spawn(self, *arguments, token=None):
        """Starts `semel cluster ...` against this node."""
        flags = [f"--admin-endpoint=http://{self.admin}", "--insecure-plaintext-admin"]
        flags += ["--token", token or kit.token("admin")]
        return self.box.spawn("cluster", kit.SEMEL, "cluster", *arguments, *flags, stdout=subprocess.PIPE)

    def run(self, *arguments, status=0, token=None):
        process = self.spawn(*arguments, token=token)
        output = process.communicate(timeout=kit.WAIT_S)[0]
        assert process.returncode == status, output
        return output


class Cluster:
    def __init__(self, box, faults):
        self.root = box.dir
        box.env.update(LD_PRELOAD=str(faults), TEST_HOSTS=str(box.dir / "hosts"))
        kit.write_tokens(box, "acme", permissions="claim reconcile read_outcomes")
        self.nodes = [Node(box, node_id) for node_id in (1, 2, 3)]
        # With the same ports, a wrong IP leads to another node.
        for node in self.nodes:
            node.ports = self.nodes[0].ports

    def resolve(self, targets):
        """Points the nodes' names at these nodes' IPs."""
        (self.root / "hosts").write_text(
            "".join(f"{to.ip} {node.host}\n" for node, to in zip(self.nodes, targets, strict=False))
        )

    def init(self):
        return ["init", "--wait", "--json", *(f"--node={node.member}" for node in self.nodes)]

    def form(self, *flags):
        """Starts and initializes the nodes, and returns them with the leader first."""
        for node in self.nodes:
            node.launch()
        self.nodes[0].run(*self.init(), *flags)
        self.nodes[0].complete("first")
        leader = kit.leader_of([node.wait_ready() for node in self.nodes])
        return [leader, *(node for node in self.nodes if node is not leader)]
