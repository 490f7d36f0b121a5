"""An OpenID Connect issuer on loopback. PyJWT makes its keys and tokens."""

from __future__ import annotations

import json
import ssl
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import jwt
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

DISCOVERY = "/.well-known/openid-configuration"


class SigningKey:
    def __init__(self, kid: str, algorithm: str = "RS256") -> None:
        self.kid, self.algorithm = kid, algorithm
        self.private: Any
        if algorithm == "EdDSA":
            self.private = ed25519.Ed25519PrivateKey.generate()
        elif algorithm.startswith("ES"):
            self.private = ec.generate_private_key(ec.SECP256R1() if algorithm == "ES256" else ec.SECP384R1())
        else:
            self.private = rsa.generate_private_key(65537, 2048)

    def jwk(self, **changed: Any) -> dict[str, Any]:
        """The public key. `None` removes a member."""
        public = jwt.get_algorithm_by_name(self.algorithm).to_jwk(self.private.public_key(), as_dict=True)
        return without_none(public | {"kid": self.kid, "alg": self.algorithm, "use": "sig", "key_ops": None} | changed)

    def sign(self, claims: dict[str, Any], **header: Any) -> str:
        """A token that lasts 24 hours and is two hours old. `None` removes a claim."""
        issued = int(time.time()) - 7200
        claims = without_none({"iat": issued, "exp": issued + 86400, "sub": "billing"} | claims)
        return jwt.encode(claims, self.private, header.get("alg", self.algorithm), {"kid": self.kid} | header)


def without_none(members: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in members.items() if value is not None}


class MockIssuer(ThreadingHTTPServer):
    """Serves `documents` by path: JSON, raw bytes, or a status code. Paths in `tokens` need that bearer token."""

    def __init__(self, tls: ssl.SSLContext | None = None) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_port}"
        self.documents: dict[str, Any] = {}
        self.tokens: dict[str, str] = {}
        self.requests: list[str] = []
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def publish(self, path: str, *keys: dict[str, Any]) -> str:
        """Serves discovery and `keys` below this path, and returns the issuer."""
        base = path.rstrip("/")
        self.documents[f"{base}/keys"] = {"keys": keys}
        self.documents[base + DISCOVERY] = {"issuer": self.url + path, "jwks_uri": f"{self.url}{base}/keys"}
        return self.url + path

    def close(self) -> None:
        self.shutdown()
        self.server_close()


class Handler(BaseHTTPRequestHandler):
    server: MockIssuer

    def do_GET(self) -> None:
        self.server.requests.append(self.path)
        document, token = self.server.documents.get(self.path, 404), self.server.tokens.get(self.path)
        if token and self.headers["Authorization"] != f"Bearer {token}":
            document = 401
        body = document if isinstance(document, bytes) else json.dumps(document).encode()
        self.send_response(document if isinstance(document, int) else 200)
        self.send_header("Content-Length", str(len(body)))
        if document == 302:
            self.send_header("Location", "/moved")
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: Any) -> None:
        pass
