"""Endpoints, TLS and tokens, from arguments or the CLI's environment variables."""

from __future__ import annotations

import json
import logging
import os
import re
import ssl
from collections.abc import Sequence

from ..errors import ConfigurationError

log = logging.getLogger("semel")

SECRET_FILE_BYTES_MAX = 64 << 10


def endpoints_and_tls(
    endpoints: str | Sequence[str], ca: str | None, certificate: tuple[str, str] | None, tls: ssl.SSLContext | None
) -> tuple[list[str], Tls | None]:
    """Endpoints with a scheme each, and the TLS context. A missing scheme is https if TLS is configured."""
    explicit = bool(ca or certificate)
    ca = ca or os.environ.get("SEMEL_CA") or None
    scheme = "https" if tls or ca or certificate or os.environ.get("SEMEL_CERT") else "http"
    names = [name.strip() for name in (endpoints.split(",") if isinstance(endpoints, str) else endpoints)]
    urls = [name if "://" in name else f"{scheme}://{name}" for name in names if name]
    if tls is None and (explicit or any(url.lower().startswith("https:") for url in urls)):
        return urls, Tls(ca, certificate or _certificate_from_environment())
    return urls, Tls(None, None, tls) if tls else None


def flag(setting: str, value: bool | None, default: bool = False) -> bool:
    """The argument, or else the environment variable of its name."""
    variable = f"SEMEL_{setting.upper()}"
    text = (os.environ.get(variable, "") if value is None else str(value)).strip().lower()
    if text not in ("", "0", "false", "no", "off", "1", "true", "yes", "on"):
        raise ConfigurationError(f"{variable if value is None else setting}: expected true or false, not {text!r}")
    return text in ("1", "true", "yes", "on") if text else default


def _version(path: str) -> object:
    try:
        stat = os.stat(path)
    except OSError:
        return None
    return stat.st_ino, stat.st_mtime_ns, stat.st_size


class Tls:
    """The context for new connections. Unless it is the application's own, it is rebuilt when its files change."""

    def __init__(self, ca: str | None, certificate: tuple[str, str] | None, own: ssl.SSLContext | None = None) -> None:
        self._ca, self._certificate, self._is_own = ca, certificate, own is not None
        self._cached = (self._versions(), own or _context(ca, certificate))

    def current(self) -> ssl.SSLContext:
        if not self._is_own and (versions := self._versions()) != self._cached[0]:
            try:
                self._cached = (versions, _context(self._ca, self._certificate))
            except ConfigurationError as error:  # The certificate may have been replaced before its key.
                log.warning("keeping the previous TLS files: %s", error)
        return self._cached[1]

    def _versions(self) -> list[object]:
        # gevent replaces the class, possibly after the client was created.
        return [ssl.SSLContext, *(_version(path) for path in (self._ca, *(self._certificate or ())[:2]) if path)]


def _certificate_from_environment() -> tuple[str, str] | None:
    certificate, key = os.environ.get("SEMEL_CERT"), os.environ.get("SEMEL_KEY")
    if certificate and not key:
        raise ConfigurationError("SEMEL_CERT is set without SEMEL_KEY; set both")
    return (certificate, key) if certificate and key else None


def _context(ca: str | None, certificate: tuple[str, str] | None) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.set_alpn_protocols(["http/1.1"])
    try:
        if ca is None:
            context.load_default_certs()
        else:
            context.load_verify_locations(cafile=ca)
    except OSError as error:
        raise ConfigurationError(f"ca: could not load the PEM bundle {ca!r}: {error}") from error
    if certificate is not None:
        try:
            context.load_cert_chain(*certificate)
        except OSError as error:
            raise ConfigurationError(f"certificate: could not load the PEM files {certificate!r}: {error}") from error
    return context


def read_secret(setting: str, value: str) -> str:
    """The value itself, or for `@path` the file's text without byte order mark and surrounding white space."""
    if not value.startswith("@"):
        return value
    try:
        with open(os.path.expanduser(value[1:]), "rb") as file:
            data = file.read(SECRET_FILE_BYTES_MAX + 1)
        if len(data) > SECRET_FILE_BYTES_MAX:
            raise ValueError(f"it is larger than {SECRET_FILE_BYTES_MAX} bytes")
        return data.decode(json.detect_encoding(data)).strip()  # The standard library's reader of byte-order marks.
    except (OSError, ValueError) as error:
        raise ConfigurationError(f"{setting}: could not read {value[1:]!r}: {error}") from None


class Token:
    """A bearer token. One given as `@path` is read again whenever the file changes."""

    def __init__(self, value: str) -> None:
        self._path = os.path.abspath(os.path.expanduser(value[1:])) if value.startswith("@") else None
        self._cached: tuple[object, str] = (None, self._read(value))

    def current(self) -> str:
        if self._path is not None:
            try:
                version = _version(self._path)
                if version != self._cached[0]:
                    self._cached = (version, self._read(f"@{self._path}"))
            except ConfigurationError:
                pass  # The file is being replaced: keep the previous token until then.
        return self._cached[1]

    @staticmethod
    def _read(value: str) -> str:
        token = read_secret("token", value).lstrip("\ufeff").strip()
        if not re.fullmatch(r"[!-~]+", token):
            raise ConfigurationError("token: expected one line of printable ASCII without spaces, or @file")
        return token
