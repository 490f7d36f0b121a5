"""Lists the key header in OpenAPI documents, so that generated clients can send it."""

from __future__ import annotations

from typing import Any

from .._values import rules
from .options import WRITE_METHODS, Options

_DESCRIPTION = "A unique value, such as a UUID, for each intended action. Send the same one with every retry."


def add_key_header(operation: dict[str, Any], options: Options, method: str, path: str) -> None:
    """Leaves a header alone that the application has described itself."""
    settings = options.at(path, "")
    listed = {str(one.get("name")).lower() for one in operation.get("parameters", ()) if one.get("in") == "header"}
    if not settings.takes_header(method.upper()) or listed.intersection(settings.key_headers):
        return
    parts = [source.name for source in settings.key_from if source.kind == "header" and source.name not in listed]
    is_listed = method.upper() in settings.methods
    for name in settings.key_headers[:1] or parts * is_listed:
        header = {
            "name": name.title(),
            "in": "header",
            "required": is_listed and settings.key == "required" and not (settings.key_headers and settings.sources),
            "description": _DESCRIPTION,
            "schema": {"type": "string", "minLength": 1, "maxLength": rules.NAME_KEY_BYTES_MAX},
        }
        operation["parameters"] = [*operation.get("parameters", ()), header]


def describe_application(app: Any, options: Options) -> None:
    """For middleware around a whole FastAPI application. Any other is left alone."""
    if not any(kind.__module__ == "fastapi.applications" for kind in type(app).__mro__):
        return
    generate = app.openapi

    def openapi() -> Any:
        document = generate()
        for path, operations in document.get("paths", {}).items():
            for method in {*options.settings.methods, *WRITE_METHODS}:
                if operation := operations.get(method.lower()):
                    add_key_header(operation, options, method, path)
        return document

    app.openapi = openapi
