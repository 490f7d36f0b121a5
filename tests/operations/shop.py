"""A cluster with an application in front of it, and the incidents that can befall them."""

import signal
import socket
import sys
import uuid
from contextlib import suppress

from deployment import Deployment, eventually, tls_variables
from kit import PROXY_FLAGS, ROOT, SEMEL, request, start_mock

sys.path.insert(0, str(ROOT / "clients/python/src"))
import semel  # noqa: E402


class Shop(Deployment):
    """Takes orders through the Python SDK, or with `proxy` through `semel proxy`."""

    def open(self, proxy=False, size=1, tls=False, encrypted=False):
        # A busy machine must not cause elections of its own.
        env = {"SEMEL_RAFT_ELECTION_MS_MIN": "2000", "SEMEL_RAFT_ELECTION_MS_MAX": "4000"} if size > 1 else {}
        if tls:
            for name in ("certs", "other-certs"):
                self.run("certs", f"--out={name}", "--node=1=127.0.0.1")
            env |= tls_variables("client")
        if encrypted:
            self.run("keys", "generate", "--out=seal.keys")
            env["SEMEL_SEAL_KEY_FILE"] = "seal.keys"
        self.nodes = self.cluster(size, **env)
        self.endpoints = [f"{'https' if tls else 'http'}://{node.client}" for node in self.nodes]
        self.ca = str(self.dir / "certs/clients-ca.pem") if tls else None
        self.flags = [f"--endpoint={','.join(self.endpoints)}", *([f"--ca={self.ca}"] if tls else [])]
        self.operator = self.token("operator", *self.flags)
        self.status, self.proxy, self.has_proxy = 201, None, proxy
        self.upstream = f"http://{start_mock(self, lambda _: (self.status, 'done'))[0]}"
        self.listen, self.metrics = self.address(), self.address()
        self.deploy(self.new_token("--permission=claim"))
        eventually(self.order, "the first order")
        return self

    def new_token(self, *flags):
        created = self.json("token", "create", "--tenant=acme", *flags, *self.flags)
        self.token_id = created["token_id"]
        return created["token"]

    def deploy(self, token=None):
        """Starts the application, or restarts it with changed settings."""
        self.secret = token or self.secret
        if not self.has_proxy:
            options = {"token": self.secret, "ca": self.ca, "deadline_s": 5, "drain_timeout_s": 0}
            self.client = self.enter_context(semel.Client(self.endpoints, **options))
            return
        if self.proxy:
            self.proxy.close()
        flags = [f"--listen={self.listen}", f"--metrics-listen={self.metrics}", f"--upstream={self.upstream}"]
        flags += [f"--endpoint={','.join(self.endpoints)}", f"--token={self.secret}", *PROXY_FLAGS]
        self.proxy = self.spawn("proxy", SEMEL, "proxy", *flags, *([f"--ca={self.ca}"] if self.ca else []))
        self.proxy.until(lambda: request(f"{self.metrics}/healthz"))

    def order(self, key=None, amount=1):
        """Returns whether the order succeeded."""
        key = key or str(uuid.uuid4())
        with suppress(OSError, semel.SemelError, ProviderError):
            if self.has_proxy:
                return request(f"{self.listen}/pay", {"amount": amount}, headers={"idempotency-key": key}).status < 300
            return bool(self.client.run("pay", key, self.charge, request={"amount": amount}))
        return False

    def charge(self, _):
        if self.status >= 500:
            raise ProviderError
        return "done"

    def set_policy(self, setting):
        self.run("policy", "set", setting, self.operator, *self.flags)

    def restart(self, **env):
        self.nodes[0].kill().start(**env)

    def revoke(self):
        self.run("token", "revoke", self.token_id, "--reason=test", *self.flags)

    def expire(self):
        self.deploy(self.new_token("--permission=claim", "--ttl=1s"))

    def delete_token(self):
        entry = '[[token]]\ntoken = "{}"\ntenant = "acme"\noperations = ["*"]\npermissions = ["claim"]\n'
        deleted, kept = (f"static-{uuid.uuid4().hex}{uuid.uuid4().hex}" for _ in range(2))
        self.file("tokens.toml", entry.format(deleted) + entry.format(kept))
        self.restart(SEMEL_AUTH_TOKEN_FILE="tokens.toml")
        self.deploy(deleted)
        eventually(self.order)
        self.file("tokens.toml", entry.format(kept))
        self.nodes[0].process.send_signal(signal.SIGHUP)

    def wrong_permission(self):
        self.deploy(self.new_token("--permission=reconcile"))

    def wrong_operation(self):
        self.deploy(self.new_token("--permission=claim", "--operation=refund"))

    def mistype_token(self):
        self.deploy("mistyped-" + self.secret)

    def close_tenant(self):
        self.run("tenant", "shred", "acme", "--confirm=acme", "--reason=test")

    def restore(self):
        self.run("backup", "--out=backup")
        self.run("restore", "backup", "--data-dir=restored")
        self.restart(SEMEL_DATA_DIR="restored")
        self.deploy()

    def use_up_quota(self):
        self.set_policy("records_max=1")

    def reach_indeterminate_max(self):
        self.hold("held")
        self.set_policy("indeterminate_max=1")

    def hold(self, key):
        self.break_provider()
        self.order(key)
        self.status = 201

    def limit_rate(self):
        self.set_policy("claims_per_s=1")

    def fill_disk(self):
        self.restart(SEMEL_LIMITS_DISK_RESERVE_BYTES=str(1 << 50))

    def lose_quorum(self):
        for node in self.nodes[1:]:
            node.kill()

    def stop_nodes(self):
        for node in self.nodes:
            node.kill()

    def hang_nodes(self):
        for node in self.nodes:
            node.process.send_signal(signal.SIGSTOP)

    def lose_key(self):
        self.run("keys", "generate", "--out=other.keys", "--id=9")
        self.nodes[0].kill().launch(SEMEL_SEAL_KEY_FILE="other.keys")

    def distrust(self):
        self.ca = str(self.dir / "other-certs/clients-ca.pem")
        self.deploy()

    def misdirect(self):
        self.endpoints = [f"http://127.0.0.1:{self.port()}"]
        self.deploy()

    def stop_upstream(self):
        self.upstream = f"http://127.0.0.1:{self.port()}"
        self.deploy()

    def break_provider(self):
        self.status = 500

    def stop_proxy(self):
        self.proxy.close()

    def claim(self, token, **fields):
        """One try, without an SDK."""
        body = {"record": {"operation": "pay", "key": str(uuid.uuid4())}, "request": {}, **fields}
        return request(f"{self.nodes[0].client}/v1/claim", body, token)

    def order_and_crash(self):
        self.claim(self.secret, lease_ms=1000)

    def order_in_bulk(self):
        for _ in range(30):
            self.claim(self.secret)

    def order_beside_bad_tokens(self):
        for _ in range(20):
            self.claim("not-a-token")
        assert self.order()

    def order_beside_a_held_key(self):
        for _ in range(5):
            assert not self.order("held")
        assert self.order()

    def replay_and_conflict(self):
        assert self.order("same")
        assert not self.order("same", amount=2) and not self.order("same", amount=3)

    def check_port(self):
        """As a load balancer does."""
        socket.create_connection(("127.0.0.1", self.nodes[0].ports["client"])).close()

    def kill_leader(self):
        leader = self.nodes[eventually(lambda: self.json("cluster", "status")["leader_id"]) - 1]
        leader.kill()
        return leader


class ProviderError(Exception):
    pass
