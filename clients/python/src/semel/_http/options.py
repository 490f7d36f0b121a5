"""The middleware's keyword arguments, translated to the contract's options."""

from __future__ import annotations

import difflib
import re
from collections.abc import Iterable, Mapping
from dataclasses import fields, replace
from datetime import timedelta
from typing import Any

from .._stored.requests import canonical_path
from .._values import rules
from .._values.recovery import check_recovery, resend_seconds
from ..errors import ConfigurationError
from .contract.options import BUFFER_BYTES_MAX, OptionError, parse
from .contract.settings import Settings

#: The default `methods` of a route that is marked by itself.
WRITE_METHODS = ("POST", "PUT", "PATCH", "DELETE")

_PYTHON_NAMES = {
    "key": "required",
    "fingerprint_without": "ignore",
    "duplicate_window": "duplicate_window_s",
    "wait_ms_max": "wait_s_max",
}
_KNOWN = {"key_header", "steps", *(_PYTHON_NAMES.get(one.name, one.name) for one in fields(Settings))} - {"shared"}

# Release 0.2.0 accepted larger numbers, longer lists and two more `record_headers`. Such programs must still start.
_CEILINGS = {
    "wait_s": rules.LIMIT_WAIT_MS // 1000,
    "lease_s": rules.LIMIT_LEASE_S,
    "body_bytes_max": rules.LIMIT_BODY_BYTES,
    "buffer_bytes_max": BUFFER_BYTES_MAX,
    "outcome_bytes_max": rules.LIMIT_OUTCOME_BYTES,
}
_UNLIMITED_LISTS = ("methods", "fingerprint_headers", "record_headers")
_NO_LONGER_RECORDED = ("proxy-authentication-info", "proxy-connection")


class Options:
    """Raises `ConfigurationError` for a bad or unknown option."""

    def __init__(self, arguments: Mapping[str, Any], *, is_route: bool = False) -> None:
        given = {name: _normal(name, value) for name, value in arguments.items()}
        #: The options of the paths that `steps` lists.
        self.with_steps: Options | None = None
        self._step_paths: list[re.Pattern[str]] = []
        if isinstance(paths := given.get("steps"), list):
            self._step_paths = [path_pattern(str(path), "steps") for path in paths]
            own = {**arguments, "steps": True, "on_failure": None, "resend_for_s": None, "required": None}
            self.with_steps, given["steps"] = Options(own, is_route=True), None
        elif given.get("steps") and not is_route:
            raise OptionError("steps", 'list the paths whose handlers use steps, such as ["/checkout"]')
        # A receipt is a promise about one handler, so it cannot be made for a whole application.
        check_recovery(given, allow_receipt=is_route)
        if has_receipt := given.get("on_failure") == "receipt":
            if given.get("steps"):
                raise OptionError("on_failure", "does not apply with steps, because each step has its own; remove it")
            if given.get("required") not in (None, True):
                raise OptionError("required", 'on_failure="receipt" needs a key for every request; remove it')
            given.update(on_failure=None, required=None if given.get("duplicate_window_s") else True)
        required = given.get("required")
        if not isinstance(required, (bool, list, type(None))):
            raise OptionError("required", f'expected True, False or a list such as ["/orders"], not {required!r}')
        self._required_paths = [path_pattern(str(path)) for path in required] if isinstance(required, list) else []
        try:
            self.settings = _parse(_translated(given))
        except OptionError as error:
            raise OptionError(_PYTHON_NAMES.get(error.option, error.option), error.reason) from None
        if has_receipt:
            self.settings = replace(self.settings, on_failure="receipt")
        self._requiring = replace(self.settings, key="required")

    def at(self, path: str, root: str) -> Settings:
        """The settings for a decoded path. `required` may list it with or without the mount prefix `root`."""
        return self._requiring if _is_listed(self._required_paths, path, root) else self.settings

    def has_steps_at(self, path: str, root: str) -> bool:
        return _is_listed(self._step_paths, path, root)


def _is_listed(patterns: list[re.Pattern[str]], path: str, root: str) -> bool:
    return any(
        pattern.fullmatch(canonical_path(one)) for pattern in patterns for one in (path, path.removeprefix(root))
    )


def _normal(name: str, value: Any) -> Any:
    if name not in _KNOWN:
        similar = difflib.get_close_matches(_PYTHON_NAMES.get(name, name), _KNOWN, 1)
        raise OptionError(name, "unknown option; " + (f"did you mean {similar[0]}?" if similar else "remove it"))
    if name == "resend_for_s":
        return resend_seconds(value)
    if isinstance(value, timedelta) and name.endswith(("_s", "_s_max")):
        value = value.total_seconds()
    if name in _CEILINGS and type(value) in (int, float) and value >= 0:
        value = min(value, _CEILINGS[name])
        return value if name.endswith("_s") else int(value)
    is_list = isinstance(value, Iterable) and not isinstance(value, (str, bytes, Mapping)) and not callable(value)
    return list(value) if is_list else value


def _translated(given: Mapping[str, Any]) -> dict[str, Any]:
    contract_names = {python: name for name, python in _PYTHON_NAMES.items()}
    options = {contract_names.get(name, name): value for name, value in given.items() if value is not None}
    if "key" in options:
        options["key"] = "required" if options["key"] is True else "optional"
    if "key_header" in options:
        if "key_headers" in options:
            raise OptionError("key_header", "is replaced by key_headers; list it there")
        options["key_headers"] = [options.pop("key_header")]
    if (seconds := options.get("wait_ms_max")) is not None:
        if type(seconds) not in (int, float) or not 0 <= seconds <= _CEILINGS["wait_s"]:
            raise OptionError("wait_s_max", f"expected a number from 0 to {_CEILINGS['wait_s']}, not {seconds!r}")
        options["wait_ms_max"] = round(seconds * 1000)
    if isinstance(listed := options.get("record_headers"), list):
        options["record_headers"] = [name for name in listed if str(name).lower() not in _NO_LONGER_RECORDED]
    return options


def _parse(options: Mapping[str, Any]) -> Settings:
    lists = {name: options[name] for name in _UNLIMITED_LISTS if isinstance(options.get(name), list)}
    settings = parse({**options, **{name: items[:1] for name, items in lists.items()}})
    whole: dict[str, Any] = {
        name: [getattr(parse({name: [item]}), name)[0] for item in items] for name, items in lists.items()
    }
    return replace(settings, **whole)


def path_pattern(template: str, option: str = "required") -> re.Pattern[str]:
    """Matches canonical paths. `{id}`, `<int:id>` and `:id` stand for one segment; `*` for any text."""
    if not template.startswith("/") or re.search(r"[\s?(\[\\]", template):
        raise ConfigurationError(f"{option}: {template!r} is not a path such as /orders/{{id}} or /payments/*")
    path = re.sub(r"\{\*\w*\}|\{\w+:path\}|<path:\w+>", "*", canonical_path(template))
    literals = re.split(r"\{[^/}]*\}|<[^/>]*>|(?<=/):\w+", path.removesuffix("/*"))
    rest = "(/.*)?" if path.endswith("/*") else ""
    return re.compile("[^/]+".join(map(re.escape, literals)).replace(r"\*", ".*") + rest, re.DOTALL)
