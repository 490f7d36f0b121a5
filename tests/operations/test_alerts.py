"""A real Prometheus evaluates the shipped rules over real nodes and proxies, one deployment for each incident."""

import json
import re
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.client import HTTPException
from typing import NamedTuple
from urllib.parse import quote

import pytest
from kit import ROOT, WAIT_S, need_tools, request, until
from shop import Shop

RULES = (ROOT / "deploy/prometheus/alerts.yml").read_text()
#: The longest interval that the rules support.
SCRAPE_S = 30
PAGE_WITHIN_S = 300
PROXY = {"proxy": True}


class Case(NamedTuple):
    incident: Callable | None
    #: The cause of `SemelRequestsFail`, or the name of another critical alert. Empty if none may fire.
    page: str
    options: dict = {}  # noqa: RUF012
    traffic: Callable = Shop.order
    pause_s: float = 10
    #: Placed just before the incident, so that the failures must outweigh them.
    healthy_orders: int = 10


CASES = {
    "revoked": Case(Shop.revoke, "token_revoked"),
    "revoked-rare": Case(Shop.revoke, "token_revoked", pause_s=180, healthy_orders=0),
    "expired": Case(Shop.expire, "token_expired"),
    "deleted": Case(Shop.delete_token, "token_revoked"),
    "mistyped": Case(Shop.mistype_token, "unknown_credential"),
    "permission": Case(Shop.wrong_permission, "forbidden"),
    "operation": Case(Shop.wrong_operation, "forbidden"),
    "closed": Case(Shop.close_tenant, "tenant_closed", {"encrypted": True}),
    "quarantine": Case(Shop.restore, "quarantine"),
    "quota": Case(Shop.use_up_quota, "quota_exceeded"),
    "indeterminate-max": Case(Shop.reach_indeterminate_max, "indeterminate_max"),
    "rate": Case(Shop.limit_rate, "rate_limited", traffic=Shop.order_in_bulk),
    "disk": Case(Shop.fill_disk, "disk_full"),
    "quorum": Case(Shop.lose_quorum, "SemelNoLeader", {"size": 3}),
    "down": Case(Shop.stop_nodes, "SemelNoLeader"),
    "hung": Case(Shop.hang_nodes, "SemelNoLeader"),
    "key": Case(Shop.lose_key, "SemelNoLeader", {"encrypted": True}),
    "tls": Case(Shop.distrust, "tls", {"tls": True}),
    "provider": Case(Shop.break_provider, "handler_failed"),
    "crashes": Case(None, "lease_lapsed", traffic=Shop.order_and_crash),
    "proxy-revoked": Case(Shop.revoke, "unauthenticated", PROXY),
    "proxy-permission": Case(Shop.wrong_permission, "forbidden", PROXY),
    "proxy-quarantine": Case(Shop.restore, "quarantine", PROXY),
    "proxy-misdirected": Case(Shop.misdirect, "store_unreachable", PROXY),
    "proxy-tls": Case(Shop.distrust, "store_unreachable", PROXY | {"tls": True}),
    "proxy-upstream": Case(Shop.stop_upstream, "upstream_unreachable", PROXY),
    "proxy-provider": Case(Shop.break_provider, "handler_failed", PROXY),
    "proxy-down": Case(Shop.stop_proxy, "SemelProxiesDown", PROXY),
    "scanner": Case(None, "", traffic=Shop.order_beside_bad_tokens),
    "held-key": Case(lambda shop: shop.hold("held"), "", traffic=Shop.order_beside_a_held_key),
    "replays": Case(None, "", traffic=Shop.replay_and_conflict),
    "proxy-replays": Case(None, "", PROXY, Shop.replay_and_conflict),
    "idle": Case(None, "", {"tls": True}, Shop.check_port, healthy_orders=0),
    "election": Case(Shop.kill_leader, "", {"size": 3}, pause_s=180, healthy_orders=0),
}
#: All deployments at once would overload a small machine.
PARTS = 3
QUICK = ["revoked", "mistyped", "quarantine", "proxy-revoked", "scanner", "proxy-replays"]


def job(name):
    return f"semel-{name}-door" if CASES[name].options.get("proxy") else f"semel-{name}"


def start_prometheus(box, shops, speed):
    """Returns a function that runs a query. It scrapes a shop's proxy or its nodes, never both."""

    def scaled(found):
        return f"{int(found[1]) * {'s': 1000, 'm': 60_000, 'h': 3_600_000}[found[2]] // speed}ms"

    box.file("alerts.yml", RULES if speed == 1 else re.sub(r"\b(\d+)([smh])\b", scaled, RULES))
    targets = {name: [s.metrics] if s.has_proxy else [node.admin for node in s.nodes] for name, s in shops.items()}
    interval = f"{SCRAPE_S * 1000 // speed}ms"
    config = {
        "global": {"scrape_interval": interval, "evaluation_interval": interval},
        "rule_files": ["alerts.yml"],
        "scrape_configs": [{"job_name": job(name), "static_configs": [{"targets": targets[name]}]} for name in shops],
    }
    port = box.port()
    flags = [f"--config.file={box.file('prometheus.yml', json.dumps(config))}", "--storage.tsdb.path=prometheus"]
    url = box.serve(port, "prometheus", *flags, f"--web.listen-address=127.0.0.1:{port}")
    until(lambda: request(f"{url}/-/ready").status == 200, "Prometheus")
    return lambda text: request(f"{url}/api/v1/query?query={quote(text)}").json()["data"]["result"]


def run_incidents(box, names, speed):
    """Returns how many seconds each page took, with all durations of the rules divided by `speed`."""
    need_tools("prometheus")
    shops = {name: box.enter_context(Shop(box.dir / name)) for name in names}
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(lambda name: shops[name].open(**CASES[name].options), names))
    query = start_prometheus(box, shops, speed)
    until(lambda: len(query("sum by (job) (up) > 0")) == len(names), "the first scrapes")
    done, began, paged = threading.Event(), {}, {}

    def live(name):
        case, shop = CASES[name], shops[name]
        for _ in range(case.healthy_orders):
            shop.order()
        if case.incident:
            case.incident(shop)
        began[name] = time.monotonic()
        while not done.is_set():
            with suppress(OSError, HTTPException):
                case.traffic(shop)
            done.wait(case.pause_s / speed)

    def has_ended():
        for thread in threads:
            assert not thread.done(), thread.result()
        for alert in query('ALERTS{alertstate="firing", severity="critical"}'):
            labels = alert["metric"]
            [name] = (name for name in names if job(name) == labels["job"])
            assert CASES[name].page, f"a false page: {labels}"
            if labels.get("cause", labels["alertname"]) == CASES[name].page:
                paged.setdefault(name, time.monotonic() - began[name])
        time.sleep(2 / speed)
        is_late = len(began) == len(names) and time.monotonic() - max(began.values()) > PAGE_WITHIN_S / speed
        return is_late and all(name in paged for name in names if CASES[name].page)

    with ThreadPoolExecutor(len(names)) as pool:
        threads = [pool.submit(live, name) for name in names]
        try:
            until(has_ended, "every page", wait_s=PAGE_WITHIN_S / speed + WAIT_S)
        finally:
            done.set()
            print({name: round(paged[name]) if name in paged else None for name in names if CASES[name].page})
    return paged


def test_callers_who_fail_raise_a_page_and_others_do_not(box):
    run_incidents(box, QUICK, speed=20)


@pytest.mark.slow
@pytest.mark.parametrize("part", range(PARTS))
def test_the_shipped_rules_page_within_five_minutes(box, part):
    assert max(run_incidents(box, list(CASES)[part::PARTS], speed=1).values()) <= PAGE_WITHIN_S
