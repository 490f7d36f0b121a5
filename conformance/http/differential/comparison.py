"""Compares an entry point's answers to a case with the proxy's, and shrinks a case in which they differ."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from typing import Any

from .allowances import as_presented, excuse
from .entries import Entry
from .messages import KEY, Answer, Request, Script
from .trial import Trial

Steps = list[tuple[Entry, Request]]
View = dict[str, Any]
CONTRACT_HEADERS = {"content-encoding", "idempotent-replayed", "x-should-retry", "stripe-should-retry", "retry-after"}
#: Headers that a case can't do without.
ESSENTIAL = ("host", "x-user", "x-shop")
SHRINK_TRIES = 30


def view(answer: Answer, scripted: set[str], earlier: list[Answer]) -> View:
    """What must be equal. A web server's own headers, times and the wording of an error's detail are not part of it."""
    seen: View = {"answer": answer.kind, "status": answer.status, "body": answer.body}
    seen["effects"] = [effect.attempt for effect in answer.effects]
    # A first attempt makes a new record, whose name and downstream key may differ between the proxy and middleware.
    keys = {effect.downstream_key for one in earlier for effect in one.effects}
    seen["same downstream key"] = [effect.downstream_key in keys for effect in answer.effects if effect.attempt != "1"]
    seen["semel-completed-at"] = "semel-completed-at" in answer.headers
    is_error = "semel-error" in answer.headers
    for name in sorted(CONTRACT_HEADERS if is_error else CONTRACT_HEADERS | scripted):
        seen[name] = answer.headers.get(name)
    # Frameworks add or respell the default charset, and differ in whether an empty body has a type.
    seen["content-type"] = answer.body and re.sub(r"(?i); ?charset=utf-8", "", answer.headers.get("content-type", ""))
    if is_error:
        seen["retry-after"] = "retry-after" in answer.headers
        with suppress(ValueError):
            problem = seen["body"] = json.loads(answer.body)
            holder, member = (problem["error"], "message") if "error" in problem else (problem, "detail")
            holder[member] = bool(holder.get(member))
    return seen


def views(requests: list[Request], answers: list[Answer]) -> list[View]:
    scripted = {name for request in requests for name, _ in request.script.headers}
    return [view(answer, scripted, answers[:index]) for index, answer in enumerate(answers)]


def drop_learned_grant(request: Request, found: View, expected: View) -> None:
    """The tower layer lets a replay's own origin read it, if it has seen the application allow that for the path."""
    grant, origins = "access-control-allow-origin", request.values("Origin")
    if origins and found["answer"] == "replayed" and found.get(grant) in ("*", *origins) and not expected.get(grant):
        found.update({name: expected.get(name) for name in (grant, "vary") if name in found})


def simpler(steps: Steps) -> Iterator[Steps]:
    if len(steps) > 2:
        yield steps[:1]
        yield from (steps[:index] + steps[index + 1 :] for index in reversed(range(len(steps))))
    yield [(entry, one.but(script=Script())) for entry, one in steps]
    yield [(entry, one.but(script=replace(one.script, headers=one.script.headers[:1]))) for entry, one in steps]
    yield [(entry, one.but(codings=(), chunked=False)) for entry, one in steps]
    yield [(entry, one.but(body=b"")) for entry, one in steps]
    yield [(entry, one.but(target=re.sub("^[^?]*", "/orders", one.target))) for entry, one in steps]
    yield [(entry, one if KEY in one.target else one.but(target=one.target.partition("?")[0])) for entry, one in steps]
    for name in sorted({name.lower() for _, one in steps for name, _ in one.headers}.difference(ESSENTIAL)):
        yield [(entry, one.header(name)) for entry, one in steps]


class Comparison:
    def __init__(self, trial: Trial, proxy: Entry) -> None:
        self._trial, self._proxy = trial, proxy
        self._references: dict[tuple[Request, ...], list[View]] = {}
        self.allowed: list[str] = []

    def _perform(self, steps: Steps) -> list[Answer]:
        self._trial.new_key()
        return [self._trial.send(entry, request) for entry, request in steps]

    def _reference(self, requests: list[Request]) -> list[View]:
        if (case := tuple(requests)) not in self._references:
            self._references[case] = views(requests, self._perform([(self._proxy, one) for one in requests]))
        return self._references[case]

    def divergence(self, steps: Steps) -> str | None:
        try:
            return self._compare(list(steps))
        except AssertionError as error:
            return str(error)

    def _compare(self, steps: Steps) -> str | None:
        answers, transcript = self._perform(steps), self._trial.transcript
        while True:
            requests = [as_presented(entry.name, request) for entry, request in steps]
            pairs = list(zip(views(requests, answers), self._reference(requests), strict=False))
            for (entry, request), (found, expected) in zip(steps, pairs, strict=False):
                if entry.name == "axum":
                    drop_learned_grant(request, found, expected)
            index = next((index for index, (found, expected) in enumerate(pairs) if found != expected), None)
            if index is None:
                return None
            if allowance := excuse([(entry.name, one) for entry, one in steps[: index + 1]], answers[index]):
                self.allowed.append(allowance)
                del steps[index], answers[index], transcript[index]
                continue
            found, expected = pairs[index]
            name = next(name for name in found | expected if found.get(name) != expected.get(name))
            reason = f"{name}: found {found.get(name)!r:.300}, but the proxy alone gives {expected.get(name)!r:.300}"
            return "\n".join([reason, f"profile {self._trial.profile}", *transcript[: index + 1]])

    def shrink(self, steps: Steps, report: str) -> str:
        """The report of a smaller case that differs in the same part of the answer."""
        tried = [steps]
        while len(tried) < SHRINK_TRIES and (untried := [one for one in simpler(steps) if one not in tried]):
            tried.append(untried[0])
            if (found := self.divergence(untried[0])) and found.partition(":")[0] == report.partition(":")[0]:
                steps, report = untried[0], found
        return report
