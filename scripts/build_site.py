#!/usr/bin/env python3
"""Builds the manual into a searchable site with mdBook, and checks every link of the result.

docs/README.md gives the table of contents. Whatever a page links to is included too, source files as plain text.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

import api_docs

ROOT = Path(__file__).resolve().parents[1]
#: A link's target, or a code block, in which nothing is a link.
LINK = re.compile(r"^```.*?^```$|(?<=\]\()(?![a-z]+:)([^)\s#]+)", re.S | re.M)
#: mdBook empties its output directory, so only one with this file is replaced.
MARKER = ".semel-site"
SETTINGS = """
[book]
title = "Semel"

[build]
create-missing = false
use-default-preprocessors = false

[output.html]
additional-css = ["site.css"]
no-section-label = true
smart-punctuation = false
fold.enable = true
playground.runnable = false
print.enable = false
search.use-boolean-and = true
"""
STYLE = ":root { --content-max-width: 920px } table { width: 100% } table thead th { text-align: left }"


def site_path(file: Path) -> Path:
    path = file.relative_to(ROOT)
    if path.name == "README.md":
        return path.with_name("index.md")
    return path if path.suffix in (".md", ".png", ".svg") else path.with_name(f"{path.name}.txt")


def stage(file: Path, source: Path, staged: list[Path]) -> None:
    """Copies a file and all that it links to into the book's `source`."""
    if file in staged:
        return
    staged.append(file)
    copy = source / site_path(file)
    copy.parent.mkdir(parents=True, exist_ok=True)

    def follow(link: re.Match[str]) -> str:
        if not link[1]:
            return link[0]
        target = Path(os.path.normpath(file.parent / link[1]))
        if not (target.exists() and target.is_relative_to(ROOT)):
            sys.exit(f"{file.relative_to(ROOT)} links to {link[1]}, which is not in the repository")
        if (target / "README.md").exists():
            target /= "README.md"
        stage(target, source, staged)
        return os.path.relpath(source / site_path(target), copy.parent)

    if file.is_dir():
        names = "".join(f"{child.name}\n" for child in sorted(file.iterdir()))
        copy.write_text(f"{file.relative_to(ROOT)} in Semel's repository has:\n\n{names}", "utf-8")
    elif file.suffix == ".md":
        copy.write_text(LINK.sub(follow, file.read_text("utf-8")), "utf-8")
    else:
        shutil.copyfile(file, copy)


def entry(page: Path, title: str = "", indent: str = "") -> str:
    heading = page.read_text("utf-8").partition("\n")[0].lstrip("# ")
    return f"{indent}- [{title or heading}]({site_path(page).as_posix()})"


def summary(staged: list[Path]) -> str:
    """The index's pages. Each SDK's further pages come below its README, and all others at the end."""
    index = ROOT / "docs/README.md"
    rest = sorted(page for page in staged if page.suffix == ".md" and page not in (ROOT / "README.md", index))
    lines = ["[Semel](index.md)", "[All pages](docs/index.md)"]
    for part, title, link in re.findall(r"^## (.*)|^\| \[(.*?)\]\(([^)#]+)", index.read_text("utf-8"), re.M):
        page = Path(os.path.normpath(index.parent / link))
        if part:
            lines += ["", f"# {part}", ""]
        elif page in rest:
            children = [child for child in rest if child.parent == page.parent / "docs"]
            lines += [entry(page, title), *(entry(child, indent="  ") for child in children)]
            rest = [other for other in rest if other != page and other not in children]
    lines += ["", "# Project", "", "- [Examples, formats and internals]()"]
    return "\n".join([*lines, *(entry(page, indent="  ") for page in rest), ""])


class Page(HTMLParser):
    def __init__(self, path: Path) -> None:
        super().__init__()
        self.ids: set[str] = set()
        self.links: list[str] = []
        self.feed(path.read_text("utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.ids.update(value for name, value in attrs if name == "id" and value)
        self.links += [value for name, value in attrs if name in ("href", "src") and value]


def broken_links(site: Path) -> list[str]:
    # The links inside a generated reference are left to its generator.
    generated = set(site.glob("api/*/**/*.html"))
    pages = {path: Page(path) for path in site.rglob("*.html") if path not in generated}
    broken = []
    for path, page in pages.items():
        for link in page.links:
            url = urlsplit(link)
            if url.scheme or link == "/":
                continue
            target = Path(os.path.normpath(path.parent / unquote(url.path))) if url.path else path
            if not target.is_file() or (url.fragment and target in pages and url.fragment not in pages[target].ids):
                broken.append(f"{path.relative_to(site)}: broken link to {link}")
    return broken


def build(site: Path, sdks: list[str]) -> None:
    if not shutil.which("mdbook"):
        sys.exit("mdbook is not on the PATH. Run .ci/install, and then `source scripts/lib/steps.sh`.")
    if site.exists() and not (site / MARKER).exists() and (site.is_file() or any(site.iterdir())):
        sys.exit(f"{site} exists and is not an earlier build of the site. Name another directory.")
    with tempfile.TemporaryDirectory() as directory:
        book = Path(directory)
        staged: list[Path] = []
        stage(ROOT / "README.md", book / "src", staged)
        references = api_docs.generate(book / "src", sdks) if sdks else ""
        (book / "src/SUMMARY.md").write_text(summary(staged) + references, "utf-8")
        (book / "src" / MARKER).touch()
        # A search should find the manual, and not the formats and the history behind it.
        unsearched = ("CHANGELOG.md", "conformance", "crates", "simulation", "src", "tests")
        lines = "".join(f'search.chapter."{path}".enable = false\n' for path in unsearched)
        (book / "book.toml").write_text(SETTINGS + lines, "utf-8")
        (book / "site.css").write_text(STYLE, "utf-8")
        if subprocess.run(["mdbook", "build", book, "--dest-dir", site]).returncode:
            sys.exit("mdbook failed")
    if broken := broken_links(site):
        sys.exit("\n".join(broken))
    print(site / "index.html")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, usage="%(prog)s [DIRECTORY] [--api [SDK ...]]")
    parser.add_argument("directory", nargs="?", type=Path, default=ROOT / "target/site", help="by default target/site")
    parser.add_argument(
        "--api", nargs="*", choices=api_docs.REFERENCES, help="add the API references of these SDKs, by default of all"
    )
    arguments = parser.parse_args()
    build(arguments.directory.resolve(), [] if arguments.api is None else arguments.api or list(api_docs.REFERENCES))
