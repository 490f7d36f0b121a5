"""`due` with `wait_ms`. A wait that nothing ends is answered empty after 30 s."""

import signal
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor, as_completed
from typing import Any

import grpc
import pytest
from durable import ARGUMENTS, PRINTS, Api, Call, outcome
from kit import ROOT, WAIT_S, Node, Process, Sandbox, form, leader_of, start_dev, token, until, write_tokens

LATER = ["calls", "later"]
LONG_MS = 30_000
#: For so long a call belongs to the waiting worker that got it.
OFFER_S = 0.5
WORKER = "claim finish reconcile administer"
PYTHON_SDK = ROOT / "clients/python/src"
SLOW_ELECTION = "raft.election_ms_min = 2000\nraft.election_ms_max = 2500"


@pytest.fixture
def api(box: Sandbox) -> Api:
    return Api(start_dev(box))


@pytest.fixture
def pool() -> Iterator[ThreadPoolExecutor]:
    pool = ThreadPoolExecutor(32)
    yield pool
    pool.shutdown(wait=False)


def waiting_workers(node: Node) -> float:
    return node.metric("semel_waiting_workers")


def wait_at(api: Api, pool: ThreadPoolExecutor, *operations: str, **fields: Any) -> Future[Any]:
    """Returns once the node counts the worker."""
    before = waiting_workers(api.node)
    question = {"operations": operations or ["checkout"], "supports": LATER, "wait_ms": LONG_MS, **fields}
    answer = pool.submit(api, "due", **question)
    until(lambda: waiting_workers(api.node) > before or answer.done(), "the worker to wait")
    return answer


def keys(answer: Future[Any]) -> list[str]:
    return [one["record"]["key"] for one in answer.result()["records"]]


def start(api: Api, key: str = "started", operation: str = "checkout", **fields: Any) -> str:
    claim = {"fingerprints": PRINTS, "steps": True, "durable": True, "kept_request": ARGUMENTS, "supports": LATER}
    answer = api("claim", record={"operation": operation, "key": key}, start=True, **claim, **fields)
    assert answer.get("answer") == "in_progress", answer
    return key


def asleep(api: Api, later_ms: int = 3_600_000) -> Call:
    call = Call(api, supports=LATER)
    step = {"record": call.name_of("paid"), "fence": call.start("paid", method="retry")["fence"]}
    api("release", **step, evidence="not yet", later_ms=later_ms)
    assert "waiting" in api("suspend", **call.owner, ending="wait")
    return call


def woken(api: Api) -> str:
    api("wake", record=(call := asleep(api)).record)
    return call.key


def handed_over(api: Api) -> str:
    api("suspend", **(call := Call(api, supports=LATER)).owner, ending="hand_over")
    return call.key


def failed(api: Api) -> str:
    (call := Call(api)).run("charge")
    call.fail()
    return call.key


def resolved(api: Api) -> str:
    (call := Call(api)).fail_step("charge", may_have_acted=True)
    call.fail()
    step = {"record": call.name_of("charge"), "version": api("get", record=call.name_of("charge"))["version"]}
    answer = api("resolve", **step, verdict="completed", outcome=outcome(1), evidence="the provider has it")
    assert answer.get("state") == "completed", answer
    return call.key


def continued(api: Api) -> str:
    api("stop", record=(call := asleep(api, 2000)).record, reason="a look")
    api("continue", record=call.record, reason="all is well")
    return call.key


CAUSES: dict[str, Callable[[Api], str]] = {
    "a start": start,
    "a wake": woken,
    "a hand-over": handed_over,
    "a backoff": failed,
    "a verdict": resolved,
    "continue": continued,
    "a timer": lambda api: asleep(api, 300).key,
    "a lapse": lambda api: Call(api, lease_ms=1000).key,
}


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_whatever_makes_a_call_due_ends_a_wait(box: Sandbox, pool: ThreadPoolExecutor, role: str) -> None:
    write_tokens(box, "acme", permissions=WORKER)
    nodes = form([Node(box, number).start() for number in [1, 2, 3]])
    leader = leader_of(nodes)
    api = Api(leader, token("acme"))
    worker = api if role == "leader" else Api(next(node for node in nodes if node is not leader), token("acme"))
    # The first worker waits before its tenant exists.
    for cause, make_due in CAUSES.items():
        answer = wait_at(worker, pool, "refund", "checkout")
        key = make_due(api)
        assert keys(answer) == [key], cause
        api("stop", record={"operation": "checkout", "key": key}, reason="its test is over")

    answer = wait_at(worker, pool)
    if role == "follower":
        leader.kill()
        api = Api(leader_of(nodes), token("acme"))
    key = until(lambda: start(api, "after"), "a new leader to take a call", tolerate=AssertionError)
    # A node that has lost contact for a while sends its workers away.
    assert keys(answer if "records" in answer.result() else wait_at(worker, pool)) == [key]


#: With its long `attempt_s`, one ordinary request to a frozen node would outlast the test.
PYTHON_WORKER = """
import asyncio, sys, semel

semel._transport.nodes.ELECTION_S = 3600  # However long it takes on a busy machine.

async def main():
    client = semel.Client(attempt_s=3600, deadline_s=3600)
    if sys.argv[1] == "async":
        async def checkout(steps): print("begun", flush=True)
        client = semel.AsyncClient(client)
    else:
        def checkout(steps): print("begun", flush=True)
    function = client.durable("checkout")(checkout)
    if sys.argv[1] == "start":
        return function.start(key="k", principal="ann")
    client.start_worker()
    await asyncio.Event().wait()

asyncio.run(main())
"""


@pytest.mark.parametrize("kind", ["blocking", "async"])
def test_a_worker_leaves_a_leader_that_has_frozen(box: Sandbox, kind: str) -> None:
    def run(how: str, *nodes: Node) -> Process:
        env = {"SEMEL_ENDPOINT": ",".join(node.url for node in nodes), "SEMEL_TOKEN": token("acme")}
        return box.spawn(how, sys.executable, "-c", PYTHON_WORKER, how, env=env | {"PYTHONPATH": str(PYTHON_SDK)})

    write_tokens(box, "acme", permissions=WORKER)
    # The election takes so long that the followers still name the frozen leader when the worker asks them.
    nodes = form([Node(box, number, SLOW_ELECTION).start() for number in [1, 2, 3]])
    leader, worker = leader_of(nodes), run(kind, *nodes)
    worker.until(lambda: waiting_workers(leader) == 1, "the worker to wait")
    leader.process.send_signal(signal.SIGSTOP)
    assert run("start", leader_of([node for node in nodes if node is not leader])).wait(WAIT_S) == 0
    worker.until(lambda: "begun" in worker.log.read_text(), "the call to begin")


def test_a_call_wakes_one_worker_and_others_if_it_is_not_claimed(api: Api, pool: ThreadPoolExecutor) -> None:
    # Those with the same functions stand in one line, and the others in lines of their own.
    answers = [wait_at(api, pool, "checkout", f"other-{number % 3}") for number in range(6)]
    since, key = time.monotonic(), start(api)
    for earlier, answer in enumerate(as_completed(answers)):
        assert keys(answer) == [key]
        assert time.monotonic() - since >= min(earlier, 1) * OFFER_S
    assert [one["record"]["key"] for one in api.due(supports=LATER)] == [key], "without a wait, every call is shown"


def test_a_call_gets_past_workers_that_have_vanished(api: Api) -> None:
    """One at a time, their offers would outlast the waits, and the last ones would end empty."""
    with ThreadPoolExecutor(count := round(LONG_MS / 1000 / OFFER_S) + 10) as pool:
        question = {"operations": ["checkout"], "supports": LATER, "wait_ms": LONG_MS}
        answers = [pool.submit(api, "due", **question) for _ in range(count)]
        until(lambda: waiting_workers(api.node) == count, "all to wait")
        key = start(api)
        assert [keys(answer) for answer in answers] == [[key]] * count


def test_a_call_that_is_claimed_leaves_the_other_workers_waiting(api: Api, pool: ThreadPoolExecutor) -> None:
    api("wake", record=(call := asleep(api)).record)
    call.resume()
    answers = [wait_at(api, pool, limit=1) for _ in range(4)]
    others = [wait_at(api, pool, "refund"), wait_at(api, pool, service="other")]
    started = [start(api, f"key-{number}", service="shop") for number in range(4)]
    assert all(len(keys(answer)) == 1 and keys(answer)[0] in started for answer in answers)
    assert (waiting_workers(api.node), [other.done() for other in others]) == (2, [False, False])


def test_a_worker_that_cannot_run_a_call_gets_it_in_the_end(api: Api, pool: ThreadPoolExecutor) -> None:
    answer = wait_at(api, pool, supports=[])
    key = woken(api)
    assert keys(answer) == [key]


def test_a_wait_ends_empty_and_writes_nothing(api: Api) -> None:
    asleep(api)
    since, entries = time.monotonic(), api.entries()
    assert api.due(supports=LATER, wait_ms=700) == []
    assert time.monotonic() - since >= 0.7
    assert (api.entries(), waiting_workers(api.node)) == (entries, 0)
    refusal = api("due", operations=["checkout"], wait_ms=1, before=api("due", operations=["checkout"])["time"])
    assert "wait_ms cannot be combined with before" in refusal["detail"]


def test_a_node_that_stops_answers_its_workers(api: Api, pool: ThreadPoolExecutor) -> None:
    answers = [wait_at(api, pool, wait_ms=2**32 - 1) for _ in range(3)]
    api.node.stop()
    assert [keys(answer) for answer in answers] == [[]] * 3


def test_a_worker_waits_over_grpc_and_leaves_with_its_request(api: Api) -> None:
    question = b"\x12\x08checkout\x32\x05calls\x32\x05later\x38\xb0\xea\x01"
    with grpc.insecure_channel(api.node.url.removeprefix("http://"), [("grpc.enable_http_proxy", 0)]) as channel:
        first, second = (channel.unary_unary("/semel.v1.Records/Due").future(question, WAIT_S) for _ in range(2))
        until(lambda: waiting_workers(api.node) == 2, "both to wait")
        first.cancel()
        until(lambda: waiting_workers(api.node) == 1, "the first to leave")
        assert start(api).encode() in second.result()


@pytest.mark.parametrize("change", ["revoked", "removed from the file", "narrowed in the file"])
def test_a_token_that_has_ended_gets_no_call(box: Sandbox, pool: ThreadPoolExecutor, change: str) -> None:
    write_tokens(box, "acme", permissions=WORKER)
    [node] = form([Node(box).start()])
    grant = {"tenant": "acme", "permissions": ["claim", "finish"], "operations": ["*"]}
    stays, issued = (node.api("token/create", grant, "admin") for _ in range(2))
    worker = Api(node, issued["token"] if change == "revoked" else token("acme"))
    answers = [wait_at(worker, pool) for _ in range(2)]
    if change == "revoked":
        node.api("token/revoke", {"token_id": issued["token_id"], "reason": "a leak"}, "admin")
    else:
        write_tokens(box, *["acme"] * (change == "narrowed in the file"), permissions="claim")
    code = until(lambda: worker("due", operations=["checkout"]).get("code"), "the token to end")
    start(Api(node, stays["token"]))
    assert [answer.result().get("code") for answer in answers] == [code] * 2
