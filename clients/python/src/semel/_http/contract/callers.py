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
    """Adds the key's name without a principal, and scheme 3 where the principal depends on the request."""
    principal = principal_text(resolved.principal)
    # The route may have had no principal, and a retry whose login has expired has none. A record under that name may be
    # another caller's, so no older fingerprint is listed for it: the key conflicts, and neither runs nor replays.
    unknown = [Former(identity.name._replace(principal=None), shared=True, optional=True)] if principal else []
    if not callable(settings.principal):
        return identity._replace(formerly=[*identity.formerly, *unknown])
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
    if not principal:
        # Releases up to 0.6.0 let a guest and a user meet under these two names, where each reserves its own.
        suffix = digest(b"g", values(name.key.encode(), identity.content.digest)).hex()
        guest, user = (prefix + suffix for prefix in (rules.CALLER_GUEST_KEY_PREFIX, rules.CALLER_USER_KEY_PREFIX))
        formerly.append(Former(name._replace(key=guest), shared=True, optional=True))
        formerly.append(Former(name._replace(key=user), reserve=False, optional=True))
    return identity._replace(formerly=[*formerly, *unknown], bound=_bound(identity.fingerprint, caller))


def bound_to_guest(fingerprint: Fingerprint) -> Fingerprint:
    return _bound(fingerprint, _GUEST)


def _bound(fingerprint: Fingerprint, caller: bytes) -> Fingerprint:
    return Fingerprint(SCHEME, digest(b"c", values(fingerprint.digest), caller))
