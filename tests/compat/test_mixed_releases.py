"""The same program with the SDK or proxy of a release and with today's, on one store, runs no key twice."""

import base64
import sys
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

import entry_points
import pytest
from databases import start_databases
from entry_points import PROGRAMS, attempt
from key_cases import http_cases, preset_cases, with_new_key
from kit import ROOT, SEMEL, Relay, Sandbox, start_dev, until
from kit.releases import COMMITS, extract_release, release_binary

RELEASES = [version for version in COMMITS if version != "0.1.0"]
WITH_HTTP = ["proxy", "tower", "asgi", "wsgi", "typescript", "go", "java"]
# Text that only the report of an outcome has. Over gRPC, that is the outcome's content type.
REPORTS = {"proxy": b"application/json", "tower": b"text/plain"}

pytestmark = pytest.mark.slow
# With `--dist loadgroup`, one worker runs all the tests of a pair, so that the pair is built and started once.
PAIRS = [
    pytest.param((release, name), id=f"{release}-{name}", marks=pytest.mark.xdist_group(f"{release}-{name}"))
    for release in RELEASES
    for name in WITH_HTTP
]
each_http_program = pytest.mark.parametrize("pair", PAIRS, indirect=True)


class Pair(NamedTuple):
    release: str
    name: str
    old: Any
    new: Any
    relay: Relay
    #: What each of today's entry points answered, and its effects, while the server was still the release's.
    at_old_server: dict


def requests_of(name, entry):
    return [first for first, *_ in (preset_cases() if entry == "presets" else http_cases(name, entry))]


def order(name, entry):
    requests = requests_of(name, entry)
    return with_new_key(name, next((one for one in requests if one["path"] == "/orders"), requests[0]))


def with_headers(request, headers):
    return request | {"headers": request["headers"] | headers}


@pytest.fixture(scope="module")
def pair(request, tmp_path_factory):
    release, name = request.param
    binary = release_binary(release)
    with Sandbox(tmp_path_factory.mktemp(name)) as box:
        node = start_dev(box, binary=binary)
        relay = Relay(box, node.ports["client"])
        relay.marker = REPORTS.get(name, b"/v1/complete")
        databases = start_databases(box, name)

        def start(directory, root, binary):
            own = box.enter_context(Sandbox(box.dir / directory))
            return entry_points.start(own, name, root / "clients", relay.url, databases, binary)

        old = start("old", extract_release(release, box.dir / "release", "clients"), binary)
        new = start("new", ROOT, SEMEL)
        early = {entry: attempt(new, entry, order(name, entry)) for entry in PROGRAMS[name][0]}
        node.kill().binary = SEMEL
        node.launch().wait_ready()
        until(lambda: "answer" in node.claim("probe", never_retake=True), "the node to raise its feature level")
        yield Pair(release, name, old, new, relay, early)


@pytest.fixture(scope="module")
def protected(pair):
    """The requests that the release accepts, each with its entry point."""
    found = []
    for entry in PROGRAMS[pair.name][0]:
        requests = requests_of(pair.name, entry)
        accepted = [one for one in requests if attempt(pair.old, entry, with_new_key(pair.name, one))[1]]
        assert accepted, f"the release's {entry} ran nothing"
        found += [(entry, one) for one in accepted]
    return found


def check_each(pair, protected, check):
    failures = []
    for entry, request in protected:
        try:
            check(entry, with_new_key(pair.name, request))
        except AssertionError as error:
            failures.append(f"{request}: {str(error).splitlines()[0]}")
    assert not failures, f"{len(failures)} of {len(protected)} failed, starting with:\n" + "\n".join(failures[:20])


def run(program, entry, request):
    answer, effects = attempt(program, entry, request)
    assert effects == 1, f"a new key had {effects} effects: {answer}"
    return answer | {"replayed": True}


def retry(program, entry, request):
    answer, effects = attempt(program, entry, request)
    assert not effects, "RAN AGAIN"
    return answer


@each_http_program
def test_an_old_server_fails_closed(pair):
    for entry, (answer, effects) in pair.at_old_server.items():
        if pair.release != "0.2.0" and answer["status"] in (200, 201):
            assert effects == 1, (entry, answer)  # This server has all that the entry point needs.
            continue
        assert (answer["status"], effects) == (503, 0), (entry, answer)
        assert "upgrade the servers first" in answer["body"].lower(), (entry, answer)


@each_http_program
@pytest.mark.parametrize("direction", ["old then new", "new then old"])
def test_a_retry_at_the_other_release(pair, protected, direction):
    first, second = (getattr(pair, side) for side in direction.split(" then "))

    def check(entry, request):
        pair.relay.holding.clear()
        pair.relay.flowing.clear()
        with ThreadPoolExecutor(1) as pool:
            pending = pool.submit(run, first, entry, request)
            try:
                until(lambda: pair.relay.holding.wait(0.2) or pending.done(), "the report of the outcome")
                assert pair.relay.holding.is_set(), f"no outcome was reported: {pending.result()}"
                running = retry(second, entry, request)
            finally:
                pair.relay.flowing.set()
        replay, completed = pending.result(), retry(second, entry, request)
        # Release 0.2.0 can't verify a header that its fingerprint ignores, so it may have to refuse.
        usual = {"Content-Type", "Content-Encoding", "Idempotency-Key", "Authorization", "X-User"}
        may_refuse = pair.release == "0.2.0" and second is pair.old and set(request["headers"]) - usual
        # Before 0.5.0, a form's CSRF token was part of its fingerprint.
        has_token = b"csrf_token" in base64.b64decode(request.get("body") or "")
        may_refuse = may_refuse or (has_token and pair.release in ("0.3.0", "0.4.0") and second is pair.old)
        # R28: it sends this user's id as it is, which could be the hash of another user's.
        is_ambiguous = pair.release == "0.2.0" and second is pair.old and request["headers"].get("X-User") == "ab" * 32
        if is_ambiguous and running["status"] == completed["status"] and completed["status"] in (409, 422):
            return
        if not (may_refuse and running["status"] == completed["status"] == 422):
            assert running["status"] == 409, f"while the first runs: {running}"
            assert completed == replay, f"not replayed: {completed}"

    check_each(pair, protected, check)


@each_http_program
def test_both_releases_at_once(pair, protected):
    def check(entry, request):
        with ThreadPoolExecutor(2) as pool:
            results = list(pool.map(lambda program: attempt(program, entry, request), [pair.old, pair.new]))
        assert sum(effects for _, effects in results) == 1, results

    check_each(pair, protected, check)


@each_http_program
def test_neither_release_gives_a_new_record_to_another_caller(pair):
    for entry in (entry for entry in PROGRAMS[pair.name][0] if not entry.endswith(("user", "shared", "presets"))):
        for header in ("X-Merchant-Id", "X-User-Id", "Stripe-Account", "X-Amzn-Oidc-Data", "Authorization"):
            request = order(pair.name, entry)
            replay = run(pair.new, entry, with_headers(request, {header: "a"}))
            for program in (pair.old, pair.new):
                for other in (request, with_headers(request, {header: "b"})):
                    assert retry(program, entry, other)["status"] == 422, (other, header, program is pair.old)
            assert retry(pair.new, entry, with_headers(request, {header: "a"})) == replay


@each_http_program
def test_a_kept_old_fingerprint_admits_no_other_caller(pair):
    for entry in (entry for entry in PROGRAMS[pair.name][0] if not entry.endswith(("user", "shared", "presets"))):
        run(pair.new, entry, request := with_headers(order(pair.name, entry), {"Authorization": "Bearer platform"}))
        assert retry(pair.new, entry, with_headers(request, {"Stripe-Account": "b"}))["status"] == 422, entry


@pytest.mark.parametrize("release", RELEASES)
def test_renaming_beside_the_release(box, release):
    node = start_dev(box)
    old = entry_points.start(box, "python", extract_release(release, box.dir, "clients") / "clients", node.url)
    renamed = """
import semel, sys
print(repr(semel.Client().run("order.place", sys.argv[1], lambda _: "new", request=1, formerly=["order.create"]).value))
"""

    def new(key):
        env = {"PYTHONPATH": str(ROOT / "clients/python/src"), "SEMEL_ENDPOINT": node.url}
        return box.run("-c", renamed, key, binary=sys.executable, **env).stdout.strip()

    call = {"entry": "run", "operation": "order.create", "principal": None, "request": 1}
    assert run(old, "run", call | {"key": "old-first"})["body"] == new("old-first")
    assert new("new-first") == retry(old, "run", call | {"key": "new-first"})["body"] == "'new'"
