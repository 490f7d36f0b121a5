"""A request as an ASGI or WSGI server presents it, and as the client sent it."""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import MutableMapping
from functools import cached_property
from typing import Any
from urllib.parse import quote, unquote_to_bytes

from .._attempt.owner import Owner
from .._stored import former_requests
from .._values import rules
from .commits import Commits
from .contract import paths
from .contract.encoding import accepted
from .contract.message import Headers, Request, wire_bytes
from .gateway import Message, asgi_headers, asgi_lines, to_asgi_lines, wsgi_headers


class Incoming(ABC):
    def __init__(self, native: Any, context: MutableMapping[str, Any], decoded: former_requests.Request) -> None:
        #: What the functions among the options get: the ASGI scope, WSGI environ or Django request.
        self.native = native
        #: With a percent-decoded path and joined headers, as release 0.2.0 read it.
        self.decoded = decoded
        # Changed in place, because outer middleware reads what the router adds to it.
        self._context = context
        #: The claim of other middleware further out in this process.
        self.enclosing: Owner | None = context.get("semel.claim")
        #: The principal that middleware outside the framework's authentication would have found. Empty for none.
        self.outer_principal: bytes | None = None
        self.commits = Commits()

    @cached_property
    def sent(self) -> Request:
        return self._read()

    def grant(self, claim: Owner) -> None:
        """Gives the application its claim, and offers it only codings that can be undone for a retry."""
        self._context["semel.claim"] = claim
        self.commits.has_written = False  # What authentication writes is no part of the attempt.
        headers = self.sent.headers
        if rules.HEADER_CLAIM in headers:
            self._set_header(rules.HEADER_CLAIM, None)
        self._set_header("accept-encoding", ", ".join(accepted(headers, ("gzip", "deflate"))) or "identity")

    @abstractmethod
    def _read(self) -> Request: ...

    @abstractmethod
    def _set_header(self, name: str, value: str | None) -> None: ...

    def _request(self, target: bytes | None, query: bytes, headers: Headers) -> Request:
        """`target` is the undecoded path or URL, which not every server provides."""
        path, mark, _ = (target or self.decoded.quoted_path.encode()).partition(b"?")
        path = re.sub(rb"(?i)\Ahttps?://[^/]*", b"", path).partition(b"#")[0] or b"/"
        root = quote(self.decoded.root.rstrip("/"), errors="surrogateescape").encode()
        # A gateway may have removed the mount prefix.
        forms = (unquote_to_bytes, paths.fold)
        if root and not any((form(path) + b"/").startswith(form(root) + b"/") for form in forms):
            path = root + path
        return Request(self.decoded.method, path, query if query or mark else None, headers)


class FromScope(Incoming):
    def __init__(self, scope: Message) -> None:
        root, query = scope.get("root_path", ""), scope.get("query_string", b"")
        decoded = former_requests.Request(scope["method"].upper(), scope["path"], root, query, asgi_headers(scope))
        super().__init__(scope, scope, decoded)

    def _read(self) -> Request:
        return self._request(self._context.get("raw_path"), self.decoded.query, Headers(asgi_lines(self._context)))

    def _set_header(self, name: str, value: str | None) -> None:
        others = [line for line in asgi_lines(self._context) if line[0].lower() != name]
        self._context["headers"] = to_asgi_lines(others if value is None else [*others, (name, value)])


class FromEnviron(Incoming):
    """Also for Django's `request.META`, under either kind of server."""

    def _read(self) -> Request:
        environ = self._context
        if isinstance(scope := getattr(self.native, "scope", None), dict):
            target, query = scope.get("raw_path"), self.decoded.query
        else:
            target = wire_bytes(environ.get("RAW_URI") or environ.get("REQUEST_URI") or "")
            query = wire_bytes(environ.get("QUERY_STRING", ""))
        request = self._request(target, query, Headers(wsgi_headers({**environ, "REMOTE_USER": None}).items()))
        user = environ.get("REMOTE_USER")
        return request._replace(peer=[("user:name", str(user))]) if user else request

    def _set_header(self, name: str, value: str | None) -> None:
        variable = "HTTP_" + name.upper().replace("-", "_")
        if value is None:
            self._context.pop(variable, None)
        else:
            self._context[variable] = value
