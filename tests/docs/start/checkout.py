"""Follows the page of a language, or of the proxy, as a reader would, in one shell.

To add a language, add its page to `LANGUAGES`, and mark its blocks with the names of `OUTLINE`, as kit/manual.py
describes. The marked blocks are followed in the order of the page:

- A block whose marker names a file is saved as that file, relative to the shell's directory.
- An `sh` block must succeed. A line that ends in `&` starts a server, and the page goes on once the port that is named
  last in that line accepts connections.
- A `console` block must succeed and print what the page says, where a line `…` stands for any lines.

The shell starts in a stand-in for the repository. Free ports replace those of `PORTS` in commands and files.
A page whose code uses `DATABASE_URL` gets an empty PostgreSQL database there.
A page with the comment `<!-- quick test -->` must also work with the tests' own Python packages instead of its
installation, and scripts/test then runs it without the crash test.
"""

from __future__ import annotations

import os
import re
import shlex
import socket
import subprocess
import threading
from pathlib import Path

from kit import ROOT, SEMEL, Sandbox, start_postgres, until
from kit.manual import Block, marked

ROUTE = ["route", "function"]
CHECKOUT = ["checkout", "run-checkout", "crash-test"]
OUTLINE = ["install", *ROUTE, *CHECKOUT]
LANGUAGES = {name: ROOT / f"clients/{name}/README.md" for name in ("python", "typescript", "go", "java")}
LANGUAGES["rust"] = ROOT / "docs/rust.md"
PAGES = LANGUAGES | {"proxy": ROOT / "docs/proxy.md"}
QUICK = "<!-- quick test -->"
#: A node's three ports, the shop's, the route's, the mail server's, the proxy's and the provider's.
PORTS = (7171, 7172, 7173, 8000, 8001, 8025, 8080, 8090)
COMMAND_S_MAX = 3600
COMMAND = re.compile(r"^\$ (.*(?:\n> .*)*)\n((?:(?!\$ ).*\n)*)", re.M)
#: Gives the commands that listen on a default port a free one.
WRAPPER = """#!/bin/sh
case $1 in
dev) set -- "$@" --listen 127.0.0.1:7171 --peer-listen 127.0.0.1:7172 --admin-listen 127.0.0.1:7173 ;;
proxy) set -- "$@" --listen 127.0.0.1:8080 ;;
esac
"""
#: Words that differ from run to run: a time, and the name that a proxy derives from its upstream's port.
VARYING = (r"\d{4}-\d\d-\d\dT[\d:.]{12}Z", r"proxy:[0-9a-f]{12}")
DEFAULT_PORTS = {"semel dev": "7171", "semel proxy": "8080"}


def sections(name: str, *markers: str) -> list[Block]:
    """The blocks with these markers in one of `PAGES`."""
    return [block for marker in markers for block in marked(marker, PAGES[name])]


def outline(name: str) -> list[str]:
    return OUTLINE if name in LANGUAGES else ["install", *CHECKOUT]


def installation(name: str) -> list[Block]:
    """What the checkout needs to be built, without the page's node."""
    make_directory, *rest = sections(name, "install", "checkout")
    make_directory.text = re.sub(r"semel dev .*\n", "", make_directory.text)
    return [make_directory, *rest]


class Reader:
    def __init__(self, box: Sandbox) -> None:
        self.box = box
        self.ports = {str(port): str(box.port()) for port in PORTS}
        repository = box.dir / "semel"
        (binary := repository / "target/debug/semel").parent.mkdir(parents=True)
        binary.write_text(f'{self.with_ports(WRAPPER)}exec {shlex.quote(str(SEMEL))} "$@"\n')
        binary.chmod(0o700)
        for path in ROOT.iterdir():
            if path.name != "target" and not path.name.startswith("."):
                (repository / path.name).symlink_to(path)
        # Package managers need the developer's settings.
        env = {name: value for name, value in os.environ.items() if not name.startswith(("SEMEL_", "PYTHONPATH"))}
        # The Rust page runs target/debug/shop. To keep its build between runs, set CARGO_BUILD_BUILD_DIR.
        env.pop("CARGO_TARGET_DIR", None)
        env["SEMEL_ENDPOINT"] = self.with_ports("http://127.0.0.1:7171")
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self.shell = box.spawn("shell", "bash", "--norc", env=env, cwd=repository, start_new_session=True, **pipes)

    def with_ports(self, text: str) -> str:
        return re.sub(r"\b\d{4}\b", lambda number: self.ports.get(number[0], number[0]), text)

    def run(self, command: str) -> list[str]:
        """Returns the lines that a command prints, and fails if the command does."""
        assert self.shell.stdin and self.shell.stdout
        end = f"end {os.urandom(8).hex()}"
        self.shell.stdin.write(f"{{ {self.with_ports(command)}\n}} < /dev/null\nprintf '\\n{end} %s\\n' $?\n")
        self.shell.stdin.flush()
        watchdog = threading.Timer(COMMAND_S_MAX, self.shell.close)
        watchdog.start()
        printed = line = ""
        try:
            while (line := self.shell.stdout.readline()) and not line.startswith(end):
                printed += line
        finally:
            watchdog.cancel()
        print(f"$ {command}\n{printed}", end="", flush=True)
        assert line == f"{end} 0\n", f"failed: {command}\n{printed}"
        return printed.rstrip("\n").splitlines()

    def follow(self, block: Block) -> None:
        if block.file:
            path = Path(self.run("pwd")[0], block.file)
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(self.with_ports(block.text), "utf-8")
        elif block.language == "sh":
            for line in block.text.replace("\\\n", "").splitlines():
                self.run(line)
                if line.endswith("&"):
                    self.wait_for_server(line)
        else:
            assert block.language == "console", f"neither a file nor commands:\n{block.text}"
            for command, expected in COMMAND.findall(block.text):
                pattern = "".join(r"(.*\n)*" if line == "…" else f"{shape(line)}\n" for line in expected.splitlines())
                printed = "".join(f"{line}\n" for line in self.run(command.replace("\n> ", "\n")))
                assert re.fullmatch(pattern, printed), f"$ {command}\nthe page says\n{expected}and it prints\n{printed}"

    def provide_database(self, page_blocks: list[Block]) -> None:
        if any("DATABASE_URL" in block.text for block in page_blocks):
            self.run(f"export DATABASE_URL={start_postgres(self.box)}")

    def start_node(self) -> None:
        """For the README, which starts it in another terminal."""
        self.run("target/debug/semel dev > semel.log 2>&1 &")
        self.wait_for_server("semel dev")

    def follow_without_installing(self, page_blocks: list[Block]) -> None:
        """Uses the tests' own Python packages instead."""
        self.run(f"export PYTHONPATH='{ROOT}/clients/python/src'")
        for block in page_blocks:
            if "pip install" not in block.text:
                self.follow(block)

    def wait_for_server(self, line: str) -> None:
        named = [number for number in re.findall(r"\b\d{4}\b", line) if number in self.ports]
        if port := DEFAULT_PORTS.get(" ".join(line.split()[:2])) or named and named[-1]:
            until(lambda: socket.create_connection(("127.0.0.1", int(self.ports[port]))), line).close()


def word_shape(word: str) -> str:
    return next((kind for kind in VARYING if re.fullmatch(kind, word)), re.escape(word))


def shape(line: str) -> str:
    """A pattern for a line. In a crash test's report, the numbers depend on the seed and on timing."""
    pattern = r"\s*" + r"\s+".join(map(word_shape, line.split()))
    is_report = re.search(r"\b(once|held)\b", line) and not any(re.search(kind, line) for kind in VARYING)
    return re.sub(r"\d+", r"\\d+", pattern) if is_report else pattern
