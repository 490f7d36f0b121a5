"""Puts load on the variants in turn."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterable
from dataclasses import dataclass

import clocks
from applications import GO_PROGRAMS
from kit import Process
from variants import MANY_CALLERS, Variant

#: An unmeasured load at the start of a turn, in which closed connections are opened again.
SETTLE_S = 0.1


@dataclass(frozen=True)
class Load:
    median_ms: float
    per_second: float
    #: The application's CPU time for each checkout, and its store's.
    cpu_ms: float
    store_cpu_ms: float


@dataclass(frozen=True)
class Turn:
    one: Load
    many: Load
    #: The share of the machine's CPU time that the other variants took.
    others_share: float


#: By the name of the variant.
Results = dict[str, list[Turn]]


def cpu_s(processes: Iterable[Process]) -> float:
    return sum(clocks.cpu_s(process.pid) for process in processes)


def load(variant: Variant, callers: int, seconds: float) -> Load:
    flags = [f"-url={variant.url}", f"-callers={callers}", f"-duration={seconds:f}s"]
    flags += [f"-replays={variant.replays}", f"-items={variant.items}", f"-effects={variant.effects}"]
    spenders = [variant.application], variant.store
    before = [*map(cpu_s, spenders)]
    done = subprocess.run([GO_PROGRAMS / "load", *flags], env=variant.env, stdout=subprocess.PIPE)
    processes = variant.processes
    if done.returncode or any(process.poll() is not None for process in processes):
        logs = (f"{process.log.name} ends with:\n{process.log.read_text()[-2000:]}" for process in processes)
        sys.exit("\n".join([f"The variant {variant.name} failed.", *logs]))
    result = json.loads(done.stdout)
    spent_ms = (1000 * (cpu_s(one) - then) / result["requests"] for one, then in zip(spenders, before, strict=True))
    return Load(result["median_ms"], result["per_second"], *spent_ms)


def warm_up(variants: list[Variant], seconds: float) -> None:
    for variant in variants:
        load(variant, 1, 0)  # The first request loads the code.
        # Many callers make the code hot, and one leaves a core to the JIT compiler.
        for callers in (MANY_CALLERS, 1):
            load(variant, callers, seconds / 2)


def take_turn(variant: Variant, variants: list[Variant], seconds: float) -> Turn:
    load(variant, MANY_CALLERS, SETTLE_S)
    others = {process for other in variants for process in other.processes} - set(variant.processes)
    started, before = time.monotonic(), cpu_s(others)
    many, one = load(variant, MANY_CALLERS, seconds), load(variant, 1, seconds)
    capacity_s = (time.monotonic() - started) * len(os.sched_getaffinity(0))
    return Turn(one, many, (cpu_s(others) - before) / capacity_s)


def measure(variants: list[Variant], rounds: int, seconds: float) -> Results:
    """Every other round runs in reverse order, so that a drift in the machine's speed favours no variant."""
    results: Results = {variant.name: [] for variant in variants}
    for number in range(rounds):
        for variant in reversed(variants) if number % 2 else variants:
            results[variant.name].append(take_turn(variant, variants, seconds))
    return results
