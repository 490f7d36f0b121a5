"""Scenarios with absolute expectations. Each sends its first request through `a` and its retries through `b`."""

from __future__ import annotations

import base64
import gzip
import hashlib
import json
import re
import time
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

from kit import until

from .entries import Entry
from .messages import FORM, KEY, Answer, Request
from .trial import Trial

Steps = Callable[[Trial, Entry, Entry], None]
ORDER = Request()
HELD = "outcome_indeterminate"
OTHER = ORDER.but(body=b'{"n":2}')
PAY = Request("/customers/cus_Ab1/pay?b=2&a=1")
KEYLESS = ORDER.header("Idempotency-Key").but(body=f'{{"ref":"{KEY}"}}'.encode())
IDENTITY_HEADERS = """X-Merchant-Id X-User-Id Stripe-Account Authorization X-Api-Key Cookie X-Tenant-Id X-Customer-Id
    OpenAI-Organization X-Forwarded-Email X-Consumer-Id X-Client-Id X-Amzn-Oidc-Data""".split()


class Scenario(NamedTuple):
    steps: Steps
    profiles: list[str]
    #: The parts of the suite that run it.
    parts: list[str]


SCENARIOS: list[Scenario] = []


def scenario(profiles: str = "default", parts: str = "cases") -> Callable[[Steps], None]:
    return lambda steps: SCENARIOS.append(Scenario(steps, profiles.split(), parts.split()))


def stored(t: Trial, **identity: str) -> Any:
    return t.node.api("get", {"record": {"operation": "POST /orders", "key": t.key, **identity}, "with_outcome": True})


@scenario(parts="pairs behind")
def in_progress_then_completed(t: Trial, a: Entry, b: Entry) -> None:
    request = PAY.header("Authorization", "Bearer a")
    with t.running(a, request):
        t.check("Retry-After", "retry-after" in t.expect(b, request, "in_progress", 409).headers, True)
    t.expect(b, request, "replayed")
    t.expect(b, request.header("Authorization", "Bearer b"), "key_reused", 422)


@scenario("user", "pairs behind")
def principals(t: Trial, a: Entry, b: Entry) -> None:
    first = t.first(a, PAY.header("X-User", "42").header("Authorization", "Bearer old"))
    t.expect(b, PAY.header("X-User", "42").header("Authorization", "Bearer renewed"), "replayed")
    other = t.expect(b, PAY.header("X-User", "43"), "ran")
    t.check("distinct downstream keys", len({effect.downstream_key for effect in first.effects + other.effects}), 2)


@scenario("user")
def a_user_whose_id_is_the_hash_of_another_cancels_only_their_own_key(t: Trial, a: Entry, b: Entry) -> None:
    # A route of its own, because a cancellation applies to every caller of a route that has had only guests.
    wish, twin = Request("/wishes"), hashlib.sha256(b"42").hexdigest()
    t.expect(a, wish.header("X-User", "43"), "ran")
    name = {"record": {"operation": "POST /wishes", "key": t.key, "principal": twin}}
    t.check("the cancellation", t.node.api("cancel", name).get("state"), "cancelled")
    t.expect(a, wish.header("X-User", "42"), "ran")
    t.check("the status", t.node.api("key-status", name).get("state"), "cancelled")
    t.expect(b, wish.header("X-User", twin), "key_expired")
    t.expect(b, wish.header("X-User", "42"), "replayed")


@scenario(parts="pairs behind")
def released_then_failed(t: Trial, a: Entry, b: Entry) -> None:
    t.first(b, PAY.responds(401))
    t.expect(a, PAY.responds(500), "ran")
    t.expect(b, PAY, "outcome_indeterminate", 409)


@scenario("resend", "pairs behind")
def resend_keeps_the_downstream_key(t: Trial, a: Entry, b: Entry) -> None:
    [first] = t.first(a, PAY.responds(500)).effects
    [second] = t.expect(b, PAY, "ran").effects
    t.check("the attempts", (first.attempt, second.attempt), ("1", "2"))
    t.check("the handler has a downstream key", first.downstream_key != "-", True)
    t.check("the downstream key", second.downstream_key, first.downstream_key)
    t.expect(a, PAY, "replayed")


@scenario(parts="cases mixed behind")
def simultaneous_requests(t: Trial, a: Entry, b: Entry) -> None:
    with ThreadPoolExecutor(4) as pool:
        kinds = [answer.kind for answer in pool.map(t.send, [a, b, a, b], [PAY] * 4)]
    t.check("the answers", [kind for kind in kinds if kind not in ("replayed", "in_progress")], ["ran"])
    t.expect(b, PAY, "replayed")


@scenario()
def another_caller_gets_no_replay(t: Trial, a: Entry, b: Entry) -> None:
    for name in IDENTITY_HEADERS:
        t.first(a, ORDER.header(name, "id=a"))
        t.expect(b, ORDER.header(name, "id=b"), "key_reused", 422)
        t.expect(b, ORDER, "key_reused", 422)


@scenario(parts="mixed")
def paths_name_one_record(t: Trial, a: Entry, b: Entry) -> None:
    for path in ("/orders", "/orders/", f"/orders/{uuid.UUID(int=0xAB << 120)}/pay", "/Caf%c3%a9/007", "/X" * 100):
        t.first(a, Request(path))
        t.expect(b, Request(path), "replayed")


@scenario("named", "mixed behind")
def a_policy_on_the_path_of_a_named_route(t: Trial, a: Entry, b: Entry) -> None:
    """The path is the name that 0.2.0 used, so the claim lists it. Its policy must not change the record."""
    request = Request("/refunds")
    answer = t.node.api("policy/set", {"operation": "POST /refunds", "policy": {"replay_s": 7200}})
    t.check("the policy's error", answer.get("detail"), None)
    with t.running(a, request):
        t.expect(b, request, "in_progress")
    for entry in (a, b):
        t.expect(entry, request, "replayed")


@scenario()
def another_spelling_never_runs(t: Trial, a: Entry, b: Entry) -> None:
    t.first(a, Request("/orders/7"))
    for path in ("/%6Frders/7", "/orders/7/"):
        t.expect(b, Request(path), "replayed")
    t.expect(b, Request("/orders/7/", body=OTHER.body), "key_reused")
    for path in ("/Orders/7", "/orders/007", "/orders/7.json", "/orders;v=1/7"):
        t.expect(b, Request(path), "key_reused")
    t.expect(b, Request("/orders/8"), "ran")


@scenario("default user")
def the_name_ignores_the_route_table(t: Trial, a: Entry, b: Entry) -> None:
    t.first(a, PAY)
    t.check("the record", stored(t, operation="POST /customers/cus_ab1/pay").get("state"), "completed")
    t.profile = "user"
    t.first(a, ORDER.header("X-User", "42"))
    t.check("the record", stored(t, principal=hashlib.sha256(b"42").hexdigest()).get("state"), "completed")


@scenario("readable user")
def readable_principals(t: Trial, a: Entry, b: Entry) -> None:
    t.first(a, request := ORDER.header("X-User", "User-7"))
    t.check("the record", stored(t, principal="User-7").get("state"), "completed")
    t.profile = "user"
    t.expect(b, request, "replayed")


@scenario("tenant")
def tenants(t: Trial, a: Entry, b: Entry) -> None:
    t.first(a, ORDER.header("X-Shop", "north"))
    t.expect(b, ORDER.header("X-Shop", "north"), "replayed")
    t.expect(b, ORDER.header("X-Shop", "south"), "ran")


@scenario()
def selectors_cookies_and_replayed_headers(t: Trial, a: Entry, b: Entry) -> None:
    request = ORDER.header("Upload-Offset", "0").header("Cookie", "a=1; b=2")
    t.first(a, request.responds(200, ("hx-redirect", "/done"), ("set-cookie", "s=1"), ("x-order", "7")))
    t.expect(b, request.header("Upload-Offset", "7"), "key_reused")
    headers = t.expect(b, request.header("Cookie", "b=2; a=1"), "replayed").headers
    t.check("headers", [headers.get(name) for name in ("hx-redirect", "set-cookie", "x-order")], ["/done", None, None])


@scenario()
def verdicts(t: Trial, a: Entry, b: Entry) -> None:
    for request, retry in [
        (ORDER.responds(503, ("x-should-retry", "true")), "outcome_indeterminate"),
        (ORDER.responds(404), "replayed"),
        (ORDER.responds(408), "outcome_indeterminate"),
        (ORDER.responds(423, ("retry-after", "5")), "outcome_indeterminate"),
        (ORDER.responds(307, ("location", "/orders/7/confirmation")), "replayed"),
        (ORDER.responds(307, ("location", "/orders?done=1")), "replayed"),
        (ORDER.responds(307, ("location", "/orders")), "replayed"),
        (ORDER.responds(307, ("location", "/orders/")), "ran"),
        (ORDER.responds(308, ("location", "https://shop.test/orders")), "ran"),
        (ORDER.responds(200, stream=True), "replayed"),
    ]:
        t.first(a, request)
        t.expect(b, ORDER, retry)


@scenario(parts="cases behind")
def an_exception_holds_the_key(t: Trial, a: Entry, b: Entry) -> None:
    t.first(a, ORDER.responds(200, throw=True))
    until(lambda: t.expect(b, ORDER, "in_progress|outcome_indeterminate").kind != "in_progress", "the failure's report")


@scenario("resend")
def a_recovering_attempt_records_only_success(t: Trial, a: Entry, b: Entry) -> None:
    t.first(a, ORDER.responds(500))
    answer = t.expect(b, ORDER.responds(302, ("location", "/login")), "ran")
    t.check("Should-Retry", answer.headers.get("x-should-retry"), None)
    t.expect(b, OTHER, "key_reused")
    t.expect(b, ORDER.responds(402), "ran")
    t.expect(b, ORDER, "replayed")


@scenario("tuned")
def options(t: Trial, a: Entry, b: Entry) -> None:
    request = ORDER.header("Cookie", "s=1; _ga_X=1").responds(307, ("location", "/orders/"), ("x-order", "7"))
    t.first(a, request.responds(503))
    t.expect(a, request, "ran")
    same = request.header("Idempotency-Key").header("X-Request-Key", KEY).header("Cookie", "theme=x; s=1; _ga_X=2")
    replay = t.expect(b, same.but(body=b'{"n":1,"sent_at":5}'), "replayed")
    t.check("X-Order", replay.headers.get("x-order"), "7")
    for name in ("Cookie", "X-Currency", "X-Badge"):
        t.expect(b, request.header(name, "s=2"), "key_reused")


@scenario("named renamed", "cases mixed")
def renaming(t: Trial, a: Entry, b: Entry) -> None:
    t.expect(a, KEYLESS, "key_missing", 400)
    for before, after in [("named", "renamed"), ("renamed", "named")]:
        t.profile = before
        t.first(a, ORDER)
        t.profile = after
        t.expect(b, ORDER, "replayed")


@scenario("small")
def limits(t: Trial, a: Entry, b: Entry) -> None:
    large = ORDER.but(body=b"x" * 2049)
    for request in (large, large.but(chunked=True), large.but(codings=("gzip",)), large.but(codings=("deflate",))):
        answer = t.send(a, request)
        t.check("status and effects", (answer.status, answer.effects), (413, []))
    request = ORDER.but(body=b"x" * 2048)
    for size, retry in [(1024, "replayed"), (1025, "outcome_not_stored")]:
        t.first(a, request.responds(200, body=b"y" * size))
        t.expect(b, request, retry)


@scenario()
def a_compressed_replay(t: Trial, a: Entry, b: Entry) -> None:
    request = ORDER.header("Accept-Encoding", "gzip")
    t.first(a, request.responds(200, ("content-encoding", "gzip"), body=gzip.compress(b"{}")))
    t.expect(b, request, "replayed")
    plain = t.send(b, ORDER)
    t.check("the replay", (plain.kind, plain.body, plain.headers.get("content-encoding")), ("replayed", b"{}", None))


@scenario("brief")
def expiry(t: Trial, a: Entry, b: Entry) -> None:
    t.first(a, ORDER)
    time.sleep(1)
    until(lambda: t.expect(b, ORDER, "replayed|key_expired").status == 409, "the replay window to end", wait_s=30)


@scenario("waiting default")
def waiting(t: Trial, a: Entry, b: Entry) -> None:
    for t.profile, retry in [("waiting", ORDER), ("default", ORDER.header("Prefer", "wait=25"))]:
        t.new_key()
        with ThreadPoolExecutor(1) as pool, t.running(a, ORDER):
            pending = pool.submit(t.expect, b, retry, "replayed")
            time.sleep(0.3)
        pending.result()


@scenario("kept")
def the_kept_request(t: Trial, a: Entry, b: Entry) -> None:
    request = Request("/orders?user_id=7&token=t").header("X-User", "42").header("Authorization", "Bearer a")
    t.first(a, request.header("X-Currency", "EUR").responds(500))
    record = stored(t, principal=hashlib.sha256(b"42").hexdigest())
    expected = {
        "method": "POST",
        "url": "/orders?user_id=7",
        "omitted": ["token"],
        "headers": {"content-type": "application/json", "x-currency": "EUR"},
        "body": base64.b64encode(request.body).decode(),
        "authenticated": True,
    }
    t.check("the kept request", json.loads(record.get("kept_request", "null")), expected)
    t.check("the service", record.get("service"), "shop")


@scenario("parts", "cases mixed")
def a_key_of_several_fields(t: Trial, a: Entry, b: Entry) -> None:
    def request(line: str, *batch: str) -> Request:
        form = KEYLESS.header("Content-Type", FORM).header("X-Batch", *batch)
        return form.but(target=f"/orders?line={line}", body=f"ref={KEY}".encode())

    for parts in [("1:2", "3"), ("1", "2:3"), ("%C3%A9", "3"), ("9" * 250, "3")]:
        t.expect(a, request(*parts), "ran")
        t.expect(b, request(*parts), "replayed")
    t.expect(b, request("1"), "key_missing|key_invalid", 400)


@scenario("window", "cases mixed behind")
def duplicates_by_content(t: Trial, a: Entry, b: Entry) -> None:
    with t.running(a, KEYLESS):
        t.expect(b, KEYLESS, "in_progress")
    t.expect(b, KEYLESS, "replayed")
    t.expect(b, KEYLESS.header("Idempotency-Key", f"{KEY}-invented"), "replayed")
    t.expect(b, KEYLESS.header("Authorization", "Bearer b"), "ran")
    t.expect(b, KEYLESS.but(target="/orders?n=2"), "ran")


@scenario("short-window")
def the_duplicate_window_ends(t: Trial, a: Entry, b: Entry) -> None:
    failing, keyed = KEYLESS.but(target="/refunds"), KEYLESS.header("Idempotency-Key", KEY)
    t.first(a, failing.responds(500))
    [first] = t.expect(a, keyed, "ran").effects
    time.sleep(1)
    [second] = until(lambda: t.expect(b, KEYLESS, "replayed|ran").effects, "the window to end", wait_s=30)
    t.check("a repeat has its own downstream key", second.downstream_key != first.downstream_key, True)
    t.expect(b, keyed, "replayed")
    t.expect(b, failing, "outcome_indeterminate")


@scenario("webhook", "cases mixed")
def webhooks(t: Trial, a: Entry, b: Entry) -> None:
    t.first(a, KEYLESS.responds(400))
    t.expect(a, KEYLESS.header("Authorization", "Bearer old"), "ran")
    t.expect(b, KEYLESS.header("Authorization", "Bearer rotated"), "replayed")
    t.expect(b, KEYLESS.header("Host", "other.test"), "ran")
    t.expect(b, KEYLESS.but(target="/orders?shop=2"), "ran")


@scenario(parts="cases behind")
def a_forged_claim_header(t: Trial, a: Entry, b: Entry) -> None:
    # A live claim of another key is the best forgery that a caller of the store can make.
    live = str(uuid.uuid4())
    t.check("the other claim", t.node.claim(t.key, attempt_id=live).get("answer"), "new")
    forged = [ORDER.header("Semel-Claim", value) for value in (live, str(uuid.UUID(int=0)), "true", "")]
    with t.running(a, forged[0]):
        for request in forged:
            t.expect(b, request, "in_progress")
    t.expect(b, forged[0], "replayed")
    t.expect(b, forged[0].header("X-User-Id", "b"), "key_reused")


@scenario("default user", "cases mixed behind")
def a_router_redirects_to_a_final_slash(t: Trial, a: Entry, b: Entry) -> None:
    for t.profile in ("default", "user"):
        request = ORDER.header("X-User", "42")
        t.first(a, request.responds(307, ("location", "/orders/")))
        t.expect(a, request.but(target="/orders/"), "ran")
        t.expect(b, request, "replayed")
        t.expect(b, request.but(body=OTHER.body), "key_reused")


@scenario("renamed", "cases mixed behind")
def a_handler_redirects_under_a_fixed_operation(t: Trial, a: Entry, b: Entry) -> None:
    v1, v2, v3, v4 = (Request(f"/v{number}/orders") for number in range(1, 5))
    t.first(a, v1.responds(308, ("location", v2.target)))
    t.expect(b, v1, "replayed")
    for unrelated in (v3, v2.but(body=OTHER.body), v2.header("Authorization", "Bearer b")):
        t.expect(b, unrelated, "key_reused")
    t.expect(b, v2.responds(307, ("location", f"https://shop.test{v3.target}")), "ran")
    t.expect(a, v3, "ran")
    t.expect(b, v3, "replayed")
    t.expect(b, v4, "key_reused")
    t.check("the first redirect", t.send(a, v1).headers.get("location"), v2.target)
    # The handler may have acted before it redirected to its own path, or back to an earlier one.
    t.first(a, v1.responds(307, ("location", f"{v1.target}?done=1")))
    t.expect(b, v1.but(target=f"{v1.target}?done=1"), "key_reused")
    t.first(a, v1.responds(307, ("location", v2.target)))
    t.expect(a, v2.responds(307, ("location", f"{v1.target}?done=1")), "ran")
    t.expect(b, v1.but(target=f"{v1.target}?done=1"), "key_reused")


@scenario(parts="cases behind")
def a_relayed_error_frees_no_key(t: Trial, a: Entry, b: Entry) -> None:
    proof = ("semel-refused", f"{uuid.uuid4()} POST /orders")
    for status, code in [(502, "upstream_unreachable"), (429, "rate_limited"), (422, "key_reused")]:
        answer = t.first(a, ORDER.responds(status, ("semel-error", code), proof))
        t.check("Semel-Effect", answer.headers.get("semel-effect"), "unknown")
        t.expect(b, ORDER, "outcome_indeterminate")


@scenario(parts="cases mixed behind")
def a_relayed_202_frees_no_key(t: Trial, a: Entry, b: Entry) -> None:
    if not a.is_old:
        t.first(a, ORDER.responds(202, ("semel-error", "pending"), ("semel-effect", "unknown")))
        t.expect(b, ORDER, HELD)


@scenario("user", "cases mixed behind")
def one_user_with_two_accounts(t: Trial, a: Entry, b: Entry) -> None:
    platform = ORDER.header("X-User", "42")
    first, second = (platform.header("X-Merchant-Id", merchant) for merchant in ("m1", "m2"))
    for one, others in [(first, (second, platform)), (platform, (first,))]:
        t.first(a, one)
        for other in others:
            t.expect(b, other, "key_reused")
        t.expect(b, one.header("Authorization", "Bearer renewed"), "replayed")


@scenario("user readable", "cases mixed")
def a_login_expires_before_the_retry(t: Trial, a: Entry, b: Entry) -> None:
    user = ORDER.header("X-User", "42")
    # The proxy refuses every request without a principal.
    if a.is_proxy or b.is_proxy:
        t.expect(a if a.is_proxy else b, ORDER, "invalid_argument")
        return
    for t.profile in ("user", "readable"):
        t.first(a, user)
        for guest in (ORDER, ORDER.header("Cookie", "session=expired")):
            t.expect(b, guest, "key_reused")
        t.expect(b, user, "replayed")
        t.expect(b, OTHER, "key_reused")
        t.first(a, ORDER)
        t.expect(b, user, "key_reused")
        t.expect(b, ORDER, "replayed")


@scenario("user", "cases mixed")
def a_placeholder_is_no_user(t: Trial, a: Entry, b: Entry) -> None:
    guest = ORDER.header("X-User", "anonymousUser")
    t.first(a, guest.header("Cookie", "cart=1"))
    t.expect(b, guest.header("Cookie", "cart=2"), "key_reused")
    t.expect(b, guest.header("Cookie", "cart=1"), "replayed")


@scenario("window", "cases behind")
def a_double_click_gets_the_first_response(t: Trial, a: Entry, b: Entry) -> None:
    form = KEYLESS.header("Content-Type", FORM).header("Accept", "text/html").but(body=f"ref={KEY}".encode())
    with ThreadPoolExecutor(1) as pool:
        with t.running(a, form.responds(303, ("location", "/done"))):
            second = pool.submit(t.send, b, form)
            time.sleep(0.3)
        t.check("the second click", (second.result().kind, second.result().status), ("replayed", 303))


@scenario(parts="cases behind")
def every_caller_can_read_one_instruction(t: Trial, a: Entry, b: Entry) -> None:
    def exposed(answer: Answer) -> set[str]:
        return set(re.findall(r"[^, ]+", answer.headers.get("access-control-expose-headers", "").lower()))

    request = ORDER.header("Origin", "https://app.test")
    cors = ("access-control-allow-origin", "https://app.test"), ("access-control-expose-headers", "X-Order")
    t.first(a, request.responds(201, *cors))
    t.check("a replay exposes", {"x-order", "idempotent-replayed"} - exposed(t.expect(b, request, "replayed")), set())
    failure = t.first(a, request.responds(500, *cors))
    held = t.expect(b, request, "outcome_indeterminate")
    t.check("retryable", json.loads(held.body)["retryable"], False)
    t.check("the handler's own list is kept", "x-order" in exposed(failure), True)
    for answer, should_retry in [(failure, None), (held, "false")]:
        instruction = {"x-should-retry": should_retry, "stripe-should-retry": should_retry, "semel-effect": "unknown"}
        t.check("the instruction", {name: answer.headers.get(name) for name in instruction}, instruction)
        t.check("hidden headers", {*instruction, "retry-after"} - exposed(answer), set())


@scenario("resend")
def an_exception_invites_a_retry_that_may_run(t: Trial, a: Entry, b: Entry) -> None:
    answer = t.first(a, ORDER.responds(200, throw=True))
    if answer.status:  # After a panic, net/http closes the connection.
        found = [answer.headers.get(name) for name in ("x-should-retry", "semel-effect")]
        t.check("the instruction", found, ["true", "unknown"])


def rendered(token: str, item: str = "tea") -> Request:
    page = ORDER.header("Content-Type", FORM).header("Accept", "text/html").header("Cookie", "s=1")
    return page.but(body=f"csrfmiddlewaretoken={token}&item={item}&ref={KEY}".encode())


@scenario("default user", "cases mixed")
def a_reloaded_form_is_the_same_request(t: Trial, a: Entry, b: Entry) -> None:
    for t.profile in ("default", "user"):
        t.first(a, rendered("a").header("X-User", "42"))
        t.expect(b, rendered("b").header("X-User", "42"), "replayed")
        changed = t.expect(b, rendered("a", "coffee").header("X-User", "42"), "key_reused", 422)
        t.check("the page", (changed.headers["content-type"][:9], b"already sent" in changed.body), ("text/html", True))
        t.expect(b, rendered("a").header("X-User", "43"), "ran" if t.profile == "user" else "key_reused")


@scenario()
def a_form_that_was_recorded_with_its_token_is_found(t: Trial, a: Entry, b: Entry) -> None:
    released = {"scheme": 2, "digest": "92d288206db8b8b7c5dd42fdf69ec9d8bdfbaf87393a29f20c3263105abe93c2"}
    t.node.api(
        "claim",
        {"record": {"operation": "POST /orders", "key": t.key}, "fingerprints": [released], "lease_ms": 120_000},
    )
    request = ORDER.header("Content-Type", FORM)
    t.expect(b, request.but(body=b"_csrf=a&item=tea"), "in_progress")
    t.expect(b, request.but(body=b"_csrf=b&item=tea"), "key_reused")


@scenario("resend")
def a_reloaded_form_goes_on(t: Trial, a: Entry, b: Entry) -> None:
    [first] = t.first(a, rendered("a").responds(500)).effects
    t.check("the downstream key", t.expect(b, rendered("b"), "ran").effects[0].downstream_key, first.downstream_key)


@scenario("user")
def a_guest_signs_in_and_sends_the_key_again(t: Trial, a: Entry, b: Entry) -> None:
    if a.is_proxy:  # With this profile it refuses guests.
        return
    for location, retry in [("/login?next=/orders", "ran"), ("/login?next=/orders/7", "key_reused")]:
        for guest, user in [(ORDER, ORDER), (rendered("a"), rendered("b"))]:
            t.first(a, guest.responds(302, ("location", location)))
            t.expect(b, user.header("X-User", "42"), retry)
    t.first(a, ORDER.header("X-User", "42").responds(302, ("location", "/login?next=/orders")))
    t.expect(b, ORDER.header("X-User", "42"), "replayed")


@scenario(parts="calls")
def store_calls(t: Trial, a: Entry, b: Entry) -> None:
    def total() -> int:
        return sum(map(int, re.findall(r"(?m)^semel_requests_total\S* (\d+)", t.node.get("/metrics").text)))

    def measure() -> tuple[int, int]:
        start = total()
        t.first(a, PAY)
        middle = total()
        t.expect(b, PAY, "replayed")
        return middle - start, total() - middle

    # A cold connection costs the proxy a third call, and a stall can cost a renewal.
    if not any(measure() == (2, 1) for _ in range(4)):
        t.check("calls for a new key and for a replay", measure(), (2, 1))


@scenario(parts="cases behind")
def a_relayed_refusal_frees_no_key(t: Trial, a: Entry, b: Entry) -> None:
    asks_for_retry = ORDER.responds(409, ("x-should-retry", "true"))
    for request, then in [(ORDER.responds(403), "replayed"), (ORDER.responds(429), HELD), (asks_for_retry, HELD)]:
        t.first(a, request)
        t.expect(b, request, then)


@scenario("limited", "cases behind")
def a_status_in_release_frees_its_key(t: Trial, a: Entry, b: Entry) -> None:
    for status in (401, 403, 429):
        t.first(a, ORDER.responds(status))
        t.expect(b, ORDER, "ran")
        t.expect(a, ORDER, "replayed")


@scenario("user", "cases mixed behind")
def a_users_401_is_not_the_logins(t: Trial, a: Entry, b: Entry) -> None:
    user = ORDER.header("X-User", "42")
    if not a.is_old:
        answer = t.first(a, user.responds(401))
        t.check("Semel-Effect", answer.headers.get("semel-effect"), "unknown")
        t.expect(b, user, HELD)


@scenario("user", "cases behind")
def an_expired_login_holds_no_key(t: Trial, a: Entry, b: Entry) -> None:
    # The proxy refuses every request without a principal.
    for guest in [ORDER.header("X-User", "anonymousUser"), *([] if a.is_proxy else [ORDER])]:
        t.first(a, guest.responds(401))
        t.expect(b, ORDER.header("X-User", "42"), "ran")


@scenario(parts="cases mixed behind")
def a_status_that_asks_for_another_try_is_a_failure(t: Trial, a: Entry, b: Entry) -> None:
    for status in [] if a.is_old else [421, 425]:
        t.first(a, ORDER.responds(status))
        t.expect(b, ORDER, HELD)


@scenario()
def a_replayed_refusal_invites_no_retry(t: Trial, a: Entry, b: Entry) -> None:
    for status, retry_after in [(409, None), (202, "5")]:
        t.first(a, ORDER.responds(status, ("retry-after", "5")))
        t.check("Retry-After", t.expect(b, ORDER, "replayed").headers.get("retry-after"), retry_after)


@scenario("default limited", "cases behind")
def a_301_frees_its_key_only_if_it_is_listed(t: Trial, a: Entry, b: Entry) -> None:
    for t.profile, then in [("default", "replayed"), ("limited", "ran")]:
        t.first(a, ORDER.responds(301, ("location", "/orders/")))
        t.expect(b, ORDER.but(target="/orders/"), then)


@scenario("webhook", "cases behind")
def only_a_listed_status_frees_a_webhooks_key(t: Trial, a: Entry, b: Entry) -> None:
    for status in [400, 404] + ([] if a.is_old else [301, 401, 403, 405, 422, 429]):
        t.first(a, KEYLESS.responds(status))
        t.expect(b, KEYLESS, "ran" if status in (400, 404) else HELD)


@scenario(parts="cases mixed")
def a_header_is_replayed_with_its_bytes(t: Trial, a: Entry, b: Entry) -> None:
    for name in [] if a.is_old or b.is_old else ["Müller", "Müller".encode().decode("latin-1")]:
        first = t.first(a, ORDER.responds(200, ("content-disposition", f'attachment; filename="{name}.txt"')))
        replay = t.expect(b, ORDER, "replayed")
        t.check("the header", replay.headers.get("content-disposition"), first.headers["content-disposition"])


@scenario()
def no_session_id_is_recorded(t: Trial, a: Entry, b: Entry) -> None:
    first = t.first(a, ORDER.responds(303, ("location", "/done;jsessionid=5EC2E7?n=1")))
    t.check("the first caller's id", "5EC2E7" in first.headers["location"], True)
    t.check("the replay", t.expect(b, ORDER, "replayed").headers["location"], "/done?n=1")
    record = stored(t)
    t.check("the record", (record.get("state"), "5EC2E7" in json.dumps(record)), ("completed", False))


@scenario()
def a_query_is_passed_on(t: Trial, a: Entry, b: Entry) -> None:
    for entry in (a, b):
        t.check("the handler's claim", t.expect(entry, ORDER.but(method="QUERY"), "ran").effects[0].attempt, "-")


@scenario()
def a_zero_uuid_is_no_key(t: Trial, a: Entry, b: Entry) -> None:
    t.expect(a, ORDER.header("Idempotency-Key", str(uuid.UUID(int=0))), "invalid_argument", 400)


@scenario()
def a_request_from_before_the_evidence_window_is_refused(t: Trial, a: Entry, b: Entry) -> None:
    old = ORDER.header("Idempotency-First-Sent", "2020-01-01T00:00:00Z")
    refusal = t.expect(a, old, "key_expired", 410)
    t.check("the effect", (refusal.headers.get("semel-effect"), json.loads(refusal.body)["effect"]), ("unknown",) * 2)
    # A key that the store knows is answered, however old its request says it is.
    t.expect(a, ORDER, "ran")
    t.expect(b, old, "replayed")
    for value in ("9999-12-31T23:59:59Z", "1969-12-31T23:59:59Z", "yesterday"):
        t.first(a, ORDER.header("Idempotency-First-Sent", value))


@scenario("remote")
def a_named_credential_keeps_callers_apart(t: Trial, a: Entry, b: Entry) -> None:
    t.first(a, ORDER.header("X-Remote-Uid", "ann"))
    t.expect(b, ORDER.header("X-Remote-Uid", "bob"), "key_reused")
    t.expect(b, ORDER.header("X-Remote-Uid", "ann"), "replayed")


@scenario("guests", "cases mixed")
def a_listed_login_tells_only_guests_apart(t: Trial, a: Entry, b: Entry) -> None:
    for name in ("Authorization", "Cookie", "X-Auth-Token"):
        ann = ORDER.header("X-User", "ann").header("X-Api-Key", "shop-1").header(name, "id=old")
        t.first(a, ann)
        t.expect(b, ann, "replayed")
        t.expect(b, ann.header(name, "id=renewed"), "replayed")
        t.expect(b, ann.header("X-Api-Key", "shop-2"), "key_reused")
        t.expect(b, ann.header("X-User", "bob"), "ran")
        if not (a.is_proxy or b.is_proxy):  # The proxy refuses every request without a principal.
            t.first(a, guest := ORDER.header(name, "id=a"))
            t.expect(b, ORDER.header(name, "id=b"), "key_reused")
            t.expect(b, guest, "replayed")


@scenario("user guests user-window guests-window webhook listed-webhook", "cases mixed")
def listing_a_login_changes_no_record(t: Trial, a: Entry, b: Entry) -> None:
    request = KEYLESS.header("X-User", "42").header("Authorization", "Bearer old")
    for plain, listed, sent in [
        ("user", "guests", request.header("Idempotency-Key", KEY)),
        ("user-window", "guests-window", request),
        ("webhook", "listed-webhook", request),
    ]:
        t.profile = plain
        t.first(a, sent)
        t.profile = listed
        t.expect(b, sent.header("Authorization", "Bearer renewed"), "replayed")


@scenario("guests-window listed-webhook", "cases mixed")
def a_record_with_a_listed_login_is_found(t: Trial, a: Entry, b: Entry) -> None:
    request = KEYLESS.header("X-User", "42").header("Authorization", "Bearer a")
    for t.profile in ("guests-window", "listed-webhook"):
        t.first(a, request)
        t.expect(b, request, "replayed")
    t.expect(b, request.header("Authorization", "Bearer b"), "replayed")


@scenario(parts="cases mixed")
def a_route_gains_a_principal(t: Trial, a: Entry, b: Entry) -> None:
    for request in (ORDER, PAY):
        ann, bob = (request.header("X-Remote-Uid", name) for name in ("ann", "bob"))
        t.profile = "default"
        t.first(a, ann)
        t.profile = "gained"
        for caller in (ann, bob):  # Nothing says whose record that is.
            t.expect(b, caller, "key_reused")
        t.first(b, ann)
        t.expect(b, bob, "ran")
        t.expect(b, bob, "replayed")
        t.profile = "default"
        t.expect(a, ann, "replayed|key_reused")


@scenario("default user")
def a_key_counts_in_every_unsafe_method(t: Trial, a: Entry, b: Entry) -> None:
    for method in ("PUT", "DELETE"):
        request = ORDER.header("X-User", "42").but(method=method)
        t.first(a, request)
        t.expect(b, request, "replayed")


@scenario(parts="cases behind")
def the_key_of_a_request_without_a_body_has_two_names(t: Trial, a: Entry, b: Entry) -> None:
    request = ORDER.but(body=b"")
    t.first(a, request)
    t.expect(b, request.header("Idempotency-Key").header("Original-Idempotency-Key", KEY), "replayed")
