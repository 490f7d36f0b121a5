"""Updates the tests, links and snapshots after messages or headings were reworded, without running a test.

It compares the product's strings and the pages' headings at COMMIT with those in the working tree. Each test's quote
of an old message becomes the matching stretch of the new one. It prints each change, and lists the places that it
can't be sure of. Review both, and run your formatter. Running it twice is harmless.
"""

import argparse
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from . import layout, snapshots
from .editing import Editor
from .headings import Headings
from .literals import Edit, literals
from .pairing import pair
from .quotes import Rewording


def git(*arguments: str) -> str:
    return subprocess.run(["git", *arguments], stdout=subprocess.PIPE, check=True).stdout.decode(errors="replace")


def listed(*arguments: str) -> list[str]:
    return git(arguments[0], "-z", *arguments[1:]).split("\0")[:-1]


def working_tree() -> Iterator[tuple[str, str]]:
    for name in listed("ls-files", "--cached", "--others", "--exclude-standard"):
        path = Path(name)
        if path.is_file() and not path.is_symlink() and not layout.FIXED.match(name):
            try:
                yield name, path.read_bytes().decode()
            except UnicodeDecodeError:
                continue


class Run:
    def __init__(self, commit: str) -> None:
        self.files = dict(working_tree())
        at_commit = set(listed("ls-tree", "-r", "--name-only", commit))
        changed = {*listed("diff", "--name-only", "--no-renames", commit, "--"), *(self.files.keys() - at_commit)}
        #: The changed files as they were.
        self.old = {
            path: git("show", f"{commit}:{path}") if path in at_commit else ""
            for path in sorted(changed)
            if not layout.FIXED.match(path)
        }
        self.saved: set[str] = set()
        self.doubts: list[str] = []
        self.pages: set[str] = set()

    def save(self, path: str, edits: list[Edit]) -> None:
        source = self.files[path]
        for start, end, text in sorted(edits, reverse=True):
            source = source[:start] + text + source[end:]
        if source != self.files[path]:
            self.files[path] = source
            self.saved.add(path)
            Path(path).write_bytes(source.encode())

    def update_links(self) -> None:
        headings = Headings(self.old, self.files)
        for path, source in self.files.items():
            edits = []
            for start, end, text in headings.changes(path, source):
                place = f"{path}:{source.count('\n', 0, start) + 1}: {source[start:end]!r}"
                if text:
                    print(f"{place} → {text!r}")
                    edits.append((start, end, text))
                else:
                    self.doubts.append(f"{place}: its heading is gone")
            self.save(path, edits)

    def update_quotes(self) -> None:
        olds = {path: literals(path, source) for path, source in self.old.items()}
        news = {path: literals(path, self.files.get(path, "")) for path in self.old}
        old, new = ([one for file in side.values() for one in file if layout.is_message(one)] for side in (olds, news))
        pairs = pair(old, new)
        if all(one in pairs and pairs[one].text == one.text for one in old):
            return
        same = {
            path: literals(path, source)
            for path, source in self.files.items()
            if path not in self.old and (layout.is_test(path) or layout.is_product(path))
        }
        kept = [one for file in same.values() for one in file if layout.is_message(one)]
        frozen = "".join(path.read_text("utf-8") for path in Path("tests/golden").glob("*.txt"))
        rewording = Rewording(old + kept, new + kept, pairs | {one: one for one in kept}, frozen)
        files = {path: file for path, file in sorted((same | news).items()) if file}
        codes = {one.text for path in filter(layout.is_product, files) for one in files[path] if not one.in_test_module}
        for path, file in files.items():
            editor = Editor(rewording, codes, path, self.files[path], file)
            self.save(path, list(editor.edits(olds.get(path, file))))
            self.doubts += editor.doubts
            if editor.is_stale_page:
                self.pages.add(path)


def main() -> None:
    parser = argparse.ArgumentParser("scripts/reword", description=__doc__)
    parser.add_argument("commit", nargs="?", default="HEAD", metavar="COMMIT", help="default: HEAD")
    name = parser.parse_args().commit
    os.chdir(Path(__file__).resolve().parents[2])
    try:
        commit = git("rev-parse", "--quiet", "--verify", "--end-of-options", f"{name}^{{commit}}").strip()
    except subprocess.CalledProcessError:
        sys.exit(f"{name!r} is not a commit of this repository: name one, such as HEAD or origin/main")
    snapshots.generate_rules(listed("diff", "--name-only", commit, "--"))
    run = Run(commit)
    run.update_links()
    run.update_quotes()
    if run.doubts:
        print("Left unchanged. Check these yourself:", *run.doubts, sep="\n  ")
    snapshots.rewrite([path for path in {*run.old, *run.saved} if not layout.is_test(path)], run.pages)


if __name__ == "__main__":
    main()
