"""Prints the medians of the rounds as a Markdown table."""

from __future__ import annotations

from collections.abc import Iterator
from statistics import median

from rounds import Results
from variants import MANY_CALLERS

TITLES = {
    "plain": "Unprotected",
    "semel-1": "Semel, one node",
    "semel-3": "Semel, three nodes",
    "table": "A table of keys",
    "table-standby": "A table of keys, with a standby",
    "dbos": "DBOS",
    "restate": "Restate, called directly",
    "restate-route": "Restate, behind the route",
}
COLUMNS = (
    "Language",
    "Variant",
    "One caller (ms)",
    "Added (ms)",
    f"Checkouts/s at {MANY_CALLERS}",
    "Application CPU (ms)",
    "Added ÷ direct Restate",
    "Rate ÷ direct Restate",
)
#: The largest ratio of the median round's CPU time to the best round's that passes without a warning.
STEADY_RATIO = 1.3


def print_row(*cells: str) -> None:
    print("|", " | ".join(cells), "|", flush=True)


def print_header(columns: tuple[str, ...]) -> None:
    print_row(*columns)
    print_row(*("---" for _ in columns))


def ratio(figures: dict[str, float], name: str, peer: str) -> str:
    return f"{figures[name] / figures[peer]:.2f}" if figures.get(peer, 0) > 0 else ""


def print_rows(language: str, results: Results) -> None:
    times = {name: median(turn.one.median_ms for turn in turns) for name, turns in results.items()}
    rates = {name: median(turn.many.per_second for turn in turns) for name, turns in results.items()}
    added = {name: times[name] - times["plain"] for name in results}
    for name, turns in results.items():
        print_row(
            language if name == "plain" else "",
            TITLES[name],
            f"{times[name]:.1f}",
            f"{added[name]:.1f}" if name != "plain" else "",
            f"{rates[name]:,.0f}",
            f"{median(turn.many.cpu_ms for turn in turns):.2f}",
            *(ratio(figures, name, "restate") if name.startswith("semel") else "" for figures in (added, rates)),
        )


def notes(language: str, results: Results) -> Iterator[str]:
    for name, turns in results.items():
        row, costs = f"{language}; {TITLES[name]}", [turn.many.cpu_ms for turn in turns]
        if median(costs) > STEADY_RATIO * min(costs):
            series = ", ".join(f"{cost:.2f}" for cost in costs)
            yield f"{row}: CPU time varied between rounds ({series} ms). Use a quiet machine or a longer --warm-up."
    share = max(median(turn.others_share for turn in turns) for turns in results.values())
    yield f"{language}: idle variants took up to {share:.1%} of the machine's CPU time."
