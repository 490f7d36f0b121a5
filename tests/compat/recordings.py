"""Reads the archives that make_keys.py has written."""

from __future__ import annotations

import base64
import functools
import json
import tarfile
import tempfile
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from harness import HERE, cli, confirm_now
from kit import Node, Sandbox, start_dev
from kit.releases import COMMITS
from names import STEM, Json, Store


@functools.cache
def requests_in(archive: Path) -> dict[str, bytes]:
    with tarfile.open(archive) as tar:
        members = [one for one in tar if Path(one.name).match("keys/*.json")]
        return {Path(one.name).stem: file.read() for one in members if (file := tar.extractfile(one))}


@dataclass(frozen=True)
class Recording:
    """What one program did with one release."""

    name: str
    archive: Path

    def cases(self) -> list[tuple[str, Json]]:
        entries = json.loads(requests_in(self.archive)[self.name])
        return [(entry, case) for entry, cases in entries.items() for case in cases]


def find_recordings() -> dict[str, dict[str, Recording]]:
    found: dict[str, dict[str, Recording]] = {}
    for release, commit in COMMITS.items():
        for archive in sorted(HERE.glob(f"{commit}/keys*.tar.xz")):
            for name in requests_in(archive):
                found.setdefault(name, {})[release] = Recording(name, archive)
    return dict(sorted(found.items()))


#: By program and release.
RECORDINGS = find_recordings()
LAST = list(COMMITS)[-1]


class Nodes:
    """Today's node on the restored backup of each archive, from its first use on."""

    def __init__(self, box: Sandbox) -> None:
        self._box = box
        self._nodes: dict[Path, Node] = {}

    def of(self, recording: Recording) -> Node:
        if recording.archive not in self._nodes:
            box = self._box.enter_context(Sandbox(Path(tempfile.mkdtemp(dir=self._box.dir))))
            with tarfile.open(recording.archive) as tar:
                tar.extractall(box.dir, filter="tar")
            cli("restore", "backup", "--data-dir", "data", "--no-gap", confirm_now(), cwd=box.dir)
            self._nodes[recording.archive] = start_dev(box, name="data")
        return self._nodes[recording.archive]

    def keep_only(self, recordings: Iterable[Recording]) -> None:
        """Stops the other nodes, because an idle one takes CPU time too."""
        for archive in self._nodes.keys() - {one.archive for one in recordings}:
            self._nodes.pop(archive).box.close()

    def files(self, recording: Recording) -> Path:
        return self.of(recording).box.dir / "keys"


def stored_records(recording: Recording, store: Store) -> list[list[Json]]:
    """The records that each case has made.

    They are found by its claims. Recordings before 0.6.0 have none, so there the last release's are used, or the key.
    """

    def identity(entry: str, case: Json) -> str:
        return json.dumps([entry, case["request"]], sort_keys=True)

    cases = recording.cases()
    if "claims" in cases[0][1]:
        return store.take_each([case for _, case in cases])
    claims = {identity(entry, case): case["claims"] for entry, case in RECORDINGS[recording.name][LAST].cases()}
    return [
        store.take(known) if (known := claims.get(identity(entry, case))) else store.take([], stem_of(case["request"]))
        for entry, case in cases
    ]


def body_of(request: Json) -> str:
    return base64.b64decode(request.get("body", "")).decode("latin-1")


def stem_of(request: Json) -> str:
    texts = [request.get("key", ""), *request.get("headers", {}).values(), body_of(request)]
    return next(found[0] for text in texts if (found := STEM.search(text)))


def describe(request: Json) -> str:
    """A request on one line. Most have the type JSON, so that header is left out."""
    if "path" not in request:
        parts = {name: request[name] for name in ("operation", "principal", "key", "request")}
        return " ".join(f"{name}={json.dumps(value)}" for name, value in parts.items() if value is not None)
    headers = request["headers"].items() - {("Content-Type", "application/json")}
    certificate = [f"certificate {request['certificate']}"] if "certificate" in request else []
    body = ascii(body_of(request))[1:-1]
    lines = [f"{request['method']} {request['path']}", *(f"{name}: {value}" for name, value in sorted(headers))]
    return " | ".join([*lines, *certificate, body]).rstrip()
