"""A record's name and fingerprint, and the other names under which the same request may have run."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Sequence
from typing import NamedTuple

from ..._values import rules
from ..._values.text import is_printable
from ...fingerprint import Fingerprint
from . import keys
from .credentials import account_headers, credentials
from .encoding import Body
from .message import Request
from .operations import default_operation, fit_operation, is_route, is_template, principal_text
from .options import TENANT
from .problems import Problem
from .scheme2 import Fingerprinter, digest, fingerprinter, header_fields
from .settings import Settings
from .subscriber import scoped_key


class Resolved(NamedTuple):
    """The values of these three options for one request. An empty one counts as absent."""

    operation: str | None = None
    tenant: str | None = None
    principal: object = None


class Name(NamedTuple):
    operation: str
    principal: str | None
    key: str


class Stored(NamedTuple):
    """What the middleware of release 0.2.0 claimed for this request."""

    name: Name
    fingerprints: Sequence[Fingerprint] = ()
    deferred: Callable[[], Fingerprint] | None = None


class Former(NamedTuple):
    name: Name
    fingerprints: Sequence[Fingerprint] = ()
    reserve: bool = True
    keep_fingerprints: bool = False
    shared: bool = False
    optional: bool = False
    window_s: int | None = None
    #: Gives its fingerprint, which takes a pass over the body. A key's first claim goes without it.
    deferred: Callable[[], Fingerprint] | None = None


class Identity(NamedTuple):
    tenant: str | None
    name: Name
    fingerprint: Fingerprint
    formerly: Sequence[Former]
    #: The fingerprint without any credentials.
    content: Fingerprint
    #: Gives the fingerprint with other credentials, and does not read the body again.
    fingerprint_with: Fingerprinter
    #: What the claim compares in place of `fingerprint`, if anything. Receipts keep that one.
    bound: Fingerprint | None = None


def binds_credentials(settings: Settings, resolved: Resolved) -> bool:
    return not settings.shared and not principal_text(resolved.principal)


def operation(request: Request, explicit: str | None) -> str:
    return fit_operation("", explicit.encode()) if explicit else default_operation(request.method, request.path)


def identify(
    settings: Settings, request: Request, body: Body, key: str, resolved: Resolved, stored: Sequence[Stored] = ()
) -> Identity:
    """`stored` has at most one entry for the operation and one for each of its former names. Raises `Problem`."""
    if resolved.tenant and not TENANT.fullmatch(resolved.tenant):
        raise Problem(rules.PROBLEM_TENANT_INVALID)
    binds = binds_credentials(settings, resolved)
    fingerprint_with = fingerprinter(settings, request, body)
    fingerprint = fingerprint_with(credentials(settings, request) if binds else [])

    principal = principal_text(resolved.principal)
    name = canonical = Name(
        operation(request, resolved.operation),
        hashlib.sha256(principal).hexdigest() if principal else None,
        scoped_key(settings, request, key) if settings.preset else key,
    )
    formerly = []
    if not settings.hash_principal and is_printable(principal, rules.NAME_PRINCIPAL_BYTES_MAX):
        name = canonical._replace(principal=principal.decode())
        formerly.append(Former(canonical, optional=True))
    # Every entry point records or reserves the canonical principal, so it finds the records of all of them.
    formerly += [Former(canonical._replace(operation=former)) for former in settings.formerly]
    for derived in _derived_operations(settings, request, name.operation):
        formerly.append(Former(canonical._replace(operation=derived), optional=True))
    if settings.duplicate_window and request.method.upper() in settings.methods:
        content = canonical._replace(key=content_key(settings, request, resolved, fingerprint))
        for each in (name.operation, *settings.formerly):
            formerly.append(Former(content._replace(operation=each), window_s=settings.duplicate_window))

    if settings.upgrade != "done":
        old_key = keys.former(settings, request, body, key)
        old = fingerprint_with(credentials(settings, request, released=True) if binds else [])
        if old_key and (old_key, old) != (name.key, fingerprint):
            formerly.append(looked_up(Stored(name._replace(key=old_key), [old])))
        formerly += map(looked_up, stored)
    return Identity(resolved.tenant or None, name, fingerprint, formerly, fingerprint_with([]), fingerprint_with)


def looked_up(stored: Stored) -> Former:
    """Finds a record of release 0.2.0. The name is never reserved, and its fingerprints are never stored."""
    return Former(stored.name, stored.fingerprints, reserve=False, shared=True, optional=True, deferred=stored.deferred)


def _derived_operations(settings: Settings, request: Request, current: str) -> list[str]:
    """The default operations that former names such as `POST /orders/{id}` stand for, unless already listed."""
    derived: list[str] = []
    for route in filter(is_route, settings.formerly):
        method, _, path = route.partition(" ")
        one = operation(request, None) if is_template(route) else default_operation(method, path.encode())
        if one not in (current, *settings.formerly, *derived):
            derived.append(one)
    return derived


def content_key(settings: Settings, request: Request, resolved: Resolved, fingerprint: Fingerprint) -> str:
    """The key that duplicates share."""
    key = rules.NAME_CONTENT_KEY_PREFIX + fingerprint.hex
    if binds_credentials(settings, resolved) or not (names := account_headers(settings, request)):
        return key
    return f"{key}@" + digest(b"s", header_fields(request.headers, names)).hex()[: rules.NAME_SUBSCRIBER_DIGEST_DIGITS]
