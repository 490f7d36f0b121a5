"""What `status` and `cancel` say of a durable function's key, from its own client, from another and from the CLI."""

import sys
import uuid

import pytest
from kit import ROOT, start_dev

sys.path.insert(0, str(ROOT / "clients/python/src"))
import semel  # noqa: E402


@pytest.fixture
def node(box):
    return start_dev(box)


def connect(node):
    client = semel.Client(node.url, drain_timeout_s=0)
    node.box.callback(client.close)
    return client


def function(client, name, step="act", count=1, **options):
    def run(steps: semel.Steps) -> None:
        for number in range(count):
            steps.once(step, lambda: None, id=number)

    return client.durable(name, **options)(run)


def cli(node, *arguments):
    """The state, or else the error."""
    done = node.box.run(*arguments, f"--endpoint={node.url}", status=None)
    return done.stdout.partition("\n")[0] or done.stderr


@pytest.mark.parametrize("count", [1, 200])
@pytest.mark.parametrize("user", ["ann", "anonymous"])
@pytest.mark.parametrize("has_results", [True, False])
def test_a_function_that_is_named_like_its_step_needs_its_principal(node, user, count, has_results):
    function(connect(node), "charge", "charge", count)(key="paid", principal=user)
    if not has_results:
        status = node.api("key-status", {"record": {"operation": "charge", "key": "paid", "principal": user}})
        for step in status["record"]["steps"]:
            node.api("forget", {"record": step["record"]})
    for verb in ("status", "cancel"):
        assert "principal" in cli(node, verb, "charge", "paid")
        assert cli(node, verb, "charge", "paid", f"--principal={user}") == "completed"
    assert cli(node, "cancel", "charge", "unused", f"--principal={user}") == "cancelled"


@pytest.mark.parametrize("old_keys", [0, 3000])
def test_a_renamed_function_is_known_by_its_former_name(node, old_keys):
    old = function(connect(node), "order")
    old(key="paid", principal="ann")
    for start in range(0, old_keys, 100):
        names = [{"operation": "order", "key": f"k{start + one}", "principal": "bob"} for one in range(100)]
        node.api("batch", {"items": [{"claim": {"record": name, "request": 1}} for name in names]})
    own, other = connect(node), connect(node)
    new = function(own, "checkout", formerly=["order"])

    # Before the first call under the new name, only the function's own client knows both.
    assert own.cancel("checkout", "paid", principal="ann").state == "completed"
    for verb in ("status", "cancel"):
        assert "may belong to `order`" in cli(node, verb, "checkout", "paid", "--principal=ann")
        assert cli(node, verb, "checkout", "paid", "--principal=ann", "--formerly=order") == "completed"

    new(key="first", principal="bob")
    assert other.cancel("checkout", "paid", principal="ann").state == "completed"
    for name, key, user in [("checkout", "paid", "ann"), ("order", "first", "bob")]:
        for verb in ("status", "cancel"):
            assert cli(node, verb, name, key, f"--principal={user}") == "completed"
    assert cli(node, "cancel", "checkout", "late", "--principal=ann") == "cancelled"
    for late in (old, new):
        with pytest.raises(semel.Expired):
            late(key="late", principal="ann")


def test_a_function_that_has_not_run_is_not_taken_for_a_misspelling(node):
    own, other = connect(node), connect(node)
    send_sms, send_mms = (function(own, name) for name in ("send_sms", "send_mms"))
    keys = [str(uuid.uuid4()) for _ in range(4)]
    for key in keys[2:]:
        send_sms(key=key, principal="ann")
    assert other.status("send_mms", keys[0], principal="ann").state == "not_started"
    assert other.cancel("send_mms", keys[0], principal="ann").state == "cancelled"
    assert cli(node, "cancel", "send_mms", keys[1], "--principal=ann") == "cancelled"

    # A key that has run under the other name needs somebody who knows the function.
    with pytest.raises(semel.SemelError, match="may belong to `send_sms`"):
        other.cancel("send_mms", keys[2], principal="ann")
    assert own.cancel("send_mms", keys[2], principal="ann").state == "cancelled"
    assert cli(node, "cancel", "send_mms", keys[3], "--principal=ann", "--formerly=send_mms") == "cancelled"
    for key in keys:
        with pytest.raises(semel.Expired):
            send_mms(key=key, principal="ann")
