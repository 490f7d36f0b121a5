"""Splits what a client sends, HTTP/1.1 or gRPC, into pieces and names the API calls in each."""

from __future__ import annotations

import json
import re
from asyncio import StreamReader
from collections.abc import AsyncIterator
from typing import NamedTuple

HTTP2_PREFACE_HEAD = b"PRI * HTTP/2.0\r\n\r\n"
HTTP2_PREFACE_TAIL = b"SM\r\n\r\n"
HTTP2_DATA = 0
HTTP2_HEADER_BYTES = 9
#: The tag of a length-delimited field 15, which `SessionRequest` lacks.
UNKNOWN_FIELD = b"\x7a"
#: The field numbers of `Item` in records.proto.
VERBS = dict(enumerate(["claim", "begin", "renew", "checkpoint", "complete", "release", "suspend", "get"], start=1))
VERBS |= {9: "suspend", 10: "claim", 11: "claim"}


class Call(NamedTuple):
    verb: str
    key: str
    #: The encoded `SessionItem`, if the call is part of a gRPC session.
    item: bytes = b""


class Request(NamedTuple):
    """An HTTP/1.1 request, or a gRPC message, which has no verb."""

    verb: str | None
    body: bytes


async def pieces(reader: StreamReader) -> AsyncIterator[tuple[bytes, list[Call]]]:
    """Like `requests`, but with the calls that they carry."""
    async for data, found in requests(reader):
        yield data, [call for request in found for call in _calls(*request)]


async def requests(reader: StreamReader) -> AsyncIterator[tuple[bytes, list[Request]]]:
    """Yields all bytes of a connection, until reading raises `IncompleteReadError`."""
    while (head := await reader.readuntil(b"\r\n\r\n")) != HTTP2_PREFACE_HEAD:
        raw, body = await http1_body(reader, head)
        yield head + raw, [Request(head.split()[1].decode().rpartition("/")[2], body)]
    yield head + await reader.readexactly(len(HTTP2_PREFACE_TAIL)), []
    async for piece in _http2_frames(reader):
        yield piece


def _calls(verb: str | None, body: bytes) -> list[Call]:
    if verb is None:
        return _grpc_calls(body)
    if verb != "calls":
        return [_json_call(verb, body)]
    lines = [line.split(b" ", 2) for line in body.splitlines()]
    return [_json_call(method.decode(), text) for method, _, text in lines]


def _json_call(verb: str, body: bytes) -> Call:
    return Call(verb, json.loads(body or "{}").get("record", {}).get("key", ""))


async def http1_body(reader: StreamReader, head: bytes) -> tuple[bytes, bytes]:
    """The body as it was sent, and decoded."""
    if not re.search(rb"(?im)^transfer-encoding: *chunked", head):
        length = re.search(rb"(?im)^content-length: *(\d+)", head)
        body = await reader.readexactly(int(length[1]) if length else 0)
        return body, body
    raw = body = b""
    while True:
        size = await reader.readuntil(b"\r\n")
        chunk = await reader.readexactly(int(size, 16) + 2)
        raw, body = raw + size + chunk, body + chunk[:-2]
        if len(chunk) == 2:
            return raw, body


async def _http2_frames(reader: StreamReader) -> AsyncIterator[tuple[bytes, list[Request]]]:
    streams: dict[bytes, bytearray] = {}
    while True:
        header = await reader.readexactly(HTTP2_HEADER_BYTES)
        payload = await reader.readexactly(int.from_bytes(header[:3], "big"))
        messages = []
        if header[3] == HTTP2_DATA:
            pending = streams.setdefault(header[5:], bytearray())
            pending += payload
            while len(pending) >= (end := 5 + int.from_bytes(pending[1:5], "big")):
                messages.append(Request(None, bytes(pending[5:end])))
                del pending[:end]
        yield header + payload, messages


def _grpc_calls(message: bytes) -> list[Call]:
    """The calls in a `SessionRequest` or a waiting `ClaimRequest`, the two messages that run-once sends.

    Their shapes tell them apart, which saves decoding HPACK: field 1 is a `SessionItem` or a `RecordId`, and only the
    latter has a field 4, the key.
    """
    calls = []
    for item in (value for number, value in _fields(message) if number == 1):
        first = dict(_fields(item))
        if 4 in first:
            calls.append(Call("claim", first[4].decode()))
        else:
            [(verb, command)] = _fields(first[2])
            record = dict(_fields(command))[1]
            calls.append(Call(VERBS.get(verb, "other"), dict(_fields(record))[4].decode(), item))
    return calls


def without(call: Call, frame: bytes) -> bytes | None:
    """Turns a session's call into a field that the node ignores. None if the frame doesn't hold all of it."""
    length_bytes = (len(call.item).bit_length() + 6) // 7
    tag = frame.find(call.item) - length_bytes - 1
    return frame[:tag] + UNKNOWN_FIELD + frame[tag + 1 :] if tag >= HTTP2_HEADER_BYTES else None


def _fields(message: bytes) -> list[tuple[int, bytes]]:
    """The length-delimited fields of a protobuf message. All other fields of this API are varints."""
    fields, at = [], 0
    while at < len(message):
        tag, at = _varint(message, at)
        value, at = _varint(message, at)
        if tag & 7 == 2:
            fields.append((tag >> 3, message[at : at + value]))
            at += value
    return fields


def _varint(message: bytes, at: int) -> tuple[int, int]:
    value = shift = 0
    while True:
        byte = message[at]
        value, shift, at = value | (byte & 0x7F) << shift, shift + 7, at + 1
        if byte < 0x80:
            return value, at
