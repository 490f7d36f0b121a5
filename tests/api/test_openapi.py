"""Checks the OpenAPI document against a real node. Run with `pytest tests/api`."""

import json
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import jsonschema_rs
import pytest
import requests
from kit import ROOT, WAIT_S, Sandbox, start_dev, until

HERE = Path(__file__).resolve().parent
FILE = ROOT / "crates/api/openapi.json"
DOCUMENT = json.loads(FILE.read_text("utf-8"))


@pytest.fixture
def node(box: Sandbox) -> str:
    return start_dev(box).url


def closed(schema: Any) -> Any:
    """Forbids undocumented members, which the published response schemas allow."""
    return {**schema, "additionalProperties": False} if "properties" in schema else schema


def validate(schema: dict[str, Any], value: Any) -> None:
    schemas = {name: closed(named) for name, named in DOCUMENT["components"]["schemas"].items()}
    jsonschema_rs.validate({**schema, "components": {"schemas": schemas}}, value, validate_formats=True)


def test_the_node_serves_the_committed_document(node: str) -> None:
    response = requests.get(f"{node}/openapi.json", timeout=WAIT_S)
    assert response.headers["content-type"] == "application/json"
    assert response.json() == DOCUMENT


def test_every_route_succeeds_as_documented(node: str) -> None:
    """Generated requests never guess a fence or a version, so this walks through the successful answers."""
    called = {"/v1/watch"}

    def call(name: str, /, **body: Any) -> Any:
        called.add(f"/v1/{name}")
        operation = DOCUMENT["paths"][f"/v1/{name}"]["post"]
        validate(operation["requestBody"]["content"]["application/json"]["schema"], body)
        response = requests.post(f"{node}/v1/{name}", json=body, timeout=WAIT_S)
        assert response.ok, response.text
        validate(operation["responses"]["200"]["content"]["application/json"]["schema"], response.json())
        return response.json()

    record = {"operation": "charge", "key": "k"}
    claim = {"record": record, "request": {"amount": 1}, "staged": True, "labels": {"a": "b"}}
    outcome = {"status": 201, "body_text": "paid", "headers": {"etag": "1"}}
    call("release", record=record, fence=call("claim", **claim)["fence"])
    owner = {"record": record, "fence": call("claim", **claim)["fence"]}
    call("begin", **owner)
    call("renew", **owner)
    call("checkpoint", **owner, name="card", data="AAEC")
    assert call("claim", **claim)["answer"] == "in_progress"
    assert call("claim", record=record, request=None)["answer"] == "conflict"
    call("suspend", **owner, in_flight=True)
    assert call("claim", **claim)["answer"] == "indeterminate"
    version = call("investigate", record=record)["version"]
    with requests.get(f"{node}/v1/watch", stream=True, timeout=WAIT_S) as watch:
        events = (json.loads(line[5:]) for line in watch.iter_lines() if line.startswith(b"data:"))
        assert list(next(events)) == ["index"]
        validate({"$ref": "#/components/schemas/Record"}, next(events))
        call("resolve", record=record, version=version, verdict="completed", outcome=outcome, evidence="statement")
        validate({"$ref": "#/components/schemas/WatchGone"}, next(events))
    call("complete", **owner, outcome=outcome)
    call("get", record=record, with_outcome=True)
    call("batch", items=[{"claim": claim}, {"renew": owner}])
    call("forget", record=record)
    assert call("claim", **claim)["answer"] == "expired"
    call("history", record=record)
    call("policy/set", policy={"records_max": "5", "replay_s": None})
    call("policy/set", policy={"on_failure": "resend", "resend_for_s": 86400})
    record = {"operation": "charge", "key": "resent"}
    new = call("claim", record=record, request=1, service="shop", kept_request="{}")
    call("suspend", record=record, fence=new["fence"], in_flight=True, ended=True)
    assert call("investigate", record=record, services=["sh*"], resend=True)["resend_ms_left"] > 0
    assert call("open-keys", downstream_keys=[new["downstream_key"]])["open"]
    assert call("key-status", record=record)["state"] == "indeterminate"
    assert call("cancel", record=record)["state"] == "indeterminate"
    assert call("find", text=new["downstream_key"])["records"]
    record = {"principal": "ann", "operation": "checkout", "key": "durable"}
    call("claim", record=record, request=1, steps=True, durable=True, kept_request="[]", lease_ms=1000)
    call("stop", record=record, reason="test")
    call("continue", record=record, reason="test")
    until(lambda: call("due", operations=["checkout"])["records"], "the lease to lapse")
    claim = {
        "record": record,
        "request": 1,
        "steps": True,
        "durable": True,
        "kept_request": "[]",
        "supports": ["later"],
    }
    call("suspend", record=record, fence=call("claim", **claim)["fence"], ending="wait", data="1")
    assert call("result", record=record)["waiting"]["data"] == "1"
    assert call("describe", records=[record], detailed=True)["views"][0]["events"]
    assert call("wake", record=record)["woken"] == 1
    token = call("token/create", tenant="acme", permissions=["claim"], operations=["*"])
    call("token/revoke", token_id=token["token_id"], reason="test")
    for name in ["list", "policy/get", "token/list"]:
        call(name)
    assert call("audit", tenant="acme")["events"]
    assert called == set(DOCUMENT["paths"])


def run_schemathesis(selection: str, directory: Path) -> subprocess.CompletedProcess[str]:
    options = ["--checks=all", "--phases=examples,coverage,fuzzing", "--max-examples=10", "--seed=1"]
    options += ["--suppress-health-check=too_slow", f"--request-timeout={WAIT_S}", selection]
    env = {**os.environ, "PYTHONPATH": str(HERE), "SCHEMATHESIS_HOOKS": "schemathesis_hooks"}
    with Sandbox(directory) as box:
        node = start_dev(box)
        # A generated claim with a large wait_ms would otherwise wait out the lease of an earlier one.
        box.run("policy", "set", f"--endpoint={node.url}", "wait_ms_max=100")
        command = [sys.executable, "-m", "schemathesis.cli", "run", str(FILE), f"--url={node.url}", *options]
        return subprocess.run(command, cwd=directory, env=env, capture_output=True, text=True, check=False)


@pytest.mark.slow
def test_schemathesis_finds_nothing(tmp_path: Path) -> None:
    # Two nodes share the work, which also keeps random policies from rejecting valid claims. A watch never ends.
    half = "policy|token|batch|list|audit"
    selections = [f"--include-path-regex={half}", f"--exclude-path-regex={half}|watch"]
    with ThreadPoolExecutor() as pool:
        for result in pool.map(run_schemathesis, selections, [tmp_path / "a", tmp_path / "b"]):
            assert result.returncode == 0, result.stdout + result.stderr
