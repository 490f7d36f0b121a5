"""How make_clusters.py and test_clusters.py start the nodes of a fixture, and talk to them."""

import json
import ssl
from contextlib import closing
from http.client import HTTPSConnection

from harness import DAY_S
from kit import WAIT_S, Node, until

CONTINUOUS = 'backup.url = "continuous"'
RESEND = {"on_failure": "resend", "resend_for_s": 90 * DAY_S}


def refusal(node, key):
    """Waits until the node refuses a claim because another cluster is the active one. A grant fails the test."""

    def refused():
        answer = node.post("claim", {"record": {"operation": "pay", "key": key}, "request": {}}).json()
        assert "answer" not in answer, answer
        return node.is_alive() and node.metric("semel_cluster_inactive") == 1 and answer

    return until(refused, f"{node.name} to be inactive")


def step_claim(key, parent, name):
    """The claim of a `once` step, in the attempt at `key` that got the grant `parent`."""
    step_of = {"record": {"operation": "pay", "key": key}, "fence": parent["fence"]}
    record = {"operation": name, "key": parent["downstream_key"]}
    return {"record": record, "request": {}, "on_failure": "hold", "step_of": step_of}


def resolve(node, key, verdict, **fields):
    version = node.call("get", key)["version"]
    return node.call("resolve", key, version=version, verdict=verdict, evidence="the provider says so", **fields)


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
