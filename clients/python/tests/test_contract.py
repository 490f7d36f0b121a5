"""Runs the shared vectors of the HTTP contract (conformance/http/vectors/README.md)."""

import base64
import json
import random
import re
import uuid
from pathlib import Path

import pytest
import semel
from semel import Fingerprint, Outcome
from semel._http.contract import (
    answers,
    callers,
    claims,
    encoding,
    identity,
    keys,
    options,
    outcomes,
    redirects,
    verdicts,
)
from semel._http.contract.form_tokens import without_tokens
from semel._http.contract.message import Headers, Request
from semel._http.contract.problems import Problem

ROOT = Path(__file__).resolve().parents[3]
VECTORS = ROOT / "conformance/http/vectors"


def load(name):
    text = (VECTORS / f"{name}.json").read_text()
    return json.loads(re.sub(r"<<(\d+)\*(.*?)>>", lambda match: match[2] * int(match[1]), text))


def body_of(message):
    return base64.b64decode(message.get("body_base64", "")) or message.get("body", "").encode()


def body_member(body):
    try:
        return {"body": body.decode()} if body else {}
    except UnicodeDecodeError:
        return {"body_base64": base64.b64encode(body).decode()}


def present(**members):
    return {name: value for name, value in members.items() if value is not None}


def described(found):
    formerly = []
    for former in found.formerly:
        members = {**former._asdict(), "fingerprints": [f"{f.scheme}:{f.hex}" for f in former.fingerprints] or ()}
        changed = {name: members[name] for name, usual in former._field_defaults.items() if members[name] != usual}
        formerly.append(present(**former.name._asdict(), **changed))
    return present(**found.name._asdict(), tenant=found.tenant, fingerprint=found.fingerprint.hex, formerly=formerly)


class Run:
    """One case. Each file of vectors has a method of its name."""

    def __init__(self, case):
        self.case = case
        given, sent = dict(case.get("options", {})), case.get("request", {})
        for name in identity.Resolved._fields:
            if isinstance(given.get(name), dict) and (header := given[name].get("header")):
                given[name] = lambda request, header=header: request.headers.first(header).decode("latin-1")
        self.settings = options.parse(given)
        path, mark, query = sent.get("target", "/orders").encode("latin-1").partition(b"?")
        headers = Headers(sent.get("headers", ()))
        self.request = Request(sent.get("method", "POST"), path, query if mark else None, headers, sent.get("peer", ()))
        values = [getattr(self.settings, name) for name in identity.Resolved._fields]
        self.resolved = identity.Resolved(*(value(self.request) if callable(value) else value for value in values))
        self.body = encoding.read_body(headers, body_of(sent), self.settings.body_bytes_max)

    def options(self):
        return json.loads(json.dumps({name: getattr(self.settings, name) for name in self.case["expect"]}))

    def startup(self):
        options.require_callers(self.settings)
        options.require_statuses(self.settings, identifies_users=callable(self.settings.principal))
        return {}

    def key(self):
        body = self.body if keys.needs_body(self.settings, self.request) else None
        first, second = (keys.find(self.settings, self.request, body) for _ in range(2))
        return first if first == second else {"random": True}

    def operation(self):
        return identity.operation(self.request, self.resolved.operation)

    def fingerprint(self):
        return identity.identify(self.settings, self.request, self.body, "k", self.resolved).fingerprint.hex

    def identity(self):
        return described(self.identify(self.body))

    def caller(self):
        def bound(body):
            return callers.bind(self.settings, self.request, self.resolved, self.identify(body))

        found = without_tokens(self.request.headers, self.body, bound)[0]
        return {**described(found), "bound": found.bound and found.bound.hex}

    def redirect(self):
        first, stored = self.case["first"].encode(), self.case.get("outcome")
        target = redirects.target(stored and Outcome(stored["status"], headers=stored.get("headers", {})), first)
        return {
            "relation": redirects.relation(self.request, first),
            "target": target and target.decode(),
            "next_key": redirects.next_key(self.case.get("key", "k")),
        }

    def instruction(self):
        attempt = verdicts.Attempt(**self.case.get("attempt", {}))
        return dict(verdicts.instructions(self.settings, self.request, *self.head(), attempt))

    def identify(self, body):
        stored = []
        for old in self.case.get("stored", ()):
            name = identity.Name(old["operation"], old.get("principal"), old["key"])
            fingerprints = [Fingerprint(int(text[0]), bytes.fromhex(text[2:])) for text in old["fingerprints"]]
            stored.append(identity.Stored(name, fingerprints))
        return identity.identify(self.settings, self.request, body, self.key(), self.resolved, stored)

    def claim(self):
        found = {
            "labels": claims.labels(self.request),
            "within": claims.within(self.request),
            "wait_ms": claims.wait_ms(self.settings, self.request),
            "kept": json.loads(
                claims.kept_request(self.settings, self.request, self.body.raw, self.resolved) or "null"
            ),
        }
        return {name: found[name] for name in self.case["expect"]}

    def first_sent(self):
        return claims.first_sent_at(self.request)

    def head(self):
        return self.case["response"]["status"], Headers(self.case["response"].get("headers", ()))

    def verdict(self):
        attempt = verdicts.Attempt(**self.case.get("attempt", {}))
        return verdicts.decide(self.settings, self.request, *self.head(), attempt)._asdict()

    def outcome(self):
        stored = outcomes.record(self.settings, self.request, *self.head(), body_of(self.case["response"]))
        head = present(status=stored.status, content_type=stored.content_type, headers=stored.headers)
        return {**head, **body_member(stored.body), "stream": outcomes.is_stream(*self.head())}

    def answer(self):
        answer = dict(self.case["answer"])
        if stored := answer.get("outcome"):
            wire = {**stored, "body": base64.b64encode(body_of(stored))}
            answer["outcome"] = Outcome.of_wire(wire, stored.get("stale", False), stored.get("completed_at"))
        status, headers, body = answers.respond(self.settings, self.request, self.resolved, answers.Answer(**answer))
        content = (
            {"json": json.loads(body)}
            if "semel-error" in headers and "json" in headers["content-type"]
            else body_member(body)
        )
        return {"status": status, "headers": headers, **content}


def run(function, case):
    try:
        return getattr(Run(case), function)()
    except options.OptionError as error:
        return {"refused": error.option}
    except Problem as problem:
        return {"problem": problem.code.name, "detail": problem.detail}


@pytest.mark.parametrize("function", sorted({file.stem for file in VECTORS.glob("*.json")} - {"durable"}))
def test_vectors(function):
    cases = load(function)
    assert {case["name"]: run(function, case) for case in cases} == {case["name"]: case["expect"] for case in cases}


def test_scheme_2_is_unchanged():
    for case in json.loads((ROOT / "tests/vectors/fingerprint-v2.json").read_bytes())["requests"]:
        request = {**case, "headers": case["headers"].items(), **body_member(bytes(case.get("body_bytes", ())))}
        given = {name: case.get(name) for name in ("fingerprint", "fingerprint_headers")}
        assert run("fingerprint", {"options": given, "request": request}) == case["digest"], case["name"]


def test_a_first_sent_header_is_no_part_of_the_fingerprint():
    assert {run("fingerprint", case) for case in load("first_sent")} == {run("fingerprint", {})}


def test_a_principal_counts_by_its_text():
    assert [identity.principal_text(value) for value in (42, "42", b"42", 0)] == [b"42", b"42", b"42", b"0"]
    assert identity.principal_text(uuid.UUID(int=0)) == b"00000000-0000-0000-0000-000000000000"
    for value in (True, object()):
        with pytest.raises(options.OptionError):
            identity.principal_text(value)


@pytest.mark.parametrize("function", ["key", "fingerprint"])
def test_a_damaged_body_gives_a_result_or_a_client_error(function):
    rng = random.Random(1)
    cases = [case for case in load(function) if 0 < len(body_of(case.get("request", {}))) < 1000]
    for case in rng.choices(cases, k=1000):
        body = bytearray(body_of(case["request"]))
        at = rng.randrange(len(body))
        body[at : at + rng.randrange(4)] = rng.choices(b'\r\n-;="\\%[]{}:,\0\xff', k=rng.randrange(3))
        result = run(function, {**case, "request": {**case["request"], "body_base64": base64.b64encode(body)}})
        assert not isinstance(result, dict) or result["problem"] in ("key_invalid", "key_missing", "body_too_large")


def test_a_refusal_fits_into_the_trailers_of_grpc():
    assert semel.grpc_status(semel.Declined("x" * 7000)) == (9, f'declined: "{"x" * 7000}"')
    for data in ("x" * 26_000, "%" * 3000, "\N{EURO SIGN}" * 1500):
        assert semel.grpc_status(semel.Declined(data)) == (9, "declined: null")
