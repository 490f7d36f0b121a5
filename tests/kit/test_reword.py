"""What scripts/reword changes, and what it leaves to a person."""

import os
import re
import shutil
import subprocess

import pytest

from kit import ROOT, WAIT_S


class Repository:
    def __init__(self, directory):
        self.dir = directory
        self.env = {"PATH": os.environ["PATH"], "HOME": str(directory), "PYTHONDONTWRITEBYTECODE": "1"}
        shutil.copytree(ROOT / "scripts/rewording", directory / "scripts/rewording")
        shutil.copy(ROOT / "scripts/reword", directory / "scripts")
        self.run("git", "init", "--quiet")
        (directory / ".git/info/exclude").write_text("/scripts\n/semel\n")

    def run(self, *command, status=0):
        done = subprocess.run(command, cwd=self.dir, env=self.env, capture_output=True, text=True, timeout=WAIT_S)
        assert done.returncode == status, done.stderr
        return done.stdout

    def write(self, files):
        for name, text in files.items():
            (self.dir / name).parent.mkdir(parents=True, exist_ok=True)
            (self.dir / name).write_text(text)

    def read(self, names):
        return {name: (self.dir / name).read_text() for name in names}

    def commit(self, files):
        self.write(files)
        self.run("git", "add", "--all")
        self.run("git", "-c", "user.name=test", "-c", "user.email=test@localhost", "commit", "--quiet", "--message=a")

    def reword(self, *arguments, status=0):
        return self.run("scripts/reword", *arguments, status=status)

    def check(self, files):
        """Commits the files, edits each `«old¦new»`, and expects the command to edit each `‹old¦new›`.

        A second run must change nothing.
        """
        old, edited, updated = ({name: version(text, n) for name, text in files.items()} for n in range(3))
        self.commit(old)
        self.write(edited)
        printed = self.reword()
        assert self.read(files) == updated, printed
        self.reword()
        assert self.read(files) == updated
        return printed


def version(text, number):
    for since, (opening, closing) in enumerate(("«»", "‹›"), 1):
        text = re.sub(f"{opening}(.*?)¦(.*?){closing}", r"\2" if number >= since else r"\1", text, flags=re.S)
    return text


@pytest.fixture
def repository(tmp_path):
    return Repository(tmp_path)


def test_quotes_follow_their_messages_in_each_language(repository):
    files = {
        "crates/core/src/key.rs": """
            // The key holds a comment.
            fn check() {
                if a { fail(format!("the key «takes¦is» {} bytes«, which is too many¦ long»; \\
                                     «shorten¦hash» it", size)) }
                if b { fail("«no door is open¦every listener has closed»") }
                if c { fail(format!("«{} waits for {}¦{} is holding up {}»", «node, peer¦peer, node»)) }
            }
            #[cfg(test)]
            mod tests {
                fn test() {
                    assert!(error.contains("‹key takes¦the key is› 300 bytes"));
                    assert!(!error.contains("‹shorten it¦long; hash it›"));
                    assert_eq!(error, "‹no door is open¦every listener has closed›");
                    assert!(error.contains("‹3 waits for 4¦4 is holding up 3›"));
                }
            }
            """,
        "clients/python/src/a.py": """
            raise Error(f"the step {name!r} «was declined¦has been refused» in a task; "
                        "«await it first¦wait for its result»")
            """,
        "clients/python/tests/test_a.py": """
            raises(Error, match=f"'{step}' ‹was declined¦has been refused› in")
            raises(Error, match=r"in a task.*‹await it first¦wait for its result›$")
            """,
        "clients/typescript/src/a.ts": "fail(`${what} «cannot be stored¦isn't plain JSON/text»`);",
        "clients/typescript/test/a.test.ts": r"""
            rejects(call, /^input ‹cannot be stored¦isn't plain JSON\/text›$/);
            equal(error.message, 'input ‹cannot be stored¦isn\'t plain JSON/text›');
            """,
        "clients/go/a.go": 'fmt.Errorf("the step %q «needs a check¦has no check function»", name)',
        "clients/go/a_test.go": 'strings.Contains(text, `"pay" ‹needs a check¦has no check function›`)',
        "clients/java/src/main/A.java": 'fail("The route " + route + " «lacks a" + " principal¦names no caller».");',
        "clients/java/src/test/ATest.java": 'hasMessageContaining("/pay ‹lacks a principal¦names no caller›");',
        "crates/proxy/src/a.rs": 'problem("«send a key with this request¦add an \\"Idempotency-Key\\"»")',
        "conformance/http/vectors/a.json": r"""
            {"name": "send a key with this request",
             "grpc": "key_missing: ‹send a key with this request¦add an \"Idempotency-Key\"›"}
            """,
    }
    printed = repository.check(files)
    assert "clients/go/a_test.go:1:" in printed


def test_what_is_uncertain_or_frozen_is_only_listed(repository):
    listed = {
        "tests/test_twice.py": 'assert "disk is full" in log',
        "tests/test_flag.py": 'assert "pass --force to" in log',
        "tests/test_gone.py": 'assert "clock has jumped" in log',
        "tests/test_wire.py": 'assert "waits for earlier steps" in log',
        "tests/test_input.py": 'send("my secret token")\nassert "secret token" not in log',
        "tests/upgrade/test_old.py": 'assert "snapshot has arrived" in log',
        "src/doctor.rs": 'if line.contains("snapshot has arrived") {}',
    }
    unlisted = {
        "src/a.rs": """
            fn a() { log("«the disk is full¦no space is left», so claims fail") }
            fn b() { log("the disk is full, so backups fail") }
            fn c() { log("«pass --force to overwrite it¦delete it first»") }
            «fn d() { log("the clock has jumped") }¦»
            fn e() { log("the step «waits for earlier steps¦is blocked by others»") }
            fn f() { log("a «secret token¦credential» has expired") }
            fn g() { log("the «snapshot has arrived¦transfer is complete»") }
            """,
        "tests/golden/obstacles.txt": "waits the step waits for earlier steps\n",
        "tests/compat/0123abc/test_a.py": 'assert "snapshot has arrived" in log',
        "clients/go/src/a.go": 'errors.New("the snapshot has arrived")',
        "clients/go/a_test.go": 'strings.Contains(text, "snapshot has arrived")',
    }
    printed = repository.check(listed | unlisted)
    assert set(re.findall(r"(?m)^  (\S+):\d+: ", printed)) == set(listed)


def test_a_quote_is_listed_if_its_message_changes_again_before_a_commit(repository):
    test = {"tests/test_a.py": 'assert "‹disk is full¦volume is full›" in log'}
    repository.check({"src/a.rs": 'log("the «disk¦volume» is full")'} | test)
    repository.write({"src/a.rs": 'log("the device is full")'})
    assert "\n  tests/test_a.py:1: " in repository.reword()


def test_links_follow_their_headings(repository):
    files = {
        "docs/a.md": """# Title
[Below](#‹put-off¦deferred-flush›)

## «Put off¦Deferred flush»

It waits.

## «Grow the volumes¦Grow the `data` volumes»

It grows.
«
## Tapes

They are read.
¦»""",
        "docs/guides/b.md": "## Put off\n[a](../a.md#‹put-off¦deferred-flush›), [own](#put-off)\n[gone](../a.md#tapes)",
        "src/a.rs": 'log("see docs/a.md#‹grow-the-volumes¦grow-the-data-volumes›")',
        "tests/test_a.py": 'read("docs/a.md").partition("## ‹Put off¦Deferred flush›")',
    }
    assert "\n  docs/guides/b.md:3: " in repository.check(files)


def test_snapshots_wait_for_a_current_binary(repository):
    generator = 'import sys; print(*sys.argv, file=open("ran", "a"))'
    page = "<!-- console: dev -->\n```console\n$ semel get\nerror: the record ‹was not found¦does not exist›\n```\n"
    tools = dict.fromkeys(("tests/docs/generate.py", "tests/docs/console.py"), generator)
    repository.env["SEMEL_BIN"] = "semel"
    repository.write({"semel": ""})
    os.utime(repository.dir / "semel", (0, 0))
    source = {"src/a.rs": 'fail("the record «was not found¦does not exist»")'}
    repository.check(source | {"docs/a.md": page, "docs/b.md": "<!-- console: dev -->"} | tools)
    assert not (repository.dir / "ran").exists()
    repository.write({"semel": "built"})
    repository.reword()
    assert repository.read(["ran"]) == {"ran": "tests/docs/console.py --write docs/a.md\ntests/docs/generate.py\n"}


def test_an_unknown_commit_is_refused(repository):
    repository.commit({"README.md": ""})
    repository.reword("nowhere", status=1)
