"""The requests whose keys a release records. Its fixture keeps a copy, so a change here affects later releases only.

A key has its case's number, so add cases at the end: the vectors show a request once if releases have the same.
"""

import base64
import gzip
import json
import uuid
from urllib.parse import quote

from harness import b64, sha

PATHS = [
    *"/ /orders /orders/ /Orders //orders /orders;v=1 /orders.json /%6Frders /a/../orders /./orders".split(),
    *(f"/customers/{name}/pay" for name in "cus_Ab1 007 %C3%89 %c3%a9 a%2Fb a%20b a+b@c:d a%2540 %FF".split()),
    "/orders?",
    "/orders?b=2&a=1%20x&a=0&api_key=k",
    # Around the longest operation name, which is 128 bytes with the method.
    *("/X".ljust(length, "x") for length in (123, 124, 300)),
]
PRINCIPALS = ["user-7", "42", "User@Example.com", "auth0|a b", " padded ", "Üser-日本", "ab" * 32, "p" * 128, "p" * 129]
# Ids that look like the hash of another user's id.
HASHED_IDS = [sha(b"user-7"), sha(b"user-7").upper()]
CREDENTIALS = [
    {"Authorization": "Bearer made-up"},
    {"Cookie": "session=s1; _ga=1"},
    {"X-Api-Key": "made-up", "X-Tenant-Id": "t1"},
    {"X-Merchant-Id": "m1"},
    {"X-Customer-Email": "user@example.com", "X-CSRF-Token": "c1"},
]
FORM = {"Content-Type": "application/x-www-form-urlencoded"}
TENANT = "shop-1"
WEBHOOKS = "stripe-webhook github-webhook standard-webhooks shopify-webhook slack-events twilio".split()
MULTIPART = b'--b\r\nContent-Disposition: form-data; name="f"; filename="a.bin"\r\n\r\nscan\r\n--b--\r\n'
BODIES = [
    ({}, '{"z": [1.0, 1e21, 9007199254740993, null], "é😀": {}}'.encode()),
    ({}, b'{"item":'),
    ({"Content-Type": "application/merge-patch+json; charset=utf-8"}, b'{"n": 1}'),
    ({"Content-Type": "application/x-www-form-urlencoded"}, b"b=2&a=1+%C3%A9&a=0&r[][x]=1"),
    ({"Content-Type": "application/x-www-form-urlencoded"}, b"a=1&csrf_token=t1"),
    ({"Content-Type": "multipart/form-data; boundary=b"}, MULTIPART),
    ({"Content-Type": "application/octet-stream"}, bytes(range(256))),
    ({"Content-Type": "text/plain"}, b""),
    ({"Content-Encoding": "gzip"}, gzip.compress(b'{"n": 1}', mtime=0)),
    ({"X-Amz-Target": "Pay", "X-HTTP-Method-Override": "PATCH"}, b"{}"),
]
# In the key of a call whose receipt commits, but whose outcome never reaches the store.
UNREPORTED = "unreported"
# This path redirects to /orders with a 307.
MOVED = "/moved"
# The subject and the alternative names of each client certificate.
CERTIFICATES = {
    "dns": ("/CN=shop", "DNS:Shop.example,DNS:other.example,URI:spiffe://example/shop"),
    "uri": ("/CN=shop", "URI:spiffe://example/Shop%20A"),
    "subject": ("/C=DE/O=Acme, Inc./CN=Shop 7", ""),
}
SUBSCRIBERS = [
    {"headers": {"Host": "Shop.Example.:8443"}},
    {"headers": {"Authorization": "Basic " + b64(b"hook:made-up")}},
    {"query": "?b=2&a=1%20x&token=made-up&timestamp=1"},
    {"headers": {"X-GitHub-Hook-ID": "7", "X-GitHub-Hook-Installation-Target-ID": "8", "X-Shopify-Shop-Domain": "a"}},
]


def with_new_key(name, request):
    """The same request with a key that has never been sent. `name` is its program's."""
    old, new = f".{name}.", f".{name}.{uuid.uuid4().hex[:12]}."
    changed = json.loads(json.dumps(request).replace(old, new))
    if "body" in request:
        changed["body"] = b64(base64.b64decode(request["body"]).replace(old.encode(), new.encode()))
    return changed


def post(path, headers, body):
    headers = {"Content-Type": "application/json", **headers}
    return {"method": "POST", "path": path, "headers": headers, "body": b64(json.dumps(body).encode())}


def user_header(name):
    return {"X-User": quote(name, "@|")}


def http_cases(program, entry):
    """Yields each first request, followed by retries that differ from it."""
    user = {"X-User": "user-7"} if entry.endswith("-user") else {}
    changes = [
        *({"path": path} for path in PATHS),
        *({"headers": headers} for headers in CREDENTIALS),
        *({"headers": headers, "body": body} for headers, body in BODIES),
        *({"headers": user_header(name), "path": "/customers/cus_Ab1/pay"} for name in PRINCIPALS if user),
        {"method": "PATCH"},
        {"key": '"{} a,b\\"c"'},
        *({"headers": user_header(name)} for name in HASHED_IDS if user),
    ]

    def build(number, method="POST", path="/orders", headers=None, body=b'{"n": 1}', key="{}"):
        key = key.format(f"{entry}.{program}.{number}")
        headers = {"Content-Type": "application/json", "Idempotency-Key": key, **user, **(headers or {})}
        return {"method": method, "path": path, "headers": headers, "body": b64(body)}

    for number, change in enumerate(changes):
        retries = []
        if change.get("path") in ("/orders", "/orders/", "/Orders"):
            retries = [{"path": "/orders"}, {"path": "/ORDERS/"}, {"body": b'{"n":1.0}'}, {"body": b'{"n": 2}'}]
        elif b"csrf_token" in change.get("body", b""):
            retries = [{"body": b"a=1&csrf_token=t2"}]
        elif change.get("headers") == CREDENTIALS[0]:
            retries = [{"headers": {"Authorization": "Bearer another"}}, {"headers": {}}]
        elif change.get("headers") == user_header(HASHED_IDS[0]):
            retries = [{"headers": user}]
        yield [build(number, **(change | retry)) for retry in [{}, *retries]]


def call_cases(program, entry):
    changes = [
        {},
        *({"principal": name} for name in PRINCIPALS),
        *({"operation": name} for name in ("POST /Orders/", "a#b", "größe", "O" * 128, "O" * 129)),
        *({"key": suffix} for suffix in (' A/b,"c"%41', "é", "k" * 200, "k" * 300)),
        *({"request": value} for value in ("text", [], {"z": [1.5, 1e21, None, True], "é😀": "\n<&>"})),
    ]
    if entry.endswith("receipts"):
        changes += [{"key": UNREPORTED}, {"key": UNREPORTED, "principal": "User@Example.com"}]
    changes += [{"principal": name} for name in HASHED_IDS]
    for number, change in enumerate(changes):
        call = {"entry": entry, "operation": "order.create", "principal": None, "request": {"n": 1}, **change}
        call["key"] = f"{entry}.{program}.{number}{change.get('key', '')}"
        if entry == "renamed":
            # The code from before the renaming retries it, and the other way round.
            earlier = call | {"key": f"old-{call['key']}"}
            yield [call, call | {"entry": "run"}]
            yield [earlier | {"entry": "run"}, earlier]
        else:
            yield [call]


def moved_cases(program, route):
    """A durable function has replaced a `run` and a route. Either of them may get a key first."""
    for number, user in enumerate([None, "user-7", HASHED_IDS[0]]):
        for kind in ("run", "route"):
            for step in (1, -1):
                key = f"{route}.{program}.moved{number}{kind}{step % 3}"
                new = {
                    "entry": "moved",
                    "operation": "order.submit",
                    "principal": user,
                    "request": {"n": 1},
                    "key": key,
                }
                headers = {"Idempotency-Key": key, **(user_header(user) if user else {})}
                yield [new | {"entry": "run"} if kind == "run" else post("/Carts/", headers, {"n": 1}), new][::step]


def preset_cases(key="presets.proxy.Ab1"):
    call = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": "pay", "idempotencyKey": key}}
    for preset, headers, body in [
        ("github-webhook", {"X-GitHub-Delivery": key}, "{}"),
        ("stripe-webhook", {}, json.dumps({"id": key})),
        ("standard-webhooks", {"webhook-id": key}, "{}"),
        ("standard-webhooks", {"svix-id": key + "s"}, "{}"),
        ("shopify-webhook", {"X-Shopify-Event-Id": key, "X-Shopify-Topic": "orders/paid"}, "{}"),
        ("shopify-webhook", {"X-Shopify-Webhook-Id": key}, "{}"),
        ("slack-events", {}, json.dumps({"event_id": key})),
        ("slack-events", {}, json.dumps({"event_id": key + "a", "api_app_id": "A1"})),
        ("shopify-webhook", {"X-Shopify-Event-Id": key + "e", "X-Shopify-Webhook-Id": key + "w"}, "{}"),
        ("twilio", {**FORM, "I-Twilio-Idempotency-Token": key}, "a=1"),
        ("twilio", FORM, f"MessageSid={key}&MessageStatus=sent"),
        ("json-rpc", {"Mcp-Session-Id": "s1"}, json.dumps(call)),
        # A later round of an MCP call. Release 0.2.0 answers 422 to one that a newer proxy recorded.
        (
            "json-rpc",
            {"Idempotency-Key": key + "r", "MCP-Protocol-Version": "2026-07-28"},
            json.dumps({**call, "params": {"requestState": "s"}}),
        ),
    ]:
        headers = {"Content-Type": "application/json", **headers}
        yield [{"method": "POST", "path": f"/{preset}", "headers": headers, "body": b64(body.encode())}]


def subscriber_cases(program):
    for number, change in enumerate(SUBSCRIBERS):
        for [one] in preset_cases(f"subscribers.{program}.{number}"):
            headers = one["headers"] | change.get("headers", {})
            yield [one | {"path": one["path"] + change.get("query", ""), "headers": headers}]


def webhook_cases(program, entry):
    """For middleware, in which each preset is a profile."""
    for [one] in preset_cases(f"{entry}.{program}.0"):
        if (preset := one["path"][1:]) in WEBHOOKS:
            yield [one | {"headers": one["headers"] | {"X-Profile": preset, "Host": "shop.example"}}]


def graphql_cases(program):
    key, plain = f"graphql.{program}.", "mutation { pay(amount: 1.50) { id } }"
    with_variable = "mutation Pay($in: PayInput!) { pay(input: $in) { id } }"
    yield [post("/graphql", {"Idempotency-Key": key + "header"}, {"query": plain})]
    for body in [
        {"query": plain, "extensions": {"idempotencyKey": key + "extension"}},
        {"query": f'mutation {{ pay(amount: 1, idempotencyKey: "{key}literal") {{ id }} }}'},
        {"query": with_variable, "operationName": "Pay", "variables": {"in": {"idempotencyKey": key + "variable"}}},
    ]:
        yield [post("/graphql", {}, body)]


def mcp_cases(program):
    """Tool calls, each followed by a retry in which the host has changed its ids."""

    def call(reference, headers, has_key, attempt):
        meta = {"progressToken": attempt, "host/callId": f"c{attempt}", "host/threadId": "t1"}
        params = {"name": "pay", "arguments": {"ref": reference}, "_meta": meta}
        headers = headers | ({"Idempotency-Key": reference} if has_key else {})
        return post("/json-rpc", headers, {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params})

    for number, headers in enumerate([{"Mcp-Session-Id": "s1"}, CREDENTIALS[0], {}]):
        for has_key in (True, False):
            yield [call(f"mcp.{program}.{number}{has_key:d}", headers, has_key, attempt) for attempt in (1, 2)]


def principal_cases(program, entry):
    def jwt(subject, expires):
        claims = base64.urlsafe_b64encode(json.dumps({"sub": subject, "exp": expires}).encode()).decode().rstrip("=")
        return {"headers": {"Authorization": f"Bearer e30.{claims}.bWFkZS11cA"}}

    if entry == "cookie":
        values = ["s1", '"quoted"', "a%20b=", "ab" * 32, "s" * 300]
        callers = [[{"headers": {"Cookie": f"_ga={n}; session={value}"}} for n in (1, 2)] for value in values]
    elif entry == "jwt":
        callers = [[jwt(subject, expires) for expires in (1, 2)] for subject in [*PRINCIPALS, 42]]
    else:
        callers = [[{"certificate": name, "headers": {}}] for name in CERTIFICATES]
    for number, (first, *renewed) in enumerate(callers):
        for path in ("/orders", "/customers/cus_Ab1/pay"):
            key = {"Idempotency-Key": f"{entry}.{program}.{number}{len(path)}"}
            yield [one | post(path, one["headers"] | key, {"n": 1}) for one in (first, *renewed)]


def open_route_cases(program, entry):
    """Mostly requests whose outcome is lost, so that a retry runs the handler and must find its receipt or step."""
    paths = ["/orders", "/orders?item=7", "/orders?item=a%2Fb&item=&item=%C3%A9"] if entry == "step" else ["/receipt"]
    callers = [{}, {"Authorization": "Bearer made-up"}, *map(user_header, ("42", "User@Example.com"))]
    yield [post(paths[0], {"Idempotency-Key": f"{entry}.{program}.reported"}, {"n": 1})]
    for number, (path, caller) in enumerate((path, caller) for path in paths for caller in callers):
        yield [post(path, {"Idempotency-Key": f"{entry}.{program}.{number}{UNREPORTED}", **caller}, {"n": 1})]


def profile_cases(program, entry):
    """For an entry point FRAMEWORK/PROFILE, with a profile of contract_apps.py."""
    profile, user = entry.partition("/")[2], user_header("user-7")
    under = {"user": "readable", "readable": "user", "named": "renamed", "renamed": "named"}.get(profile)
    # Each is a first request, followed by what its retries change.
    changes = [[{}], [{"path": "/Customers/007/pay/?b=2&a=1"}], [{"headers": CREDENTIALS[0] | CREDENTIALS[3]}]]
    if under:
        changes = [[{"headers": user}], *([{"headers": user_header(name)}] for name in PRINCIPALS[1:7])]
        changes += [[{"headers": user, "path": "/Customers/007/pay/"}], [{}]]
        changes = [[first, {"profile": under}] for [first] in changes]
        # Scheme 3 tells accounts and placeholders apart, and a user's key also has a name for a guest's retry.
        changes += [[{"headers": user | CREDENTIALS[3]}], [{"headers": user_header("Anonymous") | CREDENTIALS[0]}]]
        changes += [[{"headers": user}, {"headers": {}}], [{}, {"headers": user}]]
        if profile == "named":
            changes.append([{"headers": user, "path": MOVED}, {"path": "/orders"}])
        changes += [[{"headers": user_header(name)}, {"profile": under}] for name in HASHED_IDS]
    elif profile == "header-key":
        changes += [[{"headers": user_header(name)}] for name in PRINCIPALS]
    elif profile.endswith("window"):
        changes = [[first | {"headers": user | first.get("headers", {})}] for [first] in changes] + [[{}]]
        changes = [[first, {"key": "second-click"}, {"key": None}] for [first] in changes]
    elif profile == "parts":
        changes = [[{"path": f"/orders?line={line}"}] for line in ("1", "a:b%25", "%C3%A9", "7" * 300)]
    elif profile == "webhook":
        changes = [[{"path": "/hook" + one.get("query", ""), "headers": one.get("headers", {})}] for one in SUBSCRIBERS]
    elif profile == "tenant":
        changes = [[{"headers": {"X-Shop": TENANT} | user}], [{"headers": {"X-Shop": TENANT}, "path": "/Orders/"}]]
    elif profile in ("done", "read"):
        changes += [[{"headers": user_header(name)}] for name in ("user-7", *HASHED_IDS)]
    elif profile == "default":
        changes += [[{"method": method}] for method in ("PUT", "DELETE")]
    elif profile == "login":
        headers = user | CREDENTIALS[0] | CREDENTIALS[3]
        changes = [[{"headers": headers}, {"headers": headers | {"Authorization": "Bearer renewed"}}]]
    elif profile == "secret":
        changes = [[{"headers": {"X-Api-Key": secret}}] for secret in ("made-up", "ab" * 32)]
    elif profile == "other-key":
        changes = [[{"key_header": "X-Request-Key", "method": method}] for method in ("POST", "PUT", "DELETE")]
    elif profile == "tuned":
        headers = {"X-Currency": "EUR", "X-Badge": "b1", "Cookie": "session=s1; _ga=1"}
        changes = [[{"headers": headers}, {"headers": headers | {"Cookie": "session=s1; _ga=2"}, "sent_at": 2}]]

    def build(reference, path="/orders", headers=None, profile=profile, key="", sent_at=1, **other):
        keyed = {} if key is None else {other.get("key_header", "Idempotency-Key"): reference + key}
        headers, body = {"X-Profile": profile, **keyed, **(headers or {})}, {"ref": reference, "sent_at": sent_at}
        request = post(path, headers, body) | {"method": other.get("method", "POST")}
        if profile == "form-key":
            request |= {"headers": headers | FORM, "body": b64(f"n=1&ref={reference}".encode())}
        return request

    for number, (first, *retries) in enumerate(changes):
        yield [build(f"{entry}.{program}.{number}", **(first | retry)) for retry in [{}, *retries]]


def cases_of(program, entry, http_entries):
    if entry == "moved":
        return moved_cases(program, next(one for one in http_entries if one.endswith("-user")))
    if entry not in http_entries:
        return call_cases(program, entry)
    if entry.endswith("/presets"):
        return webhook_cases(program, entry)
    if program == "proxy-principals":
        return principal_cases(program, entry)
    if entry == "presets":
        return preset_cases()
    if special := {"subscribers": subscriber_cases, "graphql": graphql_cases, "mcp": mcp_cases}.get(entry):
        return special(program)
    if entry == "step" or entry.endswith("-receipt"):
        return open_route_cases(program, entry)
    return (profile_cases if "/" in entry else http_cases)(program, entry)
