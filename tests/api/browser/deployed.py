"""Browser checks of the console on three nodes, and with TLS and an identity provider. Run them with console.py."""

import base64
import json
import signal
import time
import urllib.parse

from forms import FIELDS, go_back
from kit import Node, leader_of, start_cluster, token
from settling import answer, apply, upload


def sign_in(desk, secret):
    desk.browser.type("#token", secret)
    desk.follow("form.card button")


def check_failover(box, tenant):
    """The leader stops while a verdict is on its way to it, and returns after that has been sent again."""
    nodes = start_cluster(box)
    leader = leader_of(nodes)
    own, other = (node for node in nodes if node is not leader)
    own.call("suspend", "order-1", fence=own.claim("order-1")["fence"])
    desk = tenant("acme", own.url, f"http://{own.admin}")
    browser = desk.browser
    desk.open("record", operation="pay", key="order-1")
    sign_in(desk, token("acme"))
    browser.click("input[value=completed]")
    browser.type("[name=body]", '{"charge":"ch_1"}')
    browser.type("[name=evidence]", "the provider lists ch_1")
    for node in (leader, other):
        node.process.send_signal(signal.SIGSTOP)
    desk.follow("form.verdict button")
    text = browser.text()
    assert "the provider lists ch_1" in browser.text("#typed"), text
    assert "may or may not" in text or "unavailable" in text, text
    assert "Nothing was recorded" not in text and not desk.texts(".state"), text
    other.process.send_signal(signal.SIGCONT)
    leader_of([own, other])
    desk.until("verdict", lambda: desk.texts("#summary") or desk.follow("main form button"))
    leader.process.send_signal(signal.SIGCONT)
    assert base64.b64decode(leader.claim("order-1")["outcome"]["body"]) == b'{"charge":"ch_1"}'
    desk.open("record", operation="pay", key="order-1")
    assert browser.text(".timeline").count("the provider lists ch_1") == 1 and not desk.texts("form.verdict"), (
        browser.text()
    )
    audit = box.run("audit", "export", "--tenant=acme", f"--endpoint={leader.url}", f"--token={token('acme')}")
    assert [json.loads(row).get("kind") for row in audit.stdout.splitlines()].count("resolved") == 1, audit.stdout


def encoded(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


class Issuer:
    """Signs tokens with a key that openssl makes."""

    CONFIG = """
        auth.jwt.jwks_file = "jwks.json"
        auth.jwt.issuer = "https://issuer.example"
        auth.jwt.audience = "semel"
        auth.jwt.tenant_claim = "tenant"
        auth.jwt.permissions_claim = "permissions"
        auth.jwt.operations_claim = "operations"
    """

    def __init__(self, box):
        self.box = box
        box.run("genpkey", "-algorithm", "ed25519", "-out", "issuer.pem", binary="openssl")
        public = self.openssl("pkey", "-in", "issuer.pem", "-pubout", "-outform", "DER")[-32:]
        box.file(
            "jwks.json", json.dumps({"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": "1", "x": encoded(public)}]})
        )

    def openssl(self, *arguments):
        self.box.run(*arguments, "-out", "output", binary="openssl")
        return (self.box.dir / "output").read_bytes()

    def token(self, person, *permissions):
        now = int(time.time())
        claims = {"iss": "https://issuer.example", "aud": "semel", "sub": person, "iat": now, "exp": now + 1800}
        claims |= {"tenant": "acme", "permissions": permissions, "operations": ["*"]}
        signed = ".".join(encoded(json.dumps(part).encode()) for part in ({"alg": "EdDSA", "kid": "1"}, claims))
        signature = self.openssl(
            "pkeyutl", "-sign", "-rawin", "-inkey", "issuer.pem", "-in", self.box.file("in", signed)
        )
        return f"{signed}.{encoded(signature)}"


def check_identity_provider(box, tenant):
    issuer = Issuer(box)
    box.run("certs", "--out=certs", "--node=1=127.0.0.1")
    tls = 'tls.admin = { cert = "certs/node-1-admin.pem", key = "certs/node-1-admin-key.pem" }'
    node = Node(box, config=issuer.CONFIG + tls).launch()
    init = ["cluster", "init", f"--node={node.member}", f"--admin-endpoint=https://{node.admin}"]
    node.process.until(lambda: box.run(*init, "--ca=certs/clients-ca.pem", status=None).returncode == 0, "a cluster")
    application = issuer.token("shop", "claim")
    node.token = lambda _: application
    node.call("suspend", "order-1", fence=node.claim("order-1")["fence"])
    desk = tenant("acme", node.url, f"https://{node.admin}")
    browser = desk.browser

    def switch_to(person, *permissions, address):
        desk.follow("form[action='/console/sign-out'] button")
        browser.go(address)
        sign_in(desk, issuer.token(person, "reconcile", *permissions))

    # The link of a notification survives a mistyped token.
    desk.open("record", operation="pay", key="order-1")
    link = f"{desk.console}/console/record?tenant=acme&operation=pay&key=order-1"
    sign_in(desk, "mistyped")
    sign_in(desk, issuer.token("ann", "reconcile"))
    assert browser.do("/url", method="GET") == link and "ann" in browser.text(".who"), browser.text("body")

    # What was typed survives the end of a session.
    browser.click("input[value=unknown]")
    browser.type("[name=evidence]", "the provider has not answered")
    browser.do("/cookie", method="DELETE")
    desk.follow("form.verdict button")
    assert "the form was not sent" in browser.text()
    sign_in(desk, issuer.token("ann", "reconcile"))
    browser.do("/back")
    go_back(desk, "form.verdict")
    assert browser.script(FIELDS, "form.verdict")["evidence"] == "the provider has not answered"

    # A colleague sees the results in a plan only with `read_outcomes`.
    desk.open("settle", operation="pay")
    upload(desk, box.dir / "bank.csv", "key,card\norder-1,card-4242\n")
    browser.click("[name=ran]")
    answer(desk, evidence="the bank", content_type="text/plain", body="paid by {{card}}")
    plan = browser.do("/url", method="GET")
    assert "paid by card-4242" in browser.text()
    switch_to("bob", "read_outcomes", address=plan)
    assert "paid by card-4242" in browser.text()
    switch_to("cy", address=plan)
    apply(desk, 1)
    assert "card-4242" not in browser.do("/source", method="GET") and "read_outcomes" in browser.text()

    # Only a page of the console can come after the sign-in.
    for address in ["/metrics", "/console/../metrics", "/console/%2e%2e/metrics", f"//{node.client}/console/queue"]:
        browser.go(f"{desk.console}/console/sign-in?{urllib.parse.urlencode({'next': address})}")
        assert browser.do("/url", method="GET") == f"{desk.console}/console/overview", address
