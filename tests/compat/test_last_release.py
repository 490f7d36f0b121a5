"""During a rolling deploy, the last release's SDK or proxy and today's share a store, and run no key twice."""

from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

import entry_points
import pytest
from databases import start_databases
from entry_points import PROGRAMS, attempt
from key_cases import call_cases, http_cases, preset_cases, with_new_key
from kit import ROOT, Relay, Sandbox, start_dev, until
from kit.releases import COMMITS, extract_release, release_binary

LAST = list(COMMITS)[-1]
NAMES = ["proxy", "tower", "python", "asgi", "wsgi", "typescript", "go", "java"]
# test_keys.py compares the names of every input, so these stand for the rest.
PATHS = ("/orders", "/Orders", "/customers/007/pay")
CALLS = ("run", "consumer", "decorator", "annotation")
# Text that only the report of an outcome has. Over gRPC, that is the outcome's content type.
REPORTS = {"proxy": b"application/json", "tower": b"text/plain"}

pytestmark = pytest.mark.slow


class Pair(NamedTuple):
    name: str
    old: Any
    new: Any
    relay: Relay

    def requests(self):
        """Each with a new key, and with its entry point."""
        http_entries, call_entries = PROGRAMS[self.name]
        paths = ["/orders"] if self.name == "tower" else PATHS  # The example has only this route.
        for entry in http_entries:
            cases = preset_cases() if entry == "presets" else http_cases(self.name, entry)
            firsts = {}
            for first, *_ in cases:
                if entry == "presets" or first["path"] in paths:
                    firsts.setdefault((first["path"], "Authorization" in first["headers"]), first)
            yield from ((entry, with_new_key(self.name, one)) for one in firsts.values())
        for entry in (entry for entry in call_entries if entry in CALLS):
            yield from ((entry, with_new_key(self.name, one)) for [one] in list(call_cases(self.name, entry))[:2])


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    """With its own programs, because today's may use a newer API."""
    return extract_release(LAST, tmp_path_factory.mktemp("release"), "clients", "tests/compat/programs")


# With `--dist loadgroup`, one worker builds the release's SDKs and starts each pair once.
@pytest.fixture(scope="module", params=[pytest.param(name, marks=pytest.mark.xdist_group(LAST)) for name in NAMES])
def pair(request, release, tmp_path_factory):
    name = request.param
    with Sandbox(tmp_path_factory.mktemp(name)) as box:
        relay, databases = Relay(box, start_dev(box).ports["client"]), start_databases(box, name)
        relay.marker = REPORTS.get(name, b"/v1/complete")

        def start(directory, root, **options):
            own = box.enter_context(Sandbox(box.dir / directory))
            return entry_points.start(own, name, root / "clients", relay.url, databases, **options)

        old = start("old", release, binary=release_binary(LAST), sources=release / "tests/compat/programs")
        yield Pair(name, old, start("new", ROOT), relay)


def retry(program, entry, request):
    answer, effects = attempt(program, entry, request)
    assert not effects, f"RAN AGAIN: {request}"
    return answer


@pytest.mark.parametrize("direction", ["old then new", "new then old"])
def test_a_retry_at_the_other_release(pair, direction):
    first, second = (getattr(pair, side) for side in direction.split(" then "))
    for entry, request in pair.requests():
        pair.relay.holding.clear()
        pair.relay.flowing.clear()
        with ThreadPoolExecutor(1) as pool:
            pending = pool.submit(attempt, first, entry, request)
            try:
                until(lambda: pair.relay.holding.wait(0.2) or pending.done(), "the report of the outcome")  # noqa: B023
                assert pair.relay.holding.is_set(), f"no outcome was reported for {request}: {pending.result()}"
                running = retry(second, entry, request)
            finally:
                pair.relay.flowing.set()
        (answer, effects), is_http = pending.result(), "path" in request
        assert effects == 1, (request, answer)
        assert not is_http or running["status"] == 409, (request, running)
        assert retry(second, entry, request) == answer | {"replayed": is_http}, request


def test_both_releases_at_once(pair):
    with ThreadPoolExecutor(2) as pool:
        for entry, request in pair.requests():
            results = list(pool.map(attempt, [pair.old, pair.new], [entry] * 2, [request] * 2))
            assert sum(effects for _, effects in results) == 1, (request, results)


def test_neither_release_replays_to_another_caller(pair):
    def with_header(request, name, value):
        return request | {"headers": request["headers"] | {name: value}}

    for entry, request in pair.requests():
        if request.get("path") != "/orders" or entry.endswith(("user", "shared")):
            continue
        for header in ("X-Merchant-Id", "X-User-Id", "Stripe-Account", "X-Amzn-Oidc-Data", "Authorization"):
            fresh = with_new_key(pair.name, request)
            assert attempt(pair.new, entry, with_header(fresh, header, "a"))[1] == 1, (entry, header)
            for program in (pair.old, pair.new):
                for other in (fresh, with_header(fresh, header, "b")):
                    assert retry(program, entry, other)["status"] == 422, (other, header, program is pair.old)
