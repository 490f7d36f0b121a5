"""Fingerprint scheme 3: separates a user's accounts, and keeps a retry after an expired login from running again."""

from __future__ import annotations

from ..._values import rules
from ...fingerprint import Fingerprint
from .credentials import account_headers, credentials
from .identity import Former, Identity, Resolved
from .message import Request
from .operations import principal_text
from .scheme2 import digest, fields, header_fields, values
from .settings import Settings

SCHEME = 3

_GUEST = values(b"guest")


def bind(settings: Settings, request: Request, resolved: Resolved, identity: Identity) -> Identity:
    """Adds scheme 3 where the principal depends on the request."""
    if not callable(settings.principal):
        return identity
    principal = principal_text(resolved.principal)
    is_placeholder = principal.lower().decode("latin-1") in rules.CALLER_PLACEHOLDERS
    if not principal:
        caller = _GUEST
    elif is_placeholder:
        caller = values(b"placeholder") + fields(credentials(settings, request))
    else:
        caller = values(b"user") + header_fields(request.headers, account_headers(settings, request))
    name, older = identity.name, [identity.fingerprint]
    # Records and instances of earlier releases know only scheme 2.
    formerly = [Former(name, older, keep_fingerprints=True, optional=True)]
    formerly += [former._replace(fingerprints=former.fingerprints or older) for former in identity.formerly]
    # The caller reserves its own side and looks only at the other, so a user meets a guest but never a user.
    suffix = digest(b"g", values(name.key.encode(), identity.content.digest)).hex()
    for prefix in (rules.CALLER_GUEST_KEY_PREFIX, rules.CALLER_USER_KEY_PREFIX):
        is_own = (prefix == rules.CALLER_USER_KEY_PREFIX) == bool(principal)
        side = name._replace(principal=None, key=prefix + suffix)
        formerly.append(Former(side, reserve=is_own, shared=is_own, optional=True))
    return identity._replace(formerly=formerly, bound=_bound(identity.fingerprint, caller))


def bound_to_guest(fingerprint: Fingerprint) -> Fingerprint:
    return _bound(fingerprint, _GUEST)


def _bound(fingerprint: Fingerprint, caller: bytes) -> Fingerprint:
    return Fingerprint(SCHEME, digest(b"c", values(fingerprint.digest), caller))
