"""Generates the CLI, configuration, error and metric reference pages.

    cargo build && python3 tests/docs/generate.py

The binary is SEMEL_BIN, or target/debug/semel. test_reference.py fails when a page is out of date.
"""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Callable

ROOT = Path(__file__).resolve().parents[2]
REFERENCE = ROOT / "docs" / "reference"
BINARY = Path(os.environ.get("SEMEL_BIN") or ROOT / "target" / "debug" / "semel")
METRIC_SOURCES = {
    "Node": "crates/runtime/src/metrics.rs",
    "Proxy": "crates/proxy/src/server/metrics.rs",
    "Reconciler": "src/cli/settle/reconcile/metrics.rs",
}
METRIC = re.compile(r'\w+:\s+([^=\n]+?)\s+=\s[^;"]*"(semel_\w+)",\s*"((?:[^"\\]|\\.)*)"', re.S)


def semel(*arguments: str) -> str:
    """Runs the binary in an empty environment, because SEMEL_* values and COLUMNS change its help."""
    return subprocess.run(
        [str(BINARY), *arguments], env={}, stdin=subprocess.DEVNULL, capture_output=True, encoding="utf-8", check=True
    ).stdout


def heading(title: str, source: str) -> str:
    return f"# {title}\n<!-- Generated from {source} by `python3 tests/docs/generate.py`. Don't edit. -->\n\n"


def row(*cells: str) -> str:
    return "| " + " | ".join(cell.replace("|", "\\|") for cell in cells) + " |\n"


def table(*columns: str) -> str:
    return row(*columns) + row(*["---"] * len(columns))


def commands(*path: str) -> Iterator[tuple[str, str]]:
    """Yields the name and help of each command below `path` that has no subcommands."""
    text = re.sub(r" +$", "", semel(*path, "--help"), flags=re.M).strip()
    heading = "Commands" if path else "(?!Options).+"
    listed = "".join(re.findall(rf"^{heading}:\n((?:  .*\n)+)", text, re.M))
    if not listed:
        yield " ".join(("semel", *path)), text
        return
    for name in re.findall(r"^  (\S+)", listed, re.M):
        if name != "help":
            yield from commands(*path, name)


def cli() -> str:
    helps = dict(commands())
    page = heading("Command line", "`semel --help`") + semel("--help").strip().rpartition("\n\n")[2] + "\n\n"
    page += table("Command", "Purpose")
    for name, text in helps.items():
        page += row(f"[`{name}`](#{name.replace(' ', '-')})", " ".join(text.partition("\n\n")[0].split()))
    shared = {}
    for title, example in [("Client connection", "semel get"), ("Admin connection", "semel cluster status")]:
        options = helps[example].partition("\nConnection:\n")[2].partition("\n\n")[0]
        assert options, f"{example} has no connection options"
        shared[title] = f"\n\nConnection:\n{options}\n\n"
        page += f"\n## {title}\n\n```text\n{options}\n```\n"
    for name, text in helps.items():
        note = ""
        for title, options in shared.items():
            if options in text:
                text = text.replace(options, "\n\n")
                note = f"\nAlso takes the [{title.lower()}](#{title.lower().replace(' ', '-')}) options.\n"
        page += f"\n## {name}\n\n```text\n{text}\n```\n{note}"
    return page


def configuration() -> str:
    page = heading("Configuration", "`semel serve --print-config`")
    page += (
        "`semel serve --config FILE` reads these TOML keys. [Flags and variables](cli.md#semel-serve) override them.\n"
        "See also the [example](../../examples/semel.toml), [policies](policies.md) and the [proxy](../proxy.md).\n\n"
    )
    columns = table("Key", "Default", "Meaning")
    page += "## Top level\n\n" + columns
    for block in semel("serve", "--print-config").strip().split("\n\n")[1:]:
        lines = [line.removeprefix("# ") for line in block.splitlines()]
        meaning, last = " ".join(lines[:-1]), lines[-1]
        key, _, value = last.partition(" = ")
        if lines[1].startswith("[["):
            page += f"\n## {lines[1].strip('[]')}\n\n{lines[0]}\n\n```toml\n" + "\n".join(lines[1:]) + "\n```\n"
        elif last.startswith("["):
            page += f"\n## {last.strip('[]')}\n\n{meaning}\n\n{columns}"
        else:
            page += row(f"`{key}`", "not set" if block.endswith(f"# {last}") else f"`{value}`", meaning)
    return page


def errors() -> str:
    source = "crates/core/src/problems.md"
    return heading("Errors", source) + (ROOT / source).read_text("utf-8")


def metric_rows(source: str, declarations: str) -> Iterator[str]:
    """Yields a table row for each metric. Label structs come from `source` or from the node's metrics."""
    aliases = dict(re.findall(r"^(?:pub\S* )?type (\w+) = (.*);", source, re.M))
    shared = (ROOT / METRIC_SOURCES["Node"]).read_text("utf-8")
    structs = dict(re.findall(r"struct (\w+) \{\n(.*?)^\}", shared + source, re.M | re.S))
    for declared, name, meaning in METRIC.findall(declarations):
        rust_type = aliases.get(declared, declared)
        kind = next((word.lower() for word in ("Histogram", "Counter") if word in rust_type), "gauge")
        family = re.match(r"Family<(\w+)", rust_type)
        labels = re.findall(r"^ +(?:pub\S* )?(\w+):", structs[family[1]], re.M) if family else []
        if rust_type.startswith("Family<["):
            labels = sorted(set(re.findall(r'get_or_create\(&\[\("(\w+)"', source)))
        yield row(f"`{name}`", kind, ", ".join(labels) or "–", re.sub(r"\\\n\s*", "", meaning).replace('\\"', '"'))


def metrics() -> str:
    page = heading("Metrics", "the `metrics!` declarations")
    page += "[Monitoring](../operations/monitoring.md) explains scraping and labels. Units are in the names.\n"
    for title, path in METRIC_SOURCES.items():
        source = (ROOT / path).read_text("utf-8")
        body = source.partition("metrics! {\n")[2].partition("\n}\n")[0]
        first, *groups = re.split(r"\n\n +// (.*)\.\n", body)
        sections = [
            (f"## {title}", first),
            *((f"### {name}", text) for name, text in zip(groups[::2], groups[1::2], strict=False)),
        ]
        for name, declarations in sections:
            page += f"\n{name}\n\n" + table("Metric", "Type", "Labels", "Meaning")
            page += "".join(metric_rows(source, declarations))
    return page


PAGES: dict[str, Callable[[], str]] = {
    "cli.md": cli,
    "configuration.md": configuration,
    "errors.md": errors,
    "metrics.md": metrics,
}

if __name__ == "__main__":
    for file_name, generate in PAGES.items():
        (REFERENCE / file_name).write_text(generate(), "utf-8")
