"""Compares every place that says what needs a person with the requests themselves."""

import json
import re
import time
from collections.abc import Sequence
from dataclasses import dataclass
from html import unescape
from typing import Any
from urllib.parse import parse_qs, urlencode

from generated_store import TENANTS, KeptApi, Store
from kit import WAIT_S, Node, request, token, until

#: Ages are whole seconds, and cluster time may trail the clock.
AGE_SLACK_S = 3
PAGE_SIZE = 7


@dataclass(frozen=True)
class Truth:
    """What `get` says of each request of a tenant."""

    #: The keys of the requests that need a person. A step that has outlasted its request's list of steps counts as one.
    requests: tuple[str, ...]
    #: The operation and key of those, and of their steps that need one.
    records: frozenset[tuple[str, str]]


def name(one: Any) -> tuple[str, str]:
    return one["record"]["operation"], one["record"]["key"]


def former_steps(store: Store, tenant: str, requests: list[Any]) -> list[Any]:
    """Reads the steps that were seen earlier, and that no request lists now. An expired request lists none."""
    listed = {name(step): (step["record"], name(one)[1]) for one in requests for step in one.get("steps", [])}
    store.seen_steps[tenant] |= listed
    former = {named: step for named, step in store.seen_steps[tenant].items() if named not in listed}
    answers = store.apis[tenant].each("get", ({"record": record} for record, _ in former.values()), absent=True)
    for held in (name(one) for one in answers if one.get("waits_for") == "person"):
        store.created[held[1]] = store.created[former[held][1]]
    return answers


def read_each(store: Store) -> dict[str, Truth]:
    found = {}
    for tenant, api in store.apis.items():
        answers = api.each("get", ({"record": record} for record in store.records[tenant]), absent=True)
        answers += former_steps(store, tenant, answers)
        held = [one for one in answers if one.get("waits_for") == "person"]
        parts = [part for one in answers for part in [one, *one.get("steps", [])] if part.get("waits_for") == "person"]
        # An inner call counts as the outermost call that waits for it.
        keys = dict.fromkeys(one.get("outer_call", one["record"])["key"] for one in held)
        found[tenant] = Truth(tuple(keys), frozenset(map(name, parts)))
    return found


def read_changed(store: Store, earlier: dict[str, Truth]) -> dict[str, Truth]:
    """A gauge may see the end of a lease before `get` does, because cluster time trails the clock."""
    deadline = time.monotonic() + AGE_SLACK_S
    while (truth := read_each(store)) == earlier and time.monotonic() < deadline:
        time.sleep(0.1)
    return truth


def count_in(text: str) -> int:
    if said := re.search(r"([\d,]+) requests? (?:needs? a person|is held|are held)", text):
        return int(said[1].replace(",", ""))
    assert re.search("(?i)no request (needs a person|is held)", text), text
    return 0


class Places:
    """Each method asks one place of one node, and asserts that it agrees."""

    def __init__(self, store: Store, node: Node, truth: dict[str, Truth]) -> None:
        self.store, self.node, self.box, self.truth = store, node, node.box, truth
        self.acme, self.total = truth["acme"], sum(len(one.requests) for one in truth.values())
        self.client = [f"--endpoint={node.url}", f"--token={token('acme')}"]

    def metrics(self) -> None:
        store, before = self.store, self.store.now()
        gauges = dict(re.findall(r"(?m)^semel_(\w*held_request\w*) (\S+)", self.node.get("/metrics").text))
        assert float(gauges["held_requests"]) == self.total
        keys = [key for one in self.truth.values() for key in one.requests]
        least = max(
            (before - store.held_since[key] - AGE_SLACK_S for key in keys if key in store.held_since), default=0
        )
        most = max((store.now() - store.created[key] + AGE_SLACK_S for key in keys), default=0)
        assert least <= float(gauges["oldest_held_request_age_seconds"]) <= most

    def api(self) -> None:
        for tenant in TENANTS:
            api, truth = KeptApi(self.node, tenant), self.truth[tenant]
            pages = [api("list", needs_person=True, page_size=PAGE_SIZE)]
            while cursor := pages[-1].get("cursor"):
                pages.append(api("list", needs_person=True, page_size=PAGE_SIZE, cursor=cursor))
            assert all("records" in page for page in pages), pages
            assert {int(page["held_requests"]) for page in pages} == {len(truth.requests)}
            assert sorted(name(one) for page in pages for one in page["records"]) == sorted(truth.records)
            for operation in sorted({operation for operation, _ in truth.records})[:1]:
                page = api("list", needs_person=True, operation=operation, page_size=1000)
                assert set(map(name, page["records"])) == {one for one in truth.records if one[0] == operation}
                assert int(page["held_requests"]) == len(truth.requests)

    def doctor(self) -> None:
        findings = self.box.json("doctor", *self.node.admin_flags(), status=None)["findings"]
        assert count_in(" ".join(one["summary"] for one in findings)) == self.total

    def console(self) -> None:
        url = f"http://{self.node.admin}"
        form = {"origin": url, "content-type": "application/x-www-form-urlencoded"}
        signed_in = request(f"{url}/console/session", urlencode({"token": token("acme")}).encode(), headers=form)
        cookie = {"cookie": signed_in.headers["set-cookie"].split(";")[0]}
        assert count_in(request(f"{url}/console/overview", headers=cookie).text) == len(self.acme.requests)
        keys: list[str] = []
        while not keys or len(keys) < len(self.acme.requests):
            page = request(f"{url}/console/queue?skip={len(keys)}", headers=cookie).text
            assert count_in(page) == len(self.acme.requests)
            rows = page.partition('<section id="held">')[2].partition("</section>")[0]
            links = re.findall(r'class="key"><a href="/console/record\?([^"#]+)', rows)
            if not links:
                break
            keys += [parse_qs(unescape(link))["key"][0] for link in links]
        assert sorted(keys) == sorted(self.acme.requests)

    def command_line(self) -> None:
        pages = self.box.run("list", "--needs-person", "--all", "--json", *self.client).stdout.splitlines()
        assert sorted(name(one) for page in pages for one in json.loads(page)["records"]) == sorted(self.acme.records)
        counted = self.box.run("list", "--needs-person", "--count", *self.client).stdout
        assert int(counted.split()[-2]) == len(self.acme.requests), counted
        table = self.box.in_terminal("list", "--needs-person", "--all", *self.client)
        assert self.keys_in(table) == sorted(self.acme.requests), table
        table = self.box.in_terminal("list", "--state=indeterminate", "--all", "--page-size=1000", *self.client)
        # A table of nothing else has no heading.
        alone = (len(self.acme.requests), table if self.acme.requests else "")
        count, rows = [*re.findall(r"(?s)Held: (\d+)\n(.*?)(?:\n\n|\Z)", table), alone][0]
        assert (int(count), self.keys_in(rows)) == (len(self.acme.requests), sorted(self.acme.requests)), rows

    def keys_in(self, table: str) -> list[str]:
        return sorted(word for word in table.split() if word in self.store.created)

    def notification(self) -> None:
        if self.total:
            until(lambda: self.node.metric("semel_oldest_held_request_age_seconds") > 0, "an age above the limit")
        inbox, state = self.box.file("inbox", ""), f"--state-dir=state-{time.monotonic_ns()}"
        flags = [f"--config={self.node.name}.toml", "--notify=cat > inbox", "--max-indeterminate-age=0s"]
        self.box.run("maintain", state, "--skip=backup", *flags, *self.node.admin_flags())
        text = inbox.read_text()
        assert text and (count_in(text) if " a person" in text else 0) == self.total, text
        named = re.findall(r"(?m)^  (\w+): (\S+) \(\S+(?: in \S+ \S+)?\): ", text)
        assert len(set(named)) == min(self.total, 10), text
        assert all(key in self.truth[tenant].requests for tenant, key in named), text


def compare(store: Store, nodes: Sequence[Node], what: str, quick: bool = False) -> frozenset[str]:
    """Returns the keys that need a person. The first of `nodes` is the leader, and `quick` leaves out the commands.

    A difference is excused only if the requests themselves have changed meanwhile, as time makes them do.
    """
    truth, deadline = read_each(store), time.monotonic() + 5 * WAIT_S
    for node in nodes:
        until(lambda: applied(node) >= applied(nodes[0]), "a follower to catch up")  # noqa: B023
        until(lambda: not node.metric("semel_held_requests_recounting"), "the end of a recount")  # noqa: B023
        places = [Places.metrics, Places.api, Places.console]
        places += [] if quick else [Places.doctor, Places.command_line]
        places += [] if quick or node is not nodes[0] else [Places.notification]
        for place in places:
            while True:
                try:
                    place(Places(store, node, truth))
                    break
                except AssertionError as error:
                    earlier, truth = truth, read_changed(store, truth)
                    if truth == earlier or time.monotonic() > deadline:
                        raise AssertionError(f"{what}: {place.__name__} on {node.name} disagrees") from error
    keys = frozenset(key for one in truth.values() for key in one.requests)
    store.held_since = {key: store.held_since.get(key, store.now()) for key in keys}
    return keys


def applied(node: Node) -> int:
    return int(node.status()["applied"])
