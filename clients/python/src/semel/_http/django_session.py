"""Gives a double click's second request the session that the first one started, as by logging in.

A browser drops the first response, and a replay has no cookies. So the first request leaves a short-lived note in the
application's own session store. Its name is a keyed hash of the whole request, and Semel stores nothing of it.
"""

from __future__ import annotations

import dataclasses
import logging
import time
from importlib import import_module
from typing import Any

from django.conf import settings
from django.contrib.auth import SESSION_KEY
from django.contrib.sessions.backends import signed_cookies
from django.contrib.sessions.middleware import SessionMiddleware
from django.core.cache import caches
from django.middleware.csrf import rotate_token
from django.utils.crypto import salted_hmac

from .._introspection.patches import save_only_changes
from .contract.credentials import credentials
from .contract.encoding import read_body
from .contract.scheme2 import fingerprinter
from .contract.settings import Settings
from .incoming import Incoming

log = logging.getLogger("semel")

#: A longer duplicate window does not extend it: a login may rest on a code that is valid only once.
HANDOVER_S_MAX = 10

_NOTE = "semel_handover"
_ORIGIN = ("HTTP_HOST", "REMOTE_ADDR", "HTTP_X_FORWARDED_FOR", "HTTP_USER_AGENT")


class Handover:
    """One request under a duplicate window. A failure here is logged, and changes no outcome."""

    def __init__(self, options: Settings, incoming: Incoming, body: bytes) -> None:
        self._options, self._sent, self._request, self._body = options, incoming.sent, incoming.native, body
        self._cookie = self._request.COOKIES.get(settings.SESSION_COOKIE_NAME) or None
        # Read now, because inner middleware may rewrite them for the first request only.
        self._origin = [self._request.META.get(name) for name in _ORIGIN]

    def offer(self, response: Any) -> None:
        """Called before the first response is recorded, which is when its duplicates stop waiting."""
        session = getattr(self._request, "session", None)
        if not getattr(session, "modified", False) or response.status_code >= 500:
            return
        try:
            self._offer(session)
        except Exception as error:
            log.warning("a duplicate of this request will not get its session: %r", error)

    def take(self, replay: Any) -> None:
        try:
            if hasattr(self._request, "session") or any("SessionMiddleware" in name for name in settings.MIDDLEWARE):
                self._take(replay)
        except Exception as error:
            log.warning("a duplicate did not get the first request's session: %r", error)

    def _offer(self, session: Any) -> None:
        is_in_cookie = isinstance(session, signed_cookies.SessionStore)
        if (self._cookie and session.session_key == self._cookie and not is_in_cookie) or not self._is_one_browser():
            return
        if not session.is_empty():
            session.save()
        name, seconds = self._name(), min(self._options.duplicate_window or 0, HANDOVER_S_MAX)
        note = [None if session.is_empty() else session.session_key, time.time() + seconds]
        if is_in_cookie:
            caches[settings.SESSION_CACHE_ALIAS].set(_NOTE + name, note, seconds)
            return
        entry = _store(name)
        entry.delete(name)
        entry.clear()  # Otherwise it would look for itself, and take another name.
        entry[_NOTE] = note
        entry.set_expiry(HANDOVER_S_MAX)
        entry.save(must_create=True)

    def _take(self, replay: Any) -> None:
        request, name = self._request, self._name()
        entry = _store(name)
        is_in_cookie = isinstance(entry, signed_cookies.SessionStore)
        note = caches[settings.SESSION_CACHE_ALIAS].get(_NOTE + name) if is_in_cookie else entry.get(_NOTE)
        if not note or note[1] < time.time():
            return
        session, has_middleware = _store(note[0]), hasattr(request, "session")
        if not is_in_cookie:
            # The middleware saves a session whose cookie it sends, which could undo the first request's last changes.
            save_only_changes(session)
        if session.get(SESSION_KEY) != _store(self._cookie).get(SESSION_KEY):
            rotate_token(request)
        # A session that has ended since then is empty, and its cookie is deleted.
        request.session, session.modified = session, True
        if not has_middleware:
            SessionMiddleware(lambda _: replay).process_response(request, replay)

    def _is_one_browser(self) -> bool:
        """Two strangers can send equal requests, unless those have a secret."""
        request = self._request
        if self._cookie or request.COOKIES.get(settings.CSRF_COOKIE_NAME):
            return True
        return any(value and "passw" in name.lower() for name, value in request.POST.items())

    def _name(self) -> str:
        """It covers what the fingerprint may leave out: ignored fields, and cookies where there is a principal."""
        options = dataclasses.replace(self._options, fingerprint_without=())
        body = read_body(self._sent.headers, self._body, options.body_bytes_max)
        fingerprint = fingerprinter(options, self._sent, body)(credentials(options, self._sent))
        sender = [self._cookie, self._request.COOKIES.get(settings.CSRF_COOKIE_NAME), *self._origin]
        return str(salted_hmac(_NOTE, repr([fingerprint.hex, sender]), algorithm="sha256").hexdigest()[:32])


def _store(key: str | None) -> Any:
    return import_module(settings.SESSION_ENGINE).SessionStore(key)
