"""Gives today's programs the commands and settings that the release's pages show but can't run on one machine."""

from __future__ import annotations

import base64
import os
import re
import shlex
import tomllib

from kit import ROOT, SEMEL, Sandbox, need_tools, start_dev
from manual import Page

#: The arguments of `semel`, up to the first word that is for the shell or for another program.
COMMAND = re.compile(r"(?:^ *|\* |\| |-- |--rm (?=cli ))(?:semel|cli) (.*?)(?= \| | 2?> | \$\(| -- | &$|$)", re.M)
PATH = re.compile(r"(?<![\w-])(?:clients|deploy|examples|simulation)/[\w/.-]+")


def parse_commands(box: Sandbox, page: Page) -> None:
    for example in page:
        box.run("-n", box.file("commands.sh", example.text), binary="bash")
        assert [path for path in PATH.findall(example.text) if not (ROOT / path).exists()] == []
        for arguments in COMMAND.findall(example.text.replace("\\\n", " ")):
            # The arguments before `--help` are parsed, and nothing runs.
            box.run(*shlex.split(arguments, comments=True), "--help")


def compare_help(box: Sandbox, page: Page) -> None:
    """A command keeps its flags and variables, and requires no new flag."""
    for example in page:
        usage = re.search(r"^Usage: semel((?: [a-z][\w-]*)+)(.*)", example.text, re.M)
        # The options for connecting have blocks of their own.
        commands = [usage[1]] if usage else ["get", "cluster status"]
        today = "".join(box.run(*command.split(), "--help").stdout for command in commands)
        names = r"^ {2,6}(?:-\w, )?(--[\w-]+)|\[env:\s+(\w+)"
        assert set(re.findall(names, example.text, re.M)) - set(re.findall(names, today, re.M)) == set()
        if usage:
            required = re.findall(r" (--[\w-]+)", today.partition("Usage: ")[2].partition("\n")[0])
            assert set(required) <= set(usage[2].split()), f"{usage[0]} now requires {required}"


def load_toml(box: Sandbox, page: Page) -> None:
    for example in page:
        settings, file = tomllib.loads(example.text), box.file("settings.toml", example.text)
        if page.name == "docs/guides/testing.md":
            # These are parts of the crash test's file, whose keys are its flags.
            box.run("crash-test", *(f"--{key.replace('_', '-')}={value}" for key, value in settings.items()), "--help")
        elif "proxy" in settings:
            flags = [f"--endpoint={start_dev(box).url}", f"--upstream=http://{box.address()}", f"--config={file}"]
            box.serve(port := box.port(), SEMEL, "proxy", f"--listen=127.0.0.1:{port}", *flags)
        else:
            box.run("serve", f"--config={file}", "--print-config")


def load_variables(box: Sandbox, page: Page) -> None:
    # The page adds these in a loop.
    [secrets] = re.findall(r"for name in ([A-Z_ ]+);", page.path.read_text())
    env = {f"SEMEL_{name}": base64.b64encode(os.urandom(32)).decode() for name in secrets.split()}
    for example in page:
        variables = dict(re.findall(r"(?m)^ *(SEMEL_\w+)=(.*)", example.text))
        box.run("serve", "--print-config", status=0, **env, **variables)


def load_yaml(box: Sandbox, page: Page) -> None:
    need_tools("helm")
    chart = [ROOT / "deploy/helm/semel", "--set=image.repository=localhost/semel"]
    for example in page:
        box.run("template", "semel", *chart, f"--values={box.file('values.yaml', example.text)}", binary="helm")
