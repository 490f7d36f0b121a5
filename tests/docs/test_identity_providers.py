"""docs/operations/identity-providers.md, with the real binary and a mock issuer on loopback."""

from __future__ import annotations

import http.client
import json
import re
import signal
import ssl
import subprocess
import sys
import tempfile
import time
import unittest
import urllib.request
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from kit import ROOT, Node, Sandbox, until
from mock_issuer import DISCOVERY, MockIssuer, SigningKey

PAGE = (ROOT / "docs/operations/identity-providers.md").read_text("utf-8")
RULE = 'subject = "billing"\npermissions = ["claim"]'
KEY = SigningKey("one")


def table(issuer: str, settings: str = 'tenant = "acme"', rule: str = RULE, name: str = "sso") -> str:
    head = f'[[auth.issuer]]\nname = "{name}"\nissuer = "{issuer}"\naudience = "semel"\n'
    return f"{head}{settings}\n[[auth.issuer.rule]]\n{rule}\n"


class FlagNode(Node):
    """Takes its identity from flags, so that `config` can be a complete file."""

    def arguments(self) -> list[str]:
        config = self.box.file("node.toml", self.config)
        return ["serve", f"--config={config}", "--token-file=tokens.toml", f"--node-id={self.id}", *self.place_flags()]


class IdentityProviders(unittest.TestCase):
    def setUp(self) -> None:
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.directory = Path(directory.name)
        self.box = self.enterContext(Sandbox(self.directory))
        self.mock = MockIssuer()
        self.addCleanup(self.mock.close)
        self.issuer = self.mock.publish("/sso", KEY.jwk())

    def write(self, name: str, text: str) -> None:
        (self.directory / name).write_text(text, "utf-8")

    def semel(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return self.box.run(*arguments, status=None)

    def https_mock(self) -> MockIssuer:
        self.semel("certs", "--out", "certs", "--node", "1=127.0.0.1").check_returncode()
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(
            self.directory / "certs/node-1-client.pem", self.directory / "certs/node-1-client-key.pem"
        )
        self.write("ca.crt", (self.directory / "certs/clients-ca.pem").read_text("utf-8"))
        mock = MockIssuer(context)
        self.addCleanup(mock.close)
        return mock

    def token(self, key: SigningKey = KEY, **claims: Any) -> str:
        return key.sign({"iss": self.issuer, "aud": "semel"} | claims)

    def check(self, config: str, token: str, status: int = 0) -> Any:
        """The grant, or with another status the error message."""
        self.write("semel.toml", config)
        self.write("access.token", token + "\n")
        done = self.semel(*re.findall(r"^semel (token check .*)", PAGE, re.M)[0].split(), "--json")
        self.assertEqual(done.returncode, status, done.stdout + done.stderr)
        return done.stderr if status else json.loads(done.stdout)

    def start(self, config: str, node_id: int = 1) -> str:
        """Starts a node, which later calls go to. Returns its argument for `cluster init`."""
        self.write("tokens.toml", f'\ufeff[[token]]\r\ntoken="{"s" * 16}"\r\ntenant="a"\r\npermissions=["claim"]\r\n')
        self.node = FlagNode(self.box, node_id, config).start()
        # One connection throughout, because a connection caches its last token.
        self.connection = http.client.HTTPConnection(self.node.client, timeout=60)
        self.addCleanup(self.connection.close)
        return f"--node={self.node.member}"

    def serve(self, config: str, *others: str) -> None:
        members = [self.start(config), *others]
        waivers = ["--allow-unencrypted", "--no-backup"]
        init = ["cluster", "init", *waivers, f"--admin-endpoint=http://{self.node.admin}", *members]
        until(lambda: self.semel(*init).returncode == 0, "the cluster is formed")
        self.wait_for("s" * 16, 200)

    def claim(self, token: str, **members: str) -> int:
        record = {"operation": "POST /v1/charges", "key": f"order-{time.time_ns()}"} | members
        body = {"record": record, "request": {}}
        self.connection.request("POST", "/v1/claim", json.dumps(body), {"Authorization": f"Bearer {token}"})
        with self.connection.getresponse() as response:
            response.read()
            return response.status

    def wait_for(self, token: str, status: int) -> None:
        until(lambda: self.claim(token) == status, f"status {status}")

    def log(self) -> str:
        return self.node.log.read_text("utf-8")

    def metric(self, series: str) -> int:
        with urllib.request.urlopen(f"http://{self.node.admin}/metrics", timeout=60) as response:
            return int(re.findall(rf"^semel_{re.escape(series)} (\d+)", response.read().decode(), re.M)[0])

    def test_the_five_configurations_on_one_node(self) -> None:
        mock = self.https_mock()
        self.box.env["SSL_CERT_FILE"] = "ca.crt"
        config = "".join(re.findall(r"^```toml\n(\[\[auth\.issuer\]\].*?)^```$", PAGE, re.M | re.S))
        config = re.sub(r'^(issuer|jwks_url) = "https://[^/"]+', rf'\1 = "{mock.url}', config, flags=re.M)
        config = config.replace("/var/run/secrets/kubernetes.io/serviceaccount/", "")
        # All have the same `kid`, so that a mix-up of issuers would show.
        keys = {tenant: SigningKey("k/1=") for tenant in ("acme", "payments", "finance", "orders", "k8s-shop")}
        mock.documents["/openid/v1/jwks"] = {"keys": [keys["k8s-shop"].jwk()]}
        mock.tokens["/openid/v1/jwks"] = "of-the-pod"
        self.write("token", "of-the-pod")
        entra_key = keys["finance"].jwk(alg=None, x5t="AA", x5c=["AA"], issuer=f"{mock.url}/DIRECTORY_ID/v2.0")
        claims: dict[str, dict[str, Any]] = {
            "acme": {
                "iss": mock.publish("/", keys["acme"].jwk(x5c=["AA"])),
                "aud": ["https://semel.example", f"{mock.url}/userinfo"],
                "sub": "auth0|61f",
                "scope": "openid semel:claim other",
                "org_id": "org_W30x",
            },
            "payments": {
                "iss": mock.publish("/realms/main", KEY.jwk(use="enc", alg="RSA-OAEP"), keys["payments"].jwk()),
                "aud": ["semel", "account"],
                "typ": "Bearer",
                "realm_access": {"roles": ["offline_access"]},
                "resource_access": {"semel": {"roles": ["unknown", "writer"]}},
            },
            "finance": {
                "iss": mock.publish("/DIRECTORY_ID/v2.0", entra_key),
                "aud": "APPLICATION_ID",
                "nbf": int(time.time()),
                "roles": ["Semel.Claim"],
                "groups": [f"{number:036}" for number in range(200)],
            },
            "orders": {
                "iss": mock.publish("/USER_POOL_ID", keys["orders"].jwk()),
                "client_id": "APP_CLIENT_ID",
                "token_use": "access",
                "scope": "semel/claim",
            },
            "k8s-shop": {
                "iss": mock.url,
                "aud": ["semel"],
                "sub": "system:serviceaccount:shop:billing",
                "kubernetes.io": {"namespace": "shop", "serviceaccount": {"name": "billing"}},
            },
        }
        self.write("semel.toml", config)
        self.serve(self.semel("serve", "--config=semel.toml", "--print-config").stdout)
        for tenant, key in keys.items():
            token = key.sign(claims[tenant], typ=None if tenant in ("orders", "k8s-shop") else "JWT")
            self.wait_for(token, 200)
            self.assertEqual([self.claim(token, tenant=name) for name in (tenant, "globex")], [200, 403])
            self.assertEqual({self.claim(key.sign(claims[other])) for other in keys if other != tenant}, {401})
        self.assertEqual(self.claim(keys["payments"].sign(claims["payments"]), operation="refund"), 403)
        self.assertIn("no such signing key", self.check(config, KEY.sign(claims["payments"]), 1))
        support = keys["acme"].sign(claims["acme"] | {"https://semel.example/roles": ["support"]}, typ="at+jwt")
        grant = {"actor": "oidc:auth0:auth0|61f", "tenant": "acme", "operations": ["*"]}
        self.assertEqual(self.check(config, support), grant | {"permissions": ["claim", "reconcile", "read_outcomes"]})
        for tenant, changed, reason in [
            ("acme", {"org_id": "org_w30x"}, "not in `tenants`"),
            ("acme", {"org_id": None}, "`org_id` is missing"),
            ("acme", {"scope": "semel:claims"}, '`scope` is "semel:claims"'),
            ("acme", {"exp": int(time.time()) - 60}, "expired"),
            ("payments", {"typ": "ID"}, "`require`"),
            ("payments", {"organization": ["other"]}, "merge all organizations"),
            ("payments", {"resource_access": {"other": {"roles": ["writer"]}}}, "no rule matches"),
            ("finance", {"iss": f"{mock.url}/OTHER/v2.0"}, "no configured `issuer`"),
            ("finance", {"roles": "Not Semel.Claim"}, "no rule matches"),
            ("finance", {"aud": None}, "`aud` is missing"),
            ("orders", {"client_id": "other"}, 'but `audience` is ["APP_CLIENT_ID"]'),
            ("orders", {"aud": "other"}, "another audience"),
            ("k8s-shop", {"sub": "system:serviceaccount:shop2:billing"}, "no rule matches"),
        ]:
            with self.subTest(changed):
                token = keys[tenant].sign(claims[tenant] | changed)
                self.assertEqual(self.claim(token), 401)
                self.assertIn(reason, self.check(config, token, 1))
                self.assertNotIn(token.rpartition(".")[2], self.log())
        self.assertIn('`org_id` is "org_w30x", which is not in `tenants`', self.log())
        self.assertEqual(self.metric('jwt_rejections_total{issuer="auth0",reason="tenant"}'), 2)

    def test_an_unknown_key_and_sighup_each_cause_a_fetch(self) -> None:
        other = self.mock.publish("/other", KEY.jwk())
        self.serve(table(self.issuer) + table(other, 'tenant = "other"', name="other"))
        old, revoked, new_key = self.token(), self.token(iss=other), SigningKey("two", "ES256")
        self.wait_for(old, 200)
        self.wait_for(revoked, 200)
        self.mock.publish("/sso", new_key.jwk())
        self.mock.publish("/other")
        self.assertEqual(self.claim(self.token(new_key)), 503)
        self.wait_for(self.token(new_key), 200)
        self.assertEqual(self.claim(old), 401)
        self.assertEqual(self.claim(revoked), 200)
        self.node.process.send_signal(signal.SIGHUP)
        until(lambda: self.metric('jwks_keys{issuer="other"}') == 0, "the key is gone")
        self.assertEqual(self.claim(revoked), 401)

    def test_an_outage_at_start_up_and_later(self) -> None:
        self.mock.documents["/sso/keys"] = 500
        self.write("token", "first")
        settings = 'refresh_s = "1s"\nbearer_token_file = "token"\n'
        other = self.mock.publish("/other", KEY.jwk())
        self.serve(
            table(self.issuer, settings + 'tenant = "acme"')
            + table(other, settings + 'tenant = "other"\nstale_max_s = 2', name="other")
        )
        token, short_lived = self.token(), self.token(iss=other)
        self.assertEqual((self.claim(token), self.metric('jwks_keys{issuer="sso"}')), (503, 0))
        until(lambda: "status 500" in self.log(), "the failure is logged")
        self.mock.publish("/sso", KEY.jwk())
        self.wait_for(token, 200)
        self.wait_for(short_lived, 200)
        failures = self.metric('jwks_fetch_failures_total{issuer="sso"}')
        self.mock.tokens = {"/sso/keys": "second", "/other/keys": "second"}
        self.wait_for(short_lived, 503)
        until(lambda: self.metric('jwks_fetch_failures_total{issuer="sso"}') > failures, "a fetch has failed")
        self.assertEqual(self.claim(token), 200)
        self.assertGreaterEqual(self.metric('jwks_age_seconds{issuer="other"}'), 2)
        self.write("token", "\ufeffsecond\r\n")
        self.wait_for(short_lived, 200)

    def test_an_empty_node_sends_clients_elsewhere(self) -> None:
        self.start(table(self.issuer))
        until(lambda: self.metric('jwks_keys{issuer="sso"}') == 1, "the keys are loaded")
        tokens = [self.token(), f"semel_{'a' * 16}.{'a' * 52}", "not-a-token"]
        self.assertEqual([self.claim(token) for token in tokens], [503, 503, 401])

    def test_time_passes_on_idle_followers(self) -> None:
        config = table(self.issuer)
        others = {self.start(config, node_id): self.connection for node_id in (2, 3)}
        self.serve(config, *others)
        connections = [*others.values(), self.connection]
        for self.connection in connections:
            self.wait_for(self.token(), 200)
        # With the 30 s of leeway, one token ends and the other begins while nothing is written.
        ending, beginning = self.token(exp=time.time() - 29), self.token(iat=time.time() + 31)
        time.sleep(1.5)
        statuses = []
        for self.connection in connections:
            statuses.append([self.claim(token, tenant="forbidden") for token in (ending, beginning)])
        self.assertEqual(statuses, [[401, 403]] * 3)

    def test_algorithms_and_the_narrower_trust_of_auth_jwt(self) -> None:
        names = ["RS256", "ES256", "EdDSA", "RS384", "RS512", "PS256", "PS384", "PS512", "ES384"]
        keys = [SigningKey(name, name) for name in names]
        published = [KEY.jwk(alg=None), *(key.jwk() for key in keys)]
        self.mock.publish("/sso", KEY.jwk(kid="short", n="AQAB"), *published)
        self.write("keys.json", "\ufeff" + json.dumps({"keys": published}))
        basic = '[auth.jwt]\njwks_file = "keys.json"\nissuer = "own"\naudience = "semel"\n'
        config = basic + table(self.issuer)
        own = {"iss": "own", "iat": int(time.time()), "semel_tenant": "own"}
        own |= {"semel_permissions": ["claim"], "semel_operations": ["*"]}
        for key in keys:
            with self.subTest(key.algorithm):
                self.check(config, self.token(key))
                self.check(config, self.token(key, **own), 0 if key in keys[:3] else 1)
                signed, signature = self.token(key).rpartition(".")[0], self.token(key, sub="x").rpartition(".")[2]
                self.assertIn("signature is invalid", self.check(config, f"{signed}.{signature}", 1))
        # A key that names no algorithm verifies any of its type, and one that names one verifies only that.
        claims = {"iss": self.issuer, "aud": "semel"}
        self.check(config, KEY.sign(claims, alg="PS256"))
        self.assertIn("`alg`", self.check(config, KEY.sign(claims | own, alg="PS256"), 1))
        self.assertIn("`alg`", self.check(config, keys[0].sign(claims, alg="PS256"), 1))
        for changed in ({"semel_permissions": "claim"}, {"iat": int(time.time()) - 7200}, {"padding": "x" * 7000}):
            self.check(config, self.token(**own | changed), 1)
        colliding = self.token(**own | {"semel_tenant": "acme"})
        self.assertIn("belongs to the issuer", self.check(config, colliding, 1))
        shared = basic + table(self.issuer, 'tenant = "acme"\nshared_tenants = ["acme"]\njwks_file = "keys.json"')
        self.assertEqual([self.check(shared, token)["tenant"] for token in (colliding, self.token())], ["acme"] * 2)

    def test_tenants_from_a_claim(self) -> None:
        config = table(self.issuer, 'tenant_claim = "org"\ntenant_prefix = "p-"')
        for value, tenant in [("org_W30x", "p-org_.w30x"), ("org_w30x", "p-org_w30x"), (["a"], "p-a"), (7, "p-7")]:
            self.assertEqual(self.check(config, self.token(org=value))["tenant"], tenant)
        for value in ("", ["a", "b"], "x" * 63, 1.5, True):
            self.assertIn("no tenant", self.check(config, self.token(org=value), 1))
        verbatim = config.replace('"p-"', '""')
        self.assertEqual(self.check(verbatim, self.token(org="a.b"))["tenant"], "a.b")
        self.assertIn("no tenant", self.check(verbatim, self.token(org="A.b"), 1))

    def test_issuers_from_the_environment(self) -> None:
        rule = {"claims": {"verified": True, "level": [2, 3]}, "permissions": ["claim"]}
        issuer = {"name": "sso", "issuer": self.issuer, "audience": "semel", "tenant": "acme", "age_max_s": "3h"}
        self.box.env["SEMEL_AUTH_ISSUER"] = json.dumps([issuer | {"rule": [rule]}])
        claims: dict[str, Any] = {"verified": True, "level": 3}
        self.assertEqual(self.check("", self.token(**claims))["tenant"], "acme")
        self.assertIn("no rule matches", self.check("", self.token(**claims | {"verified": False}), 1))
        self.assertIn("`age_max_s`", self.check("", self.token(**claims, iat=int(time.time()) - 4 * 3600), 1))

    def test_failed_fetches_name_their_cause(self) -> None:
        secure = self.https_mock()
        secure.tokens["/keys"] = "secret"
        self.write("token", "secret")
        secure.publish("", KEY.jwk())
        settings = 'tenant = "acme"\nca_file = "ca.crt"\nbearer_token_file = "token"'
        for path, document, cause in [
            ("/keys", 302, "redirects are not followed"),
            ("/keys", b"<html>", "invalid"),
            ("/keys", b" " * ((256 << 10) + 1), "larger than"),
            ("/keys", {"keys": [{}] * 101}, "more than 100"),
            ("/keys", {"keys": [KEY.jwk(d="AA")]}, "no such signing key"),
            (DISCOVERY, 404, "status 404"),
            (DISCOVERY, {"issuer": self.issuer + "/"}, "is configured"),
            (DISCOVERY, {"issuer": self.issuer}, "`jwks_uri` is missing"),
            (DISCOVERY, {"issuer": self.issuer, "jwks_uri": f"{secure.url}/keys"}, "only to the configured host"),
        ]:
            with self.subTest(cause):
                self.mock.documents["/sso" + path] = document
                self.assertIn(cause, self.check(table(self.issuer, settings), self.token(), 1))
        config, token = table(secure.url, settings), self.token(iss=secure.url)
        self.check(config, token)
        self.assertIn("certificate", self.check(config.replace("ca.crt", "certs/peers-ca.pem"), token, 1))
        secure.documents[DISCOVERY]["jwks_uri"] = f"{self.issuer}/keys"
        self.assertIn("must use https", self.check(config, token, 1))

    def test_mistakes_in_the_configuration(self) -> None:
        def pair(first: str, second: str) -> str:
            return table(self.issuer, first) + table(self.issuer + "2", second, name="second")

        fixed, prefix = 'tenant = "acme"\n', 'tenant_claim = "org"\ntenant_prefix = '
        shared = fixed + 'shared_tenants = ["acme"]'
        for config, message in [
            (pair(fixed, fixed), "both map to"),
            (pair(shared, fixed), "both map to"),
            (pair(fixed, prefix + '"ac"'), "both map to"),
            (pair(prefix + '"a"', prefix + '"ab"'), "distinct prefixes"),
            (table(self.issuer) * 2, "its own `name`"),
            (table(self.issuer, 'tenant_claim = "org"\ntenants = { a = "x", b = "x" }'), "several values"),
            (table(self.issuer, 'tenant_claim = "org"'), "set either"),
            (table(self.issuer, fixed + 'jwks_uri = "x"'), "`jwks_url`"),
            (table(self.issuer, fixed + 'ca_file = "absent"'), "`ca_file` absent"),
            (table(self.issuer, fixed + "refresh_s = 0"), "from 1 to 3600"),
            (table("not a URL"), "https:// URL"),
            (table(self.issuer, rule='permissions = ["claim"]'), "rule 1: set `subject` or `claims`"),
            (table(self.issuer, rule=RULE.replace("claim", "cluster")), "`permissions` must be"),
            (table(self.issuer, rule=RULE + '\nclaim.scope = "a"'), "unknown field `claim`"),
            (table(self.issuer, rule=RULE + '\nclaims.realm_access.roles = "a"'), "/realm_access/roles"),
        ]:
            with self.subTest(config):
                self.assertIn(message, self.check(config, self.token(), 2))
        self.assertEqual(self.mock.requests, [])
        self.check(pair(shared, shared), self.token())
