"""The id of a user object, as each framework integration finds it. It names records, so it is stored data."""

from __future__ import annotations

import sys
import uuid
from typing import Any

from ..errors import ConfigurationError


def is_id(value: object) -> bool:
    return value is None or isinstance(value, (str, bytes, int, uuid.UUID))


def django_id(user: Any) -> str | None:
    if getattr(user, "is_authenticated", False) is not True or getattr(user, "pk", None) is None:
        return None
    # Another kind of caller, such as a service account, may have the same primary key as a user.
    model = getattr(getattr(user, "_meta", None), "concrete_model", None)
    label = model._meta.label_lower if model else user.__class__.__name__
    is_user = label == sys.modules["django.conf"].settings.AUTH_USER_MODEL.lower()
    return str(user.pk) if is_user else f"{label}:{user.pk}"


def starlette_id(user: Any) -> object:
    try:
        return getattr(user, "identity", None) if getattr(user, "is_authenticated", False) is True else None
    except NotImplementedError:
        return None


def id_of(user: Any) -> object:
    """For code that doesn't know which integration has seen the user. None for a guest."""
    if is_id(user):
        return user
    django = sys.modules.get("django.conf")
    if django and django.settings.configured and hasattr(user, "pk") and hasattr(user, "is_authenticated"):
        return django_id(user)
    ids = (user.get("id") if isinstance(user, dict) else getattr(user, "id", None), starlette_id(user))
    found = [one for one in ids if one is not None]
    if not found and getattr(user, "is_authenticated", None) is False:
        return None
    if len({str(one) for one in found}) != 1:
        raise ConfigurationError(
            f"principal: this {type(user).__name__} has no single id; pass the value that its route uses as principal"
        )
    return found[0]
