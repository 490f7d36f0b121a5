"""Fingerprint scheme 3: separates a user's accounts, and keeps a retry after an expired login from running again."""

from __future__ import annotations

from dataclasses import replace

from ..._values import rules
from ...fingerprint import Fingerprint
from .credentials import account_headers, credentials
from .identity import Former, Identity, Resolved, binds_credentials, content_key
from .message import Request
from .operations import principal_text
from .scheme2 import digest, fields, header_fields, values
from .settings import Settings

SCHEME = 3

_GUEST = values(b"guest")


def bind(settings: Settings, request: Request, resolved: Resolved, identity: Identity) -> Identity:
    """Adds the key's name without a principal, and scheme 3 where the principal depends on the request."""
    principal = principal_text(resolved.principal)
    # The route may have had no principal, and a retry whose login has expired has none. A record under that name may be
    # another caller's, so no older fingerprint is listed for it: the key conflicts, and neither runs nor replays.
    unknown = [Former(identity.name._replace(principal=None), shared=True, optional=True)] if principal else []
    last = [*_with_logins(settings, request, resolved, identity), *unknown]
    if not callable(settings.principal):
        return identity._replace(formerly=[*identity.formerly, *last])
    name, older = identity.name, [identity.fingerprint]
    # Records and instances of earlier releases know only scheme 2.
    formerly = [Former(name, older, keep_fingerprints=True, optional=True)]
    formerly += [
        one if one.fingerprints or one.deferred else one._replace(fingerprints=older) for one in identity.formerly
    ]
    if not principal:
        # Releases up to 0.6.0 let a guest and a user meet under these two names, where each reserves its own.
        suffix = digest(b"g", values(name.key.encode(), identity.content.digest)).hex()
        guest, user = (prefix + suffix for prefix in (rules.CALLER_GUEST_KEY_PREFIX, rules.CALLER_USER_KEY_PREFIX))
        formerly.append(Former(name._replace(key=guest), shared=True, optional=True))
        formerly.append(Former(name._replace(key=user), reserve=False, optional=True))
    bound = _bound(identity.fingerprint, _caller(settings, request, principal))
    return identity._replace(formerly=[*formerly, *last], bound=bound)


def is_guest(settings: Settings, resolved: Resolved) -> bool:
    """Whether the application was asked for the request's user, and has found none."""
    principal = principal_text(resolved.principal)
    return callable(settings.principal) and (not principal or _is_placeholder(principal))


def _is_placeholder(principal: bytes) -> bool:
    return principal.lower().decode("latin-1") in rules.CALLER_PLACEHOLDERS


def _with_logins(settings: Settings, request: Request, resolved: Resolved, identity: Identity) -> list[Former]:
    """Looks for the records of releases up to 0.6.0, where a listed login header counted for users and webhooks too."""
    principal = principal_text(resolved.principal)
    logins = (name for name in settings.credential_headers if name in rules.LOGIN_HEADER_NAMES)
    if not (principal or settings.preset) or not any(name in request.headers for name in logins):
        return []
    old = replace(settings, counts_logins=True)
    digests = [identity.fingerprint_with(credentials(old, request) if binds_credentials(old, resolved) else [])]
    if callable(settings.principal):
        digests.append(_bound(digests[0], _caller(old, request, principal)))
    found = [Former(identity.name)]
    if window := next((one for one in identity.formerly if one.window_s), None):
        found.append(window._replace(name=window.name._replace(key=content_key(old, request, resolved, digests[0]))))
    return [one._replace(fingerprints=digests, reserve=False, optional=True) for one in found]


def _caller(settings: Settings, request: Request, principal: bytes) -> bytes:
    if not principal:
        return _GUEST
    if _is_placeholder(principal):
        return values(b"placeholder") + fields(credentials(settings, request))
    return values(b"user") + header_fields(request.headers, account_headers(settings, request))


def bound_to_guest(fingerprint: Fingerprint) -> Fingerprint:
    return _bound(fingerprint, _GUEST)


def _bound(fingerprint: Fingerprint, caller: bytes) -> Fingerprint:
    return Fingerprint(SCHEME, digest(b"c", values(fingerprint.digest), caller))
