"""What the console says of the cluster, of its traffic and of the people who use it."""

import re
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

from deployed import sign_in
from kit import Node, form, leader_of, request, start_cluster, token, until, write_tokens


def open_as(visit, node, secret, page, **query):
    desk = visit("acme", node.url, f"http://{node.admin}")
    desk.browser.devtools("Network.clearBrowserCookies")
    desk.open(page, **query)
    sign_in(desk, secret)
    return desk


def test_the_survivor_of_three_nodes_is_not_ok(box, visit):
    nodes = start_cluster(box)
    leader = leader_of(nodes)
    survivor, other = (node for node in nodes if node is not leader)
    desk = open_as(visit, survivor, token("admin"), "nodes")

    def states():
        desk.open("nodes")
        shown = desk.texts("[data-name=State] .state")
        return [shown[node.id - 1] for node in (survivor, other, leader)]

    def healthy():
        """A busy machine may elect the survivor, which then knows that the others have caught up."""
        return "ok" if survivor.status()["role"] == "leader" else "reachable"

    until(lambda: states() == ["ok", healthy(), healthy()], "a healthy cluster")
    assert not desk.texts("#health")
    other.kill()
    until(lambda: states() == ["ok", "unreachable", healthy()], "the first loss")
    desk.open("overview")
    assert f"Node {other.id}: unreachable" in desk.browser.text("#health")

    leader.kill()
    until(lambda: states() == ["failing", "unreachable", "unreachable"], "the second loss")
    said = box.run("cluster", "status", *survivor.admin_flags()).stdout
    release = survivor.status()["release"]
    assert re.search(rf"(?m)^{survivor.id} +(voter|leader) +failing .* {release}\b", said), said
    assert release in desk.browser.text()
    problem = f"Calls fail on node {survivor.id}: "
    assert problem in said and problem in desk.browser.text("#health")
    desk.open("overview")
    assert problem in desk.browser.text("#health")
    desk = open_as(visit, survivor, token("acme"), "overview")
    assert problem in desk.browser.text("#health") and f"Node {other.id}:" not in desk.browser.text()


def test_the_clock_of_a_quiet_follower_keeps_running(box, visit):
    nodes = start_cluster(box)
    leader = leader_of(nodes)
    follower = next(node for node in nodes if node is not leader)
    leader.call("suspend", "order-1", fence=leader.claim("order-1")["fence"])
    desk = open_as(visit, follower, token("acme"), "live")
    cookie = {"cookie": "; ".join("{name}={value}".format(**it) for it in desk.browser.do("/cookie", method="GET"))}
    time.sleep(5)
    asked = datetime.now(UTC)
    header, row = request(f"{desk.console}/console/export", headers=cookie).text.splitlines()
    listed = dict(zip(header.split(","), row.split(","), strict=True))["exported_at"]
    assert (asked - datetime.fromisoformat(listed.lstrip("'"))).total_seconds() < 2.5


def test_a_tenant_sees_its_own_traffic_and_waits_are_not_latency(box, visit):
    write_tokens(box, "acme", "other", permissions="claim reconcile finish")
    [node] = form([Node(box).start()])
    for number in range(7):
        node.call("suspend", f"key-{number}", "other", fence=node.claim(f"key-{number}", "other")["fence"])
    assert node.claim("own", lease_ms=300_000)["answer"] == "new"
    desk = open_as(visit, node, token("acme"), "overview")
    assert desk.texts(".legend strong") == ["1", "0", "0"]

    def plots():
        desk.open("live")
        script = "return [...document.querySelectorAll('svg')].map(e => e.getAttribute('aria-label'))"
        return dict(label.split(": ") for label in desk.browser.script(script))

    def answers():
        return dict(zip(desk.texts("[data-name=Result]"), desk.texts("[data-name='Since node start']"), strict=True))

    plots()
    with ThreadPoolExecutor() as pool:
        waits = [pool.submit(node.claim, "own", wait_ms=3000)]
        waits += [pool.submit(node.api, "due", {"operations": ["checkout"], "wait_ms": 3000})]
        assert not any("code" in wait.result() for wait in waits), [wait.result() for wait in waits]
    until(lambda: plots() and "in progress" in answers(), "a sample")
    shown = plots()
    assert answers()["new"] == "1" and "unknown outcome" not in answers()
    assert (shown["Held requests"], shown["Records in progress"]) == ("0, peak 0", "1, peak 1")
    assert shown["p99 latency (ms)"] == "0, peak 0"

    desk = open_as(visit, node, token("admin"), "overview")
    assert desk.texts(".legend strong") == ["8", "0", "1"]
    assert plots()["Held requests"] == "7, peak 7"


def test_people_appear_under_the_note_of_their_token(box, visit):
    write_tokens(box, "acme", "other")
    [node] = form([Node(box).start()])

    def person(note, tenant="acme"):
        made = node.api("token/create", {"permissions": ["reconcile"], "operations": ["*"], "note": note}, tenant)
        return made["token"], made["token_id"], f"{note} (token {made['token_id'][:6]})"

    secret, alice, name = person("Alice <b>")
    _, stranger, _ = person("Mallory", "other")
    for key in ("reserved", "settled"):
        node.call("suspend", key, fence=node.claim(key)["fence"])
    as_alice = [f"--endpoint={node.url}", f"--token={secret}"]
    box.run("investigate", "pay", "reserved", *as_alice)
    box.file("body.json", "{}")
    box.run("resolve", "pay", "settled", "--completed=body.json", f"--evidence=ask token:{stranger}", *as_alice)
    assert open_as(visit, node, secret, "queue").browser.text(".who") == name
    node.api("token/revoke", {"token_id": alice, "reason": "has left"})

    desk = open_as(visit, node, token("acme"), "queue")
    assert f"Reserved by {name}" in desk.browser.text()
    desk.open("events")
    assert name in desk.texts(".actor") and "Mallory" not in desk.browser.text()
    flags = [f"--endpoint={node.url}", f"--token={token('acme')}"]
    for command in (["history", "pay", "settled"], ["get", "pay", "settled", "--details"], ["get", "pay", "reserved"]):
        shown = box.run(*command, *flags)
        assert name in shown.stdout + shown.stderr and "Mallory" not in shown.stdout, shown
    events = box.json("history", "pay", "settled", *flags)["events"]
    assert [event["actor"] for event in events if event["kind"] == "resolved"] == [f"token:{alice}"]
