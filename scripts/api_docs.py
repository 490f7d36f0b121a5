"""Generates each SDK's API reference with its language's usual tool, for `scripts/build_site.py --api`."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[1]
CLIENTS = ROOT / "clients"
# TypeDoc needs the compiler's JavaScript API, which TypeScript 7 lacks.
TYPEDOC = ("--package", "typedoc@0.28.20", "--package", "typescript@6")


def run(directory: Path, *command: str | Path, **variables: str) -> str:
    if not shutil.which(command[0]):
        sys.exit(f"{command[0]} is not on the PATH. See CONTRIBUTING.md, or name only the other SDKs after --api.")
    done = subprocess.run(command, cwd=directory, env={**os.environ, **variables}, stdout=subprocess.PIPE, text=True)
    if done.returncode:
        sys.exit(f"{done.stdout}`{' '.join(map(str, command))}` failed in {directory}")
    return done.stdout


def pdoc(out: Path) -> None:
    source = CLIENTS / "python/src"
    # pdoc would skip the modules that `semel.__all__` does not list.
    modules = [f"semel.{path.stem}" for path in sorted(source.glob("semel/[a-z]*")) if path.suffix in ("", ".py")]
    run(source, "pdoc", "--no-show-source", "--output-directory", out, "semel", *modules, PYTHONPATH=str(source))


def typedoc(out: Path) -> None:
    package = CLIENTS / out.name
    manifest = json.loads((package / "package.json").read_text("utf-8"))
    entries = [f"src/{Path(name).name or 'index'}.ts" for name in manifest["exports"] if name != "./package.json"]
    if not (package / "node_modules").exists():
        run(package, "npm", "ci", "--ignore-scripts", "--prefer-offline", "--loglevel=error")
    tool = ["npx", "--yes", "--prefer-offline", *TYPEDOC, "typedoc"]
    options = ["--readme", "none", "--excludeInternal", "--excludeExternals", "--disableSources", "--includeVersion"]
    # That compiler lacks ES2026 and a few of its types, so it only reads the code, which TypeScript 7 has checked.
    options.append("--skipErrorChecking")
    compiler = json.loads((package / "tsconfig.json").read_text("utf-8").replace("es2026", "esnext"))["compilerOptions"]
    compiler |= {"rootDir": str(package), "typeRoots": [str(package / "node_modules/@types")]}
    with tempfile.TemporaryDirectory() as directory:
        project = Path(directory, "tsconfig.json")
        project.write_text(json.dumps({"compilerOptions": compiler, "include": [str(package / "src")]}), "utf-8")
        run(package, *tool, *options, "--logLevel", "Error", "--tsconfig", project, "--out", out, *entries)


def go_doc(out: Path) -> None:
    """Go's own HTML viewer needs a server, so this writes a page of the book."""
    links, sections = [], []
    for directory in sorted({path.parent for glob in ("go/*.go", "go/*/*.go") for path in CLIENTS.glob(glob)}):
        name = run(directory, "go", "list", "-find", "-f", "{{.Name}}").strip()
        if name != "main":
            links.append(f"[{name}](#{name})")
            sections.append(f"## {name}\n\n````text\n{run(directory, 'go', 'doc', '-all')}````\n")
    out.mkdir()
    (out / "index.md").write_text("\n\n".join(["# Go API", ", ".join(links), *sections]), "utf-8")


def javadoc(out: Path) -> None:
    # A copy, because the plugin keeps the pages of classes that have since been removed.
    with tempfile.TemporaryDirectory() as directory:
        copy = Path(directory, "java")
        shutil.copytree(CLIENTS / "java", copy, ignore=shutil.ignore_patterns("target"))
        options = ["--batch-mode", "--quiet", "--activate-profiles", "release", "--projects", "!semel-tests"]
        run(copy, "mvn", *options, "compile", "javadoc:aggregate-no-fork")
        shutil.copytree(copy / "target/reports/apidocs", out)


def rustdoc(out: Path) -> None:
    target = json.loads(run(ROOT, "cargo", "metadata", "--no-deps", "--format-version=1"))["target_directory"]
    features = "--features=tower,postgres,serde,testing,opentelemetry"
    run(ROOT, "cargo", "clean", "--doc")
    # Without the inner crates' own pages, which are not a stable interface. rustdoc inlines what `semel` exports.
    run(ROOT, "cargo", "doc", "--locked", "--no-deps", "--package=semel", "--lib", "--no-default-features", features)
    shutil.copytree(Path(target, "doc"), out)


class Reference(NamedTuple):
    title: str
    generator: Callable[[Path], None]
    start_page: str
    #: A page and a name on it. Generators also succeed when they find nothing to document.
    expected: tuple[str, str]


REFERENCES = {
    "python": Reference("Python", pdoc, "semel.html", ("semel.html", "Client.durable")),
    "typescript": Reference("TypeScript", typedoc, "index.html", ("classes/index.Semel.html", "durable")),
    "fetch": Reference("semel-fetch", typedoc, "index.html", ("index.html", "createIntents")),
    "go": Reference("Go", go_doc, "index.md", ("index.md", "func NewDurable")),
    "java": Reference("Java", javadoc, "index.html", ("index-all.html", "DurableFunction")),
    "rust": Reference("Rust", rustdoc, "semel/index.html", ("semel/all.html", "Durable")),
}


def generate(source: Path, names: list[str]) -> str:
    """Writes the references to `api/` in the book's source, and returns their part of the table of contents."""
    api = source / "api"
    api.mkdir()
    index = "# API reference\n\nThese pages are generated from the SDKs' source.\n\n"
    contents = "\n# Generated\n\n- [API reference](api/index.md)\n"
    for name in dict.fromkeys(names):
        title, generator, start_page, (page, text) = REFERENCES[name]
        generator(api / name)
        path = api / name / page
        if not path.is_file() or text not in path.read_text("utf-8"):
            sys.exit(f"the {title} reference has no {text} in {page}: see REFERENCES in scripts/api_docs.py")
        index += f"- [{title}]({name}/{start_page})\n"
        if start_page.endswith(".md"):
            contents += f"  - [{title}](api/{name}/{start_page})\n"
    (api / "index.md").write_text(index, "utf-8")
    return contents
