"""Clusters that are configured by variables and operated with the command line alone."""

import functools

import kit

#: Repeats a command or a check until it passes.
eventually = functools.partial(kit.until, tolerate=AssertionError)


class Deployment(kit.Sandbox):
    def cluster(self, size=1, **env):
        return self.init([Node(self, number, **env).start() for number in range(1, size + 1)])

    def init(self, nodes):
        """Initializes a cluster, and points later commands at its first node with the admin token."""
        self.env.update(SEMEL_ENDPOINT=nodes[0].client, SEMEL_ADMIN_ENDPOINT=nodes[0].admin)
        nodes[0].set_up_backup()
        members = [f"--node={node.member}" for node in nodes]
        eventually(lambda: self.run("cluster", "init", *members, "--admin-token-file=admin.token"))
        self.env["SEMEL_TOKEN"] = "@admin.token"
        return [node.wait_ready() for node in nodes]

    def token(self, name, *flags):
        """Creates a token of the tenant `acme`, and returns the flag that uses it."""
        permissions = [f"--permission={one}" for one in ("claim", "reconcile", "administer")]
        self.run("token", "create", "--tenant=acme", *permissions, f"--out={name}", *flags)
        return f"--token=@{name}"


class Node(kit.Node):
    def __init__(self, box, number=1, **env):
        super().__init__(box, number, name=f"data-{number}")
        self.env = {
            "SEMEL_HOSTNAME": f"semel-{number - 1}",
            "SEMEL_NODE_ID_FROM_HOSTNAME": "true",
            "SEMEL_DATA_DIR": "data-{node_id}",
            "SEMEL_LISTEN": self.client,
            "SEMEL_PEER_LISTEN": self.peer,
            "SEMEL_ADMIN_LISTEN": self.admin,
            "SEMEL_LIMITS_WAL_SEGMENT_BYTES": "1048576",
            **env,
        }

    def arguments(self):
        return ["serve"]

    def is_alive(self, *flags):
        return self.box.run("health", f"--admin-endpoint={self.admin}", *flags, status=None).returncode == 0

    def is_ready(self):
        return self.is_alive("--ready")


def tls_variables(*ports):
    """For the files of `semel certs --out certs`."""
    env = {}
    for port in ports:
        env[f"SEMEL_TLS_{port.upper()}_CERT"] = f"certs/node-{{node_id}}-{port}.pem"
        env[f"SEMEL_TLS_{port.upper()}_KEY"] = f"certs/node-{{node_id}}-{port}-key.pem"
    return {**env, "SEMEL_TLS_PEER_CA": "certs/peers-ca.pem"} if "peer" in ports else env
