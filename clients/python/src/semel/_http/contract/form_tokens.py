"""Leaves CSRF tokens out of a form's identity, as crates/proxy/src/FORMAT.md defines it."""

from __future__ import annotations

from collections.abc import Callable

from ..._values import rules
from . import forms, multipart
from .encoding import Body
from .identity import Identity
from .message import Headers


def without_tokens(headers: Headers, body: Body, identify: Callable[[Body], Identity]) -> list[Identity]:
    """What to claim, in order, until one is no conflict. Releases up to 0.4.0 hashed the tokens too."""
    sent = identify(body)
    # Under a duplicate window tokens count, or an instance of release 0.4.0 would run a double click again.
    if any(one.window_s for one in sent.formerly) or not _has_token(headers, body.decoded or b""):
        return [sent]
    stable = identify(body._replace(uncounted=rules.FORM_TOKENS))
    return [_with_derived(stable, sent), _with_derived(sent, stable)]


def _with_derived(own: Identity, other: Identity) -> Identity:
    """Adds the names that are derived from the other's fingerprint."""
    keys = {one.name.key for one in own.formerly}
    digests = [other.fingerprint, other.bound] if other.bound else [other.fingerprint]
    added = [one._replace(fingerprints=digests) for one in other.formerly if one.name.key not in keys]
    return own._replace(formerly=[*own.formerly, *added])


def _has_token(headers: Headers, content: bytes) -> bool:
    names: list[bytes] = []
    if headers.media_type == "application/x-www-form-urlencoded":
        names = [name for name, _ in forms.canonical(content) or ()]
    elif headers.media_type == "multipart/form-data":
        names = [part.name or b"" for part in multipart.parts(headers.first("content-type"), content) or ()]
    return any(name.decode("latin-1") in rules.FORM_TOKENS for name in names)
