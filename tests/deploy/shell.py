"""Runs programs."""

import functools
import os
import subprocess
from pathlib import Path

import kit
from kit import ROOT

CHART = ROOT / "deploy/helm/semel"
TOOLS = Path(os.environ.get("SEMEL_TOOLS", Path.home() / ".cache/semel-tools"))
# Whole machines and control planes start more slowly than a node.
WAIT_S = 300
until = functools.partial(kit.until, wait_s=WAIT_S)


def environment(**variables):
    """Without the developer's own settings, which could point a command at a real cluster or bucket."""
    return {"PATH": os.environ["PATH"], **{name: str(value) for name, value in variables.items()}}


def attempt(*command, env=None, input="", **options):
    options.update(env=env or environment(), input=input, capture_output=True, text=True, timeout=2 * WAIT_S)
    return subprocess.run(list(map(str, command)), **options)


def run(*command, **options):
    done = attempt(*command, **options)
    assert done.returncode == 0, f"{command} exited with {done.returncode}:\n{done.stdout}{done.stderr}"
    return done.stdout


def refused(*command, **options):
    done = attempt(*command, **options)
    assert done.returncode != 0, f"{command} succeeded:\n{done.stdout}"
    return done.stderr
