"""What the logs, `semel doctor` and the proxy's /readyz say during an incident."""

import re
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest
from deployment import eventually
from kit import request, until
from shop import Shop
from test_doctor import finds


@pytest.fixture
def shop(tmp_path):
    with Shop(tmp_path) as shop:
        yield shop


def lines(log, pattern):
    return [line for line in log.read_text().splitlines() if re.search(pattern, line)]


def test_a_revoked_token_of_the_proxy(shop):
    shop.open(proxy=True)
    proxy = f"--proxy={shop.metrics}"
    finds(shop, ["callers ok", "proxy ok"], proxy, "--skip=backup", status=0)
    shop.revoke()
    until(lambda: not shop.order())
    assert not any(shop.order() for _ in range(199))
    finds(shop, ["callers critical .*token_revoked", r"proxy critical .*\(unauthenticated\).*token create"], proxy)
    assert len(lines(shop.proxy.log, "are failing.*unauthenticated")) == 1
    assert len(lines(shop.proxy.log, "WARN|ERROR")) < 5
    assert len(lines(shop.nodes[0].log, f"claims are failing.*token_revoked.*{shop.token_id}")) == 1

    assert request(f"{shop.metrics}/readyz").status == 503
    # A load balancer must not cut off the requests that still work.
    assert request(f"{shop.listen}/catalog").status == 201
    ready = request(f"{shop.metrics}/readyz")
    assert ready.status == 200 and "requests with a key fail (unauthenticated)" in ready.text


def test_a_quota_is_logged_once_and_its_end_with_a_count(shop):
    shop.open(proxy=True).use_up_quota()
    assert not any(shop.order() for _ in range(4))
    proxy = f"--proxy={shop.metrics}"
    finds(shop, ["callers critical .*quota_exceeded.*records_max", "proxy critical 4 of the last 5"], proxy)
    assert request(f"{shop.metrics}/readyz")[:2] == (200, "most requests with a key fail (quota_exceeded)\n")
    shop.set_policy("records_max=1000")
    assert shop.order()
    finds(shop, ["callers ok", "proxy ok"], proxy, "--skip=backup", status=0)
    [began, ended] = lines(shop.proxy.log, "quota_exceeded")
    assert "records_max" in began and "failed=4 " in ended

    # A second outage has its own lines, however soon it comes and however short it is.
    shop.use_up_quota()
    assert not shop.order()
    shop.set_policy("records_max=1000")
    assert shop.order()
    for log in (shop.proxy.log, shop.nodes[0].log):
        until(lambda log=log: request(f"{shop.metrics}/readyz") and lines(log, "succeed again.*quota.*failed=1 "))
        assert len(lines(log, "quota_exceeded")) == 4


def test_an_election_and_a_lost_quorum(shop):
    shop.open(proxy=True, size=3)
    until(lambda: all(lines(node.log, "is the leader") for node in shop.nodes))
    old = shop.kill_leader()
    watcher, other = (node for node in shop.nodes if node is not old)
    until(lambda: lines(watcher.log, f"node [^{old.id}] is the leader.*node {old.id} "), "the election's line")
    until(lambda: lines(watcher.log, f"a member is not responding.*node={old.id}"))
    other.kill()
    until(lambda: lines(watcher.log, "has no quorum.*cause="))
    refused = 'semel_claim_failures_total{cause="no_quorum"}'
    before = watcher.metric(refused)
    # As an SDK asks for the leader.
    claim = {"record": {"operation": "pay", "key": "k"}, "request": {}}
    assert request(f"{watcher.client}/v1/claim", claim, shop.secret, headers={"semel-no-forward": "1"}).status == 503
    until(lambda: watcher.metric(refused) > before)
    # Each order waits for the proxy's store timeout.
    with ThreadPoolExecutor(17) as pool:
        assert not any(pool.map(lambda _: shop.order(), range(50)))
    ready = request(f"{shop.metrics}/readyz")
    assert ready.status == 200 and "requests with a key fail" in ready.text
    other.start()
    eventually(lambda: shop.order() and lines(watcher.log, r"regained its quorum.*failed_claims=[1-9]"))
    until(lambda: shop.order() and lines(shop.proxy.log, r"succeed again.*failed=\d\d"))
    assert len(lines(watcher.log, "")) < 30 and len(lines(shop.proxy.log, "WARN|ERROR")) < 10


def test_a_quarantine(shop):
    shop.open().restore()
    [node] = shop.nodes
    until(lambda: lines(node.log, "is in quarantine") and node.is_ready())
    assert not any(shop.order() for _ in range(20))
    finds(shop, ["callers critical 20 of the last 20 claims failed, mostly with quarantine"])
    until(lambda: lines(node.log, "claims were held"))
    shop.run("cluster", "end-quarantine")
    until(lambda: lines(node.log, "the quarantine has ended.*held_claims=20"))
    assert len(lines(node.log, "claims were held")) == 1


def test_callers_who_give_up_count_as_failed(shop):
    def metrics(pattern):
        found = re.findall(rf"(?m)^semel_door_{pattern} (\d+)$", request(f"{shop.metrics}/metrics").text)
        return sum(map(int, found))

    failures = r'claim_failures_total\{cause="(?:timed_out|store_unreachable)"\}'
    shop.open(proxy=True)
    until(lambda: metrics("requests_at_work") == 0)
    claims, failed = metrics("claims_total"), metrics(failures)
    shop.hang_nodes()
    head = b"POST /pay HTTP/1.1\r\nhost: shop\r\nidempotency-key: k\r\ncontent-length: 0\r\n\r\n"
    host, port = shop.listen.split(":")
    with socket.create_connection((host, port)) as connection:
        connection.sendall(head)
        until(lambda: metrics("requests_at_work") or metrics("claims_total") > claims)
    until(lambda: metrics("claims_total") > claims)
    assert (metrics("claims_total"), metrics(failures)) == (claims + 1, failed + 1)


def test_doctor_with_wrong_proxy_addresses_and_unknown_callers(shop):
    shop.open()
    wrong = f"--proxy={shop.address()},{shop.nodes[0].admin}"
    finds(shop, ["proxy critical .*refused.*--metrics-listen", "proxy critical .*not a proxy's metrics port"], wrong)
    shop.run("doctor", f"--proxy=ftp://{shop.address()}", status=2)
    shop.order_beside_bad_tokens()
    finds(shop, ["callers ok"], "--skip=backup", status=0)
    shop.restart()
    shop.nodes[0].wait_ready()
    for _ in range(3):
        shop.claim("not-a-token")
    finds(shop, ["callers warning 3 claims were rejected, mostly with unknown_credential"])
