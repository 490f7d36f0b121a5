"""The driver's commands `steps` and `finish`, for either client."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import semel
from semel._transport.bridge import resolved, run_blocking

Command = dict[str, Any]


class Plan:
    def __init__(self, command: Command, emit: Callable[..., None], obey: Callable[[Command], Any]) -> None:
        self._command, self._emit, self._obey = command, emit, obey
        self._steps: Any = None
        self._kept: list[Any] = []

    async def run(self, client: Any) -> None:
        command = self._command
        if command["op"] == "finish":
            count = await resolved(client.finish(command["operation"], self._finish, older_than_s=0))
            return self._emit("done", id=command["id"], result="finished", value=count, kept=self._kept)
        options = {name: command[name] for name in ("request", "keep_request", "formerly") if name in command}
        done = await resolved(client.run(command["operation"], command["key"], self._handle, steps=True, **options))
        afterwards = None
        if "afterwards" in command:
            try:
                await self._take(command["afterwards"])
            except semel.ConfigurationError:
                afterwards = "error"
        result = "replayed" if done.replayed else "ran"
        self._emit("done", id=command["id"], result=result, value=done.value, afterwards=afterwards)

    def _finish(self, abandoned: semel.Abandoned, steps: Any) -> Any:
        self._kept.append(abandoned.request)
        return self._handle(steps)

    def _handle(self, steps: Any) -> Any:
        self._steps = steps
        return self._await(self._follow())

    def _await(self, work: Any) -> Any:
        return work if isinstance(self._steps, semel.AsyncSteps) else run_blocking(work)

    async def _follow(self) -> list[Any]:
        results = []
        for item in self._command["plan"]:
            try:
                results.append(await self._take(item))
            except Exception:
                if not item.get("catch"):
                    raise
        return results

    async def _take(self, item: Command) -> Any:
        async def effect(key: str | None) -> Any:
            self._emit("handler", id=self._command["id"], step=item["name"], key=key)
            if "inside" in item:
                await self._take(item["inside"])
            return self._obey({"op": item["then"], "value": item["value"], "evidence": "nothing was sent"})

        if item["kind"] == "throw":
            return self._obey({"op": "throw"})
        options = {"id": tuple(item.get("ids", ())), "optional": item.get("optional", False)}
        if item["kind"] == "resend":
            options["within"] = 3600
        step = getattr(self._steps, item["kind"])
        return await resolved(step(item["name"], lambda key=None: self._await(effect(key)), **options))
