"""Addresses, durations and files as people write them, and when a command may send a request again."""

import json

import pytest
from deployment import Node, eventually
from kit import PROXY_FLAGS, SEMEL, request, start_mock


def named(address):
    return address.replace("127.0.0.1", "localhost")


def problem(code, effect):
    return 503, json.dumps({"code": code, "effect": effect})


def test_values_as_people_write_them(box):
    node = Node(box)
    box.init([node.start(SEMEL_LISTEN=named(node.client))])
    box.env["SEMEL_ENDPOINT"] = f"{box.address()}, {named(node.client)}/,"
    box.env["SEMEL_ADMIN_ENDPOINT"] = f"{box.address()}, {named(node.admin)}"
    token = box.token("t", "--ttl=1d12h")
    (box.dir / "t").write_text((box.dir / "t").read_text().strip() + "\r\n", "utf-8-sig")
    (box.dir / "r.json").write_text("{}\r\n", "utf-8-sig")
    assert box.json("claim", "op", "k", "--lease=1m30s", "--request=r.json", token)["lease_ms"] == 90_000
    assert '"replay_s":5400' in box.run("policy", "set", "replay_s=1h30m", "--json", token).stdout
    assert box.run("run", "op", "job", token, "--", "/bin/echo", "a").stdout == "a\n"
    box.run("bench", "--callers=1", "--duration=0.01s", token)
    box.run("reconcile", "--once", "--service=*", "--exec=true", token)
    for command in (["cluster", "status"], ["keys", "status"], ["token", "list"], ["backup", "--out=b"]):
        box.run(*command)


def test_the_proxy_takes_units_and_reads_a_renewed_token(box):
    box.cluster()
    token, listen = box.token("t"), box.address()
    old_id = (box.dir / "t").read_text().removeprefix("semel_").split(".")[0]
    upstream, requests = start_mock(box, lambda _: (201, "made"))
    (box.dir / "p.toml").write_text(
        '[proxy]\r\ntenant.fixed = "acme"\r\n[[proxy.route]]\r\nmatch = "POST /a"\r\nlease_s = "1m30s"\r\n', "utf-8-sig"
    )
    addresses = [f"--listen={named(listen)}", f"--upstream={named(upstream)}"]
    box.spawn("proxy", SEMEL, "proxy", *addresses, "--config=p.toml", token, *PROXY_FLAGS)

    def post(key):
        return request(f"{listen}/a", b"a=1", headers={"Idempotency-Key": key}).status

    eventually(lambda: post("first") == 201)
    box.token("renewed")
    (box.dir / "renewed").replace(box.dir / "t")
    box.run("token", "revoke", old_id, "--reason=renewed")
    assert (post("second"), post("first"), len(requests)) == (201, 201, 2)


@pytest.mark.parametrize(
    "response, status, message",
    [
        (None, 3, "the request may have been applied"),
        (problem("result_unknown", "unknown"), 1, "effect: unknown"),
        ((307, "", ("location", "/elsewhere")), 3, "not a Semel response"),
    ],
)
def test_a_request_that_may_have_been_applied_is_not_sent_again(box, response, status, message):
    first, at_first = start_mock(box, lambda _: response)
    second, at_second = start_mock(box, lambda _: (200, "{}"))
    create = ["token", "create", "--permission=cluster", "--out=t", f"--endpoint={first},{second}"]
    assert message in box.run(*create, status=status, http_proxy=f"http://{second}").stderr
    assert (at_first, at_second) == (["/v1/token/create"], [])
    assert (box.dir / "t").exists(), "the only copy of a token that may exist"


def test_a_request_without_effect_moves_to_the_next_node(box):
    down = [box.address(), box.address()]
    unavailable, _ = start_mock(box, lambda _: problem("unavailable", "none"))
    working, requests = start_mock(box, lambda _: (200, "{}"))
    box.run("get", "op", "k", "--json", f"--endpoint={down[0]},{unavailable},{working}")
    assert requests == ["/v1/get"]
    error = box.run("get", "op", "k", f"--endpoint={','.join(down)}", status=3).stderr
    assert all(address in error for address in down) and "applied" not in error
