"""Peers that speak only TLS 1.2: Node as the upstream, and Python's OpenSSL as the client."""

import ssl
import urllib.request

import pytest
import trustme
from kit import WAIT_S, need_tools, until
from upstream import HERE, Upstream, post


@pytest.fixture(scope="module")
def pem(servers):
    authority = trustme.CA()
    issued = authority.issue_cert("127.0.0.1")
    blobs = {"ca": authority.cert_pem, "cert": issued.cert_chain_pems[0], "key": issued.private_key_pem}
    paths = {name: servers.file(f"{name}.pem", blob.bytes().decode()) for name, blob in blobs.items()}
    paths["key"].chmod(0o600)
    return paths


@pytest.fixture
def secure(servers, pem):
    need_tools("node")
    port, tls_port = servers.port(), servers.port()
    upstream = Upstream(servers.serve(port, "node", HERE / "node_server.mjs", port, tls_port, pem["cert"], pem["key"]))
    upstream.script()
    return upstream, f"127.0.0.1:{tls_port}"


def test_an_upstream_with_a_system_root_a_path_prefix_and_its_own_host(proxy, secure, pem, key):
    upstream, address = secure
    url = proxy(f"https://{address}/api", 'upstream_host = "upstream"', SSL_CERT_FILE=str(pem["ca"]))
    assert post(f"{url}/orders?a=1", key).ok
    (call,) = upstream.calls
    assert (call["tls"], call["target"], call["headers"]["host"]) == ("TLSv1.2", "/api/orders?a=1", address)


def test_an_untrusted_certificate_is_logged_and_leaves_the_key_free(servers, proxy, secure, pem, key):
    upstream, address = secure
    url = proxy(f"https://{address}")
    assert post(f"{url}/orders", key).json()["code"] == "upstream_unreachable"
    until(lambda: "UnknownIssuer" in servers.log(url), "the cause in the log")
    assert post(proxy(f"https://{address}", "", f"--upstream-ca={pem['ca']}") + "/orders", key).ok
    assert len(upstream.calls) == 1


def test_a_client_reaches_gunicorn_over_https(proxy, gunicorn, pem, key):
    url = proxy(gunicorn.url, f'[proxy.tls]\ncert = "{pem["cert"]}"\nkey = "{pem["key"]}"').replace("http:", "https:")
    context = ssl.create_default_context(cafile=pem["ca"])
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    request = urllib.request.Request(f"{url}/orders", b"a=1", {"Idempotency-Key": key})
    urllib.request.urlopen(request, context=context, timeout=WAIT_S).close()
    assert [call["scheme"] for call in gunicorn.calls] == ["https"]
