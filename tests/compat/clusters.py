"""How make_clusters.py and test_clusters.py start the nodes of a fixture, and talk to them."""

import functools
import json
import ssl
import tarfile
from contextlib import closing
from http.client import HTTPSConnection

from harness import DAY_S, HERE
from kit import WAIT_S, Node, until
from writing import good

CONTINUOUS = 'backup.url = "continuous"'
PEER_PORT = 26960
SEALED_CONTINUOUS = f'{CONTINUOUS}\nbackup.keyring_url = "ring"\nseal.key_file = "seal.keys"'
RESEND = {"on_failure": "resend", "resend_for_s": 90 * DAY_S}


def archives_with(cluster):
    """The archives of the releases that have left this cluster."""
    return [archive for archive in sorted(HERE.glob("*/clusters.tar.xz")) if cluster in _members(archive)]


@functools.cache
def _members(archive):
    with tarfile.open(archive) as tar:
        return tar.getnames()


def refusal(node, key):
    """Waits until the node refuses a claim because another cluster is the active one. A grant fails the test."""

    def refused():
        node.is_ready()  # It confirms the time.
        answer = node.post("claim", {"record": {"operation": "pay", "key": key}, "request": {}}).json()
        assert "answer" not in answer, answer
        return node.is_alive() and node.metric("semel_cluster_inactive") == 1 and answer

    return until(refused, f"{node.name} to be inactive")


def step_claim(key, parent, name):
    """The claim of a `once` step, in the attempt at `key` that got the grant `parent`."""
    step_of = {"record": {"operation": "pay", "key": key}, "fence": parent["fence"]}
    record = {"operation": name, "key": parent["downstream_key"]}
    return {"record": record, "request": {}, "on_failure": "hold", "step_of": step_of}


def call_claim(key):
    terms = {"steps": True, "durable": True, "kept_request": "{}", "supports": ["calls", "later"]}
    return {"record": {"operation": "pay", "key": key}, "request": {}, **terms}


def first_step(node, key):
    """Starts an attempt at a call, and returns the answer to its first step. The attempt then ends."""
    call = node.api("claim", call_claim(key))
    if call.get("answer") != "new":
        return call
    answer = node.api("claim", step_claim(key, call, "charge"))
    good(node.call("suspend", key, fence=call["fence"], ending="hand_over"))
    return answer


def resolve(node, key, verdict, **fields):
    version = node.call("get", key)["version"]
    return node.call("resolve", key, version=version, verdict=verdict, evidence="the provider says so", **fields)


def fixed_nodes(box):
    """Three nodes whose peer ports never change, because their data names them."""
    nodes = [Node(box, number, confirms_time=True) for number in (1, 2, 3)]
    for node in nodes:
        node.ports["peer"] = PEER_PORT + node.id
    return nodes


def is_waiting_for_voters(node):
    return "waiting for node" in node.get("/readyz").text


def asks_for_the_time(node):
    return "confirm-time" in node.get("/readyz").text


def export_audit(node, reason, **env):
    """Adds a row to the audit log, and runs `semel maintain`. Returns the files that hold that log."""
    token = good(node.api("token/create", {"tenant": "acme", "operations": ["*"], "permissions": ["claim"]}, "admin"))
    good(node.api("token/revoke", {"token_id": token["token_id"], "reason": reason}, "admin"))
    node.box.run("backup", "--now", *node.admin_flags())
    # `maintain` leaves the backup to its next run while this gauge is 0, and a node sets it on a timer.
    until(lambda: node.metric("semel_backup_snapshot_age_seconds"), "the snapshot's age")
    done = node.box.run("maintain", f"--config={node.name}.toml", "--state-dir=state", **env)
    assert "verified the backup" in done.stderr, done
    return sorted(node.box.dir.glob("continuous/audit/*/tenant-acme/*"))


class SetupNode(Node):
    """The one node of `semel setup --out cluster`, with its own configuration but for the ports and the data."""

    def arguments(self):
        return ["serve", "--config=cluster/node-1/semel.toml", *self.place_flags()]

    def operate(self, *arguments):
        files = ["--ca=cluster/ca/clients-ca.pem", "--cert=cluster/operator.pem", "--key=cluster/operator-key.pem"]
        return self.box.run(*arguments, f"--admin-endpoint=https://{self.admin}", *files)

    def api(self, verb, body, tenant=None):
        """Uses the application's token, whatever the tenant."""
        directory = self.box.dir / "cluster"
        token = (directory / ("admin.token" if verb == "token/create" else "app/claim.token")).read_text().strip()
        return self.api_as(token, verb, body)

    def api_as(self, token, verb, body):
        context = ssl.create_default_context(cafile=self.box.dir / "cluster/ca/clients-ca.pem")

        def answered():
            with closing(HTTPSConnection(self.client, context=context, timeout=WAIT_S / 2)) as connection:
                connection.request("POST", f"/v1/{verb}", json.dumps(body), {"authorization": f"Bearer {token}"})
                response = connection.getresponse()
                return response.status < 500 and json.load(response)

        return self.process.until(answered, verb)
