"""Compiles the release's code with today's SDKs, and runs what is a whole program."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import textwrap
from pathlib import Path
from typing import Any
from unittest.mock import patch

import builds
import check_package as java
import databases
import entry_points
from kit import ROOT, Sandbox, need_tools, request, start_dev
from kit.manual import marked
from manual import APPLICATIONS, VERSION, Example, Page
from sessions import follow

CLIENTS = ROOT / "clients"
PYTHON_CONTEXT = "import semel\nclient = semel.Client()\n"
# A fragment uses names of the reader's, so only wrong uses of the SDK count.
MYPY = """[mypy]
check_untyped_defs = True
no_site_packages = True
ignore_missing_imports = True
follow_imports = silent
disable_error_code = name-defined, no-redef, used-before-def, var-annotated, assignment
[mypy-semel.*]
ignore_missing_imports = False
"""
#: Patterns and their replacements, which give mypy the types that a fragment leaves to its reader.
PYTHON_TYPES = {
    r"\A": f"{PYTHON_CONTEXT}steps: semel.Steps\n",
    r"(def \w+\((?:\w+, )?steps)([,)])": r"\1: semel.Steps\2",
    r"client, credits = .*": "credits: list[int] = []",
    r'message\["id"\]': r"str(\g<0>)",
    r"from shop import client": "pass",
    r"async with pool, client": "async with semel.AsyncClient() as client",
    r"from async_shop .*": "",
}
JS_CONTEXT = """
declare const session: { userId: string, token: string }, cart: { id: number }, show: (result: unknown) => void;
export {};
"""
GO_SDK = "github.com/semel-db/semel/clients/go"
GO_PACKAGES = {"semel": GO_SDK, "gin": "github.com/gin-gonic/gin", "echo": "github.com/labstack/echo/v4"}
RECEIPTS = """
import sys, sqlalchemy
from semel.receipts import Receipts, SQLAlchemy
url = sys.argv[1].replace("postgresql:", "postgresql+psycopg:").replace("mysql:", "mysql+pymysql:")
engine = sqlalchemy.create_engine(url)
Receipts(client, SQLAlchemy(engine)).run("order", sys.argv[2], lambda db, claim: 1, request=None)
print(engine.connect().exec_driver_sql("SELECT count(outcome) FROM semel_receipts").scalar())
"""


def run(cwd: Path, *command: object, **variables: str) -> str:
    """Build tools need the developer's environment, with its caches and mirrors."""
    need_tools(str(command[0]))
    env = {name: value for name, value in os.environ.items() if not name.startswith("SEMEL_")} | variables
    done = subprocess.run(list(map(str, command)), cwd=cwd, env=env, capture_output=True, text=True, timeout=1800)
    assert done.returncode == 0, f"{command}:\n{done.stdout[-5000:]}{done.stderr[-5000:]}"
    return done.stdout


def python(box: Sandbox, endpoint: str, program: str, *arguments: object) -> str:
    file = box.file("program.py", PYTHON_CONTEXT + program)
    return run(box.dir, sys.executable, file, *arguments, SEMEL_ENDPOINT=endpoint, PYTHONPATH=f"{CLIENTS}/python/src")


def python_statements(example: Example) -> str:
    """A fragment that is indented, or that returns, is a function's body."""
    try:
        compile(example.text, str(example), "exec")
    except SyntaxError:
        body = textwrap.indent(textwrap.dedent(example.text), "    ")
        return f"def line_{example.line}() -> object:\n{body}    return None\n"
    return example.text


def type_python(box: Sandbox, page: Page) -> None:
    code = "".join(f"# {example}\n{python_statements(example)}" for example in page.examples)
    for pattern, replacement in PYTHON_TYPES.items():
        code = re.sub(pattern, replacement, code)
    file = box.file("page.py", code)
    flags = [f"--config-file={box.file('mypy.ini', MYPY)}", f"--cache-dir={box.dir.parent}/mypy", "--pretty"]
    run(box.dir, sys.executable, "-m", "mypy", *flags, file, MYPYPATH=f"{CLIENTS}/python/src")


def run_python(box: Sandbox, page: Page) -> None:
    """Each example continues those before it."""
    python(box, start_dev(box).url, "".join(example.text for example in page.examples))


def use_receipt_table(box: Sandbox, page: Page) -> None:
    node = start_dev(box)
    for example in page:
        database: Any = (databases.MySQL if "InnoDB" in example.text else databases.Postgres)(box)
        database.load(box.file("table.sql", example.text))
        assert python(box, node.url, RECEIPTS, database.url, f"order-{example.line}") == "1\n"


def run_typescript(box: Sandbox, page: Page) -> None:
    sdk = CLIENTS / "typescript"
    run(sdk, "node", "build.js", "--if-stale")
    # With its manifest, this directory is the package `semel`.
    shutil.copy(sdk / "package.json", box.dir)
    for name in ("dist", "node_modules"):
        (box.dir / name).symlink_to(sdk / name)
    shutil.copytree(CLIENTS / "fetch/src", box.dir / "fetch")
    for example in page.examples:
        text = example.text.replace("'semel-fetch'", "'./fetch/index.js'")
        box.file(f"line{example.line}.mts", text + JS_CONTEXT * (example.language == "js"))
    flags = ["--strict", "--experimentalDecorators", "--skipLibCheck", "--module", "node16", "--types", "node"]
    run(box.dir, "node", "node_modules/typescript/bin/tsc", *flags, *box.dir.glob("*.mts"))
    env = {"SEMEL_ENDPOINT": start_dev(box).url, "RESOLVER_SECRET": "example"}
    for example in page:
        if example.language == "ts":
            assert run(box.dir, "node", f"line{example.line}.mjs", **env) == example.output


def compile_go(box: Sandbox, page: Page) -> None:
    for example in page:
        used = set(re.findall(r"\b([a-z]+)\.[A-Z]", example.text))
        packages = {name: f"{GO_SDK}/{name}" for name in used if name.startswith("semel")} | GO_PACKAGES
        imports = "".join(f'import {name} "{path}"\n' for name, path in packages.items() if name in used)
        fragment = box.file("fragment.go", f"package shop\n{imports}{example.text}")
        run(CLIENTS / "go/internal/frameworks", "go", "build", fragment)


def compile_java(box: Sandbox, page: Page) -> None:
    need_tools("mvn")
    modules = ("semel-spring-boot-starter", "semel-junit")
    java.maven(CLIENTS / "java", "install", f"--projects={','.join(modules)}", "--also-make")
    libraries = "".join(
        f"<dependency><groupId>dev.semel</groupId><artifactId>{name}</artifactId><version>{VERSION}</version></dependency>"
        for name in modules
    )
    members = "".join(example.text for example in page.examples if example.text.startswith("@"))
    statements = "".join(example.text for example in page.examples if not example.text.startswith("@"))
    pom = java.POM % (java.BOOT_PARENT, libraries + java.BOOT_STARTERS + java.LIBRARIES)
    java.project(box.dir / "project", pom, {"Fragments.java": java.FRAGMENTS % (members, statements)})


def doc_test(page: Page, example: Example) -> str:
    """The documentation test that an example quotes, with the paths that a user of the `semel` crate writes."""
    comments = "\n".join(re.findall(r"^ *//[/!] ?(.*)$", (page.manual.dir / example.excerpt).read_text(), re.M))
    tests = re.findall(r"^```\S*\n(.*?)^```$", comments, re.M | re.S)
    test, *_ = (test for test in tests if example.text in re.sub(r"(?m)^#( .*)?\n", "", test))
    return re.sub(r"(?m)^# (mod semel .*|#\[cfg.*)?", "", test).replace("semel_client", "semel::client")


def build_rust(box: Sandbox, page: Page, program: str) -> Path:
    reader = follow(box, marked("install", page.manual.dir / "docs/rust.md"))
    project = Path(reader.run("pwd")[0])
    (project / "src/main.rs").write_text(program)
    reader.run("cargo build --quiet")
    return project / "target/debug/shop"


def compile_rust(box: Sandbox, page: Page) -> None:
    functions = "".join(f"fn line_{one.line}() {{\n{doc_test(page, one)}}}\n" for one in page.examples)
    build_rust(box, page, f"#![allow(unused)]\nfn main() {{}}\n{functions}")


def assert_replays(url: str, key: str) -> None:
    headers = {"Idempotency-Key": key, "X-User": "ann"}
    first, retry, other = (request(f"{url}/orders", {"n": n}, headers=headers) for n in (1, 1, 2))
    assert first.status < 300 and "Idempotent-Replayed" not in first.headers, first
    assert (retry.status, retry.text, retry.headers["Idempotent-Replayed"]) == (first.status, first.text, "true")
    assert (other.status, other.json()["code"]) == (422, "key_reused")


def serve_application(box: Sandbox, page: Page) -> None:
    node = start_dev(box)
    for name, adapters in APPLICATIONS[page.name].items():
        # A directory of its own, because another test may have built the program before or after a step.
        with patch.object(builds, "directory", box.dir):
            stores = databases.start_databases(box, name)
            server = entry_points.start(box, name, CLIENTS, node.url, stores, sources=page.path.parent)
        for count, adapter in enumerate(adapters, 1):
            assert_replays(server.url, f"{adapter}-user.{name}")
            assert server.effects() == count, adapter


def serve_tower_layer(box: Sandbox, page: Page) -> None:
    program, port = build_rust(box, page, page.path.read_text()), box.port()
    url = box.serve(port, program, SEMEL_ENDPOINT=start_dev(box).url, LISTEN=(listen := f"127.0.0.1:{port}"))
    if "grpc" in page.name:
        answers = [box.run("order-7", "tea", binary=program, LISTEN=listen).stdout for _ in range(2)]
        assert answers == ["order 1 was made now\n", "order 1 was made before\n"]
    else:
        assert_replays(url, "order-7")
    assert entry_points.Server(box, url).effects() == 1
