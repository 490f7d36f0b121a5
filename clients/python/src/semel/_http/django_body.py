"""Reads a Django request's body, whatever other middleware has done to it."""

from __future__ import annotations

import io
from collections.abc import AsyncIterator, Iterator
from typing import Any

from django.conf import settings
from django.core.exceptions import RequestDataTooBig

from .._introspection.private import is_consumed, is_unread
from .._values import rules
from ..errors import ConfigurationError
from .contract.problems import Problem
from .gateway import content_length, stream_body
from .incoming import FromEnviron


async def read_body(incoming: FromEnviron) -> AsyncIterator[bytes]:
    native, length = incoming.native, content_length(incoming.decoded.headers)
    # Uploaded files are exempt from this limit, which `request.body` would apply.
    is_upload = native.content_type == "multipart/form-data"
    limit, size = None if is_upload else settings.DATA_UPLOAD_MAX_MEMORY_SIZE, 0
    if is_consumed(native):
        if not is_upload or not (native.POST or native.FILES):
            raise ConfigurationError(
                "other middleware has read the request body; move the idempotency middleware above it"
            )
        for chunk in _rebuilt_upload(native):
            yield chunk
        return
    try:
        streams = [native if is_upload and is_unread(native) else io.BytesIO(native.body)]
        if length is None and native.META.get("wsgi.input_terminated"):
            streams.append(native.META["wsgi.input"])  # Under WSGI, Django takes every chunked body for an empty one.
        for stream in streams:
            async for chunk in stream_body(stream, None):
                size += len(chunk)
                if stream is not streams[0] and limit is not None and size > limit:
                    raise RequestDataTooBig
                yield chunk
    except RequestDataTooBig:
        detail = "the request body is larger than DATA_UPLOAD_MAX_MEMORY_SIZE"
        raise Problem(rules.PROBLEM_BODY_TOO_LARGE._replace(detail=detail)) from None
    if size < (length or 0):
        raise EOFError


def _rebuilt_upload(request: Any) -> Iterator[bytes]:
    """The form and files that the view will get, as multipart again. Django keeps no copy of a parsed upload."""
    delimiter = f"--{request.content_params['boundary']}"

    def head(name: str, rest: str = "") -> bytes:
        return f"{delimiter}\r\nContent-Disposition: form-data; name={_quoted(name)}{rest}\r\n\r\n".encode()

    for name, values in request.POST.lists():
        for value in values:
            yield head(name) + f"{value}\r\n".encode()
    for name, files in request.FILES.lists():
        for file in files:
            kind = f"\r\nContent-Type: {file.content_type}" if file.content_type else ""
            charset = f"; charset={file.charset}" if file.charset else ""
            yield head(name, f"; filename={_quoted(file.name)}{kind}{charset}")
            position = file.tell()
            yield from file.chunks()
            file.seek(position)
            yield b"\r\n"
    yield f"{delimiter}--\r\n".encode()


def _quoted(text: str) -> str:
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'
