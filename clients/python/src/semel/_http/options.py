"""The middleware's keyword arguments, translated to the contract's options."""

from __future__ import annotations

import difflib
import re
from collections.abc import Iterable, Mapping
from dataclasses import fields, replace
from datetime import timedelta
from typing import Any

from .._stored.former_requests import canonical_path
from .._values import rules
from .._values.recovery import check_recovery, resend_seconds
from ..errors import ConfigurationError
from .contract.options import OptionError, parse, require_callers, require_statuses, unknown_option
from .contract.settings import Settings

#: The default `methods` of a route that is marked by itself.
WRITE_METHODS = ("POST", "PUT", "PATCH", "DELETE")

NO_USER = (
    "the framework has found no user for this request, so it could get another caller's response. Add "
    "principal=FUNCTION, which returns request.user to let guests in. If the framework doesn't know your users, it "
    "returns the caller's id, and None for a guest"
)

_PYTHON_NAMES = {
    "key": "required",
    "fingerprint_without": "ignore",
    "duplicate_window": "duplicate_window_s",
    "wait_ms_max": "wait_s_max",
}
_KNOWN = {_PYTHON_NAMES.get(one.name, one.name) for one in fields(Settings)} - {"shared", "spreads", "counts_logins"}
_WAIT_S_MAX = rules.LIMIT_WAIT_MS // 1000


class Options:
    """Raises `ConfigurationError` for a bad or unknown option."""

    def __init__(
        self, arguments: Mapping[str, Any], *, is_route: bool = False, has_default_principal: bool = False
    ) -> None:
        given = {name: _normal(name, value) for name, value in arguments.items()}
        # A receipt is a promise about one handler, so it cannot be made for a whole application.
        check_recovery(given, allow_receipt=is_route)
        if has_receipt := given.get("on_failure") == "receipt":
            if given.get("required") not in (None, True):
                raise OptionError("required", 'on_failure="receipt" needs a key for every request; remove it')
            given.update(on_failure=None, required=None if given.get("duplicate_window_s") else True)
        required = given.get("required")
        if not isinstance(required, (bool, list, type(None))):
            raise OptionError("required", f'expected True, False or a list such as ["/orders"], not {required!r}')
        self._required_paths = [path_pattern(str(path)) for path in required] if isinstance(required, list) else []
        try:
            self.settings = parse(_translated(given))
            require_callers(self.settings)
        except OptionError as error:
            raise OptionError(_PYTHON_NAMES.get(error.option, error.option), error.reason) from None
        #: Whether only the framework's login tells callers apart, which it can't do for a request without a user.
        self.needs_user = has_default_principal and not (self.settings.credential_headers or self.settings.preset)
        # With `credential_headers`, the framework may know none of the users, who would then all be guests.
        identifies_users = self.needs_user if has_default_principal else callable(self.settings.principal)
        require_statuses(self.settings, identifies_users=identifies_users)
        if has_receipt:
            self.settings = replace(self.settings, on_failure="receipt")
        self._requiring = replace(self.settings, key="required")

    def at(self, path: str, root: str) -> Settings:
        """The settings for a decoded path. `required` may list it with or without the mount prefix `root`."""
        paths = (path, path.removeprefix(root))
        is_listed = any(pattern.fullmatch(canonical_path(one)) for pattern in self._required_paths for one in paths)
        return self._requiring if is_listed else self.settings


def _normal(name: str, value: Any) -> Any:
    if name not in _KNOWN:
        raise unknown_option(name, difflib.get_close_matches(_PYTHON_NAMES.get(name, name), _KNOWN, 1))
    if name == "resend_for_s":
        return resend_seconds(value)
    if isinstance(value, timedelta) and name.endswith(("_s", "_s_max")):
        value = value.total_seconds()
    is_list = isinstance(value, Iterable) and not isinstance(value, (str, bytes, Mapping)) and not callable(value)
    return list(value) if is_list else value


def _translated(given: Mapping[str, Any]) -> dict[str, Any]:
    contract_names = {python: name for name, python in _PYTHON_NAMES.items()}
    options = {contract_names.get(name, name): value for name, value in given.items() if value is not None}
    if "key" in options:
        options["key"] = "required" if options["key"] is True else "optional"
    if (seconds := options.get("wait_ms_max")) is not None:
        if type(seconds) not in (int, float) or not 0 <= seconds <= _WAIT_S_MAX:
            raise OptionError("wait_s_max", f"expected a number from 0 to {_WAIT_S_MAX}, not {seconds!r}")
        options["wait_ms_max"] = round(seconds * 1000)
    return options


def path_pattern(template: str) -> re.Pattern[str]:
    """Matches canonical paths. `{id}`, `<int:id>` and `:id` stand for one segment; `*` for any text."""
    if not template.startswith("/") or re.search(r"[\s?(\[\\]", template):
        raise ConfigurationError(f"required: {template!r} is not a path such as /orders/{{id}} or /payments/*")
    path = re.sub(r"\{\*\w*\}|\{\w+:path\}|<path:\w+>", "*", canonical_path(template))
    literals = re.split(r"\{[^/}]*\}|<[^/>]*>|(?<=/):\w+", path.removesuffix("/*"))
    rest = "(/.*)?" if path.endswith("/*") else ""
    return re.compile("[^/]+".join(map(re.escape, literals)).replace(r"\*", ".*") + rest, re.DOTALL)
