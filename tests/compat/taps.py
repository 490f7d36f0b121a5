"""Relays between a program and a node, which note the claims that pass. A store keeps only hashes of former names."""

from __future__ import annotations

import base64
import functools
import json
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection
from importlib.resources import files
from pathlib import Path
from typing import Any

import grpc
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory
from grpc_tools import protoc
from harness import service
from key_cases import UNREPORTED
from kit import ROOT, WAIT_S, Sandbox

Claim = dict[str, Any]
#: The response headers by which an SDK notices another cluster.
CLUSTER_HEADERS = ("semel-cluster-id", "semel-lineage")
#: More than the proxies of one program, each of which keeps a session open.
GRPC_CALLS_MAX = 64


def naming_part(claim: Claim) -> Claim:
    return {name: claim[name] for name in ("record", "fingerprints", "formerly", "step_of") if name in claim}


class HttpTap:
    """`port` may change while a program runs, which goes on seeing the first cluster."""

    #: Acknowledges the outcomes of some keys without passing them on, as if their owner had crashed.
    loses_reports = False

    def __init__(self, box: Sandbox, port: int) -> None:
        self.port = port
        self.claims: list[Claim] = []
        self._cluster: dict[str, str] = {}
        self._last: dict[str, tuple[int, dict[str, str], bytes]] = {}
        self.url = f"http://127.0.0.1:{box.enter_context(service(self._respond)).server_port}"

    def _respond(self, handler: Any, body: bytes) -> tuple[int, dict[str, str], bytes]:
        if handler.path == "/v1/claim":
            self.claims.append(naming_part(json.loads(body)))
        elif handler.path == "/v1/batch":
            self.claims += [naming_part(item["claim"]) for item in json.loads(body)["items"] if "claim" in item]
        if self.loses_reports and handler.path == "/v1/complete" and UNREPORTED.encode() in body:
            return self._last[handler.path]
        self._last[handler.path] = answer = self._forward(handler.path, body)
        return answer

    def _forward(self, path: str, body: bytes) -> tuple[int, dict[str, str], bytes]:
        connection = HTTPConnection("127.0.0.1", self.port, timeout=WAIT_S)
        try:
            connection.request("POST", path, body, {"content-type": "application/json"})
            response = connection.getresponse()
            # Without Semel-Calls, every call has a request of its own.
            headers = {name.lower(): value for name, value in response.getheaders()}
            headers = {name: headers[name] for name in headers.keys() - {"content-length", "semel-calls"}}
            self._cluster = self._cluster or {name: headers[name] for name in CLUSTER_HEADERS if name in headers}
            return response.status, headers | self._cluster, response.read()
        finally:
            connection.close()


@functools.cache
def protocol() -> Any:
    with tempfile.TemporaryDirectory() as directory:
        out, paths = Path(directory, "descriptors"), [f"-I{ROOT / 'proto'}", f"-I{files('grpc_tools') / '_proto'}"]
        assert not protoc.main(["protoc", *paths, "--include_imports", f"-o{out}", "semel/v1/records.proto"])
        pool = descriptor_pool.DescriptorPool()
        for file in descriptor_pb2.FileDescriptorSet.FromString(out.read_bytes()).file:
            pool.Add(file)
        return pool


def claims_in(message: Any) -> Iterator[Claim]:
    """The claims of a call, a batch or a session, as the HTTP API writes them."""
    if message.DESCRIPTOR.name == "ClaimRequest":
        claim = json_format.MessageToDict(message, preserving_proto_field_name=True)
        for holder in (claim, *claim.get("formerly", ())):
            for fingerprint in holder.get("fingerprints", ()):
                fingerprint["digest"] = base64.b64decode(fingerprint["digest"]).hex()
        yield naming_part(claim)
        return
    for field, value in message.ListFields():
        if field.message_type and field.message_type.name in ("SessionItem", "Item", "ClaimRequest"):
            for one in value if field.is_repeated else [value]:
                yield from claims_in(one)


class GrpcTap(grpc.GenericRpcHandler):  # type: ignore[misc]
    """Passes every method on as a stream of bytes in each direction."""

    def __init__(self, box: Sandbox, port: int) -> None:
        self.claims: list[Claim] = []
        self._channel = box.enter_context(grpc.insecure_channel(f"127.0.0.1:{port}", [("grpc.enable_http_proxy", 0)]))
        server = grpc.server(ThreadPoolExecutor(GRPC_CALLS_MAX), [self])
        self.url = f"http://127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
        server.start()
        box.callback(server.stop, None)

    def service(self, details: Any) -> Any:
        return grpc.stream_stream_rpc_method_handler(functools.partial(self._forward, details.method))

    def _noted(self, method: str, requests: Iterator[bytes]) -> Iterator[bytes]:
        name, _, verb = method[1:].partition("/")
        kind = message_factory.GetMessageClass(protocol().FindServiceByName(name).methods_by_name[verb].input_type)
        for request in requests:
            self.claims += claims_in(kind.FromString(request))
            yield request

    def _forward(self, method: str, requests: Iterator[bytes], context: Any) -> Iterator[bytes]:
        metadata = [pair for pair in context.invocation_metadata() if pair[0].startswith("semel-")]
        call = self._channel.stream_stream(method)(self._noted(method, requests), metadata=metadata)
        context.add_callback(call.cancel)
        try:
            context.send_initial_metadata(call.initial_metadata() or ())
            yield from call
        except grpc.RpcError:
            context.set_code(call.code())
            context.set_details(call.details() or "")
        context.set_trailing_metadata(call.trailing_metadata() or ())
