"""A grpcio client and server on either side of the proxy. Messages are plain bytes."""

import json
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
from grpc import StatusCode
from kit import WAIT_S, until

SEND_BYTES_MAX = 4096
RETRY_POLICY = {
    "maxAttempts": 3,
    "initialBackoff": "0.05s",
    "maxBackoff": "0.05s",
    "backoffMultiplier": 1,
    "retryableStatusCodes": ["UNAVAILABLE", "RESOURCE_EXHAUSTED"],
}


class Shop:
    """The request says how the handler behaves."""

    def reset(self):
        self.calls = []
        self.gate = threading.Event()

    def order(self, request, context):
        self.calls.append(request)
        if request == b"slow":
            self.gate.wait(WAIT_S)
        if request.isupper() and len(self.calls) == 1:
            context.abort(StatusCode[request.decode()], "refused: café")
        return bytes(2 * SEND_BYTES_MAX) if request == b"large" else b"order %d" % len(self.calls)

    def track(self, request, context):
        self.calls.append(request)
        yield b"packed"
        if request.isupper():
            context.abort(StatusCode[request.decode()], "refused")
        self.gate.wait(WAIT_S)
        yield b"sent"


@pytest.fixture(scope="module")
def running_shop(servers):
    shop = Shop()
    methods = {
        "Order": grpc.unary_unary_rpc_method_handler(shop.order),
        "Track": grpc.unary_stream_rpc_method_handler(shop.track),
    }
    handlers = [grpc.method_handlers_generic_handler("test.Shop", methods)]
    server = grpc.server(ThreadPoolExecutor(4), handlers, options=[("grpc.max_send_message_length", SEND_BYTES_MAX)])
    shop.url = f"http://127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    server.start()
    yield shop
    server.stop(0).wait()


@pytest.fixture
def shop(running_shop):
    running_shop.reset()
    yield running_shop
    running_shop.gate.set()


@pytest.fixture
def call(servers, proxy, shop, key):
    """Makes a call on a new channel that has grpcio's own retries turned on."""

    def call(request, *metadata, settings="", stream=False, timeout=WAIT_S, **options):
        config = json.dumps({"methodConfig": [{"name": [{}], "retryPolicy": RETRY_POLICY}]})
        target = proxy(shop.url, settings).replace("http://", "ipv4:")
        channel = servers.enter_context(grpc.insecure_channel(target, [("grpc.service_config", config)]))
        method = channel.unary_stream("/test.Shop/Track") if stream else channel.unary_unary("/test.Shop/Order").future
        return method(request, timeout=timeout, metadata=[("idempotency-key", key), *metadata], **options)

    return call


def has_reason(result, code):
    return code.encode() in dict(result.trailing_metadata()).get("grpc-status-details-bin", b"").lower()


def test_a_reply_over_the_servers_send_limit_does_not_run_again(call, shop):
    assert all(call(b"large").exception() for _ in range(3))
    assert shop.calls == [b"large"]
    assert has_reason(call(b"large"), "outcome_indeterminate")


def test_a_route_can_release_resource_exhausted(call):
    route = '[[proxy.route]]\nmatch = "POST /test.Shop/Order"\nrelease = ["RESOURCE_EXHAUSTED", "UNAUTHENTICATED"]'
    assert [call(b"RESOURCE_EXHAUSTED", settings=route).result() for _ in range(2)] == [b"order 2"] * 2


@pytest.mark.parametrize("status", [b"UNAVAILABLE", b"DEADLINE_EXCEEDED", b"CANCELLED"])
def test_a_status_that_may_precede_the_effect_counts_as_in_flight(call, shop, resolve_no_effect, status):
    assert call(status).exception()
    assert resolve_no_effect("POST /test.Shop/Order") == "owner_may_act"
    assert len(shop.calls) == 1


def test_the_retry_after_a_client_deadline_gets_the_outcome(call, shop):
    until(lambda: call(b"slow", timeout=0.7).exception() and shop.calls, "the handler to start")
    assert has_reason(call(b"slow", ("prefer", "wait=1")), "in_progress")
    shop.gate.set()
    assert call(b"slow", ("prefer", "wait=30")).result() == b"order 1"


def test_a_refusal_replays_only_to_the_same_caller(call, shop):
    for _ in range(2):
        result = call(b"NOT_FOUND", ("authorization", "Bearer a"))
        assert (result.code(), result.details()) == (StatusCode.NOT_FOUND, "refused: café")
    assert has_reason(call(b"NOT_FOUND", ("authorization", "Bearer b")), "key_reused")
    assert len(shop.calls) == 1


@pytest.mark.parametrize("compression", [grpc.Compression.Gzip, grpc.Compression.Deflate])
def test_a_retry_with_other_compression_replays(call, compression):
    assert call(b"a" * 2000, compression=compression).result() == b"order 1"
    assert call(b"a" * 2000).result() == b"order 1"


def test_a_stream_passes_as_it_comes_and_replays(call, shop):
    stream = call(b"parcel", stream=True, timeout=WAIT_S / 2)
    assert next(stream) == b"packed"
    shop.gate.set()
    assert list(stream) == [b"sent"]
    assert list(call(b"parcel", stream=True)) == [b"packed", b"sent"]
    assert len(shop.calls) == 1


@pytest.mark.parametrize("status", [b"PERMISSION_DENIED", b"UNAUTHENTICATED"])
def test_a_denial_after_a_message_does_not_free_the_key(call, shop, status):
    for _ in range(2):
        with pytest.raises(grpc.RpcError):
            list(call(status, stream=True))
    assert len(shop.calls) == 1
