"""What `scripts/test --since` chooses, and what scripts/test-long doesn't repeat."""

import importlib.util
import os
import re
import shutil
import signal
import subprocess
import sys

import pytest

from kit import ROOT, SEMEL, WAIT_S, until

spec = importlib.util.spec_from_file_location("paths", ROOT / "scripts/paths.py")
paths = sys.modules["paths"] = importlib.util.module_from_spec(spec)
spec.loader.exec_module(paths)
TABLE = paths.Table(paths.TABLE.read_text())
GATE, LONG = (
    set(re.findall(r"(?m)^part_(\w+)\(\)", (ROOT / f"scripts/{n}").read_text())) for n in ("test", "test-long")
)


def test_the_table_and_the_scripts_have_the_same_parts():
    assert TABLE.parts == GATE | LONG


def test_every_pattern_decides_some_file():
    files = paths.git("ls-files", "-z")
    for row in TABLE.rows:
        decided = [name for name in files if TABLE.row(name) is row]
        assert [one for one in row.patterns if not paths.fnmatch.filter(decided, one)] == []


@pytest.mark.parametrize(
    ("program", "group"), [("semel", "@binary"), ("semel", "@rust"), ("semel-simulation", "@simulation")]
)
def test_every_source_of_a_program_can_break_the_parts_that_run_it(program, group):
    # Cargo lists what it has compiled into a program, including the files of `include_str!`.
    listed = (SEMEL.parent / f"{program}.d").read_text().partition(": ")[2].split()
    tracked = set(paths.git("ls-files", "-z"))
    sources = tracked & {os.path.relpath(os.path.realpath(ROOT / name), ROOT) for name in listed}
    assert len(sources) > 100
    assert [name for name in sorted(sources) if not TABLE.broken_by(name).keys() >= set(TABLE.groups[group])] == []


class Checkout:
    """A repository with the real scripts, whose parts only log their names."""

    def __init__(self, directory):
        self.dir, self.log = directory / "checkout", directory / "log"
        shutil.copytree(ROOT / "scripts", self.dir / "scripts", ignore=shutil.ignore_patterns("__pycache__"))
        self.env = {"PATH": os.environ["PATH"], "HOME": str(directory), "LOG": str(self.log)}
        self.write(".gitignore", "/target")
        self.git("init", "--quiet")

    def git(self, *arguments):
        user = ["-c", "user.name=test", "-c", "user.email=test@localhost"]
        subprocess.run(["git", *user, *arguments], cwd=self.dir, env=self.env, check=True)

    def write(self, name, text="changed"):
        (self.dir / name).parent.mkdir(parents=True, exist_ok=True)
        (self.dir / name).write_text(text)

    def commit(self):
        self.git("add", "--all")
        self.git("commit", "--quiet", "--message=change")

    def replace_parts(self, script, parts):
        path = self.dir / "scripts" / script
        before, last = path.read_text().rsplit("\nrun_parts ", 1)
        path.write_text(f"{before}\n{parts}\nrun_parts {last}")

    def start(self, script, *arguments, **env):
        self.log.write_text("")
        output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        return subprocess.Popen([self.dir / "scripts" / script, *arguments], env=self.env | env, **output)

    def run(self, script, *arguments, status=0, **env):
        """The lines that the parts have logged."""
        with self.start(script, *arguments, **env) as process:
            self.output, _ = process.communicate(timeout=WAIT_S)
        assert process.returncode == status, self.output
        return sorted(self.log.read_text().splitlines())


@pytest.fixture
def gate(tmp_path):
    checkout = Checkout(tmp_path)
    parts = (f'part_{name}() {{ echo "{name}${{SEMEL_TEST_SAMPLE:+ sample}}" >>"$LOG"; }}' for name in GATE)
    checkout.replace_parts("test", "\n".join(parts))
    checkout.write("clients/go/client.go", "package semel")
    checkout.commit()
    return checkout


ALWAYS = ["build sample", "lint sample", "tidy sample"]


def test_the_whole_gate_runs_a_sample_of_every_part_but_the_seeds(gate):
    assert gate.run("test") == sorted(f"{name} sample" for name in GATE - {"seeds"})


def test_named_parts_run_whole(gate):
    assert gate.run("test", "go", "seeds") == ["go", "seeds"]


@pytest.mark.parametrize("change", ["edit", "add", "delete", "commit"])
def test_a_change_to_one_sdk_runs_it_whole(gate, change):
    if change == "delete":
        (gate.dir / "clients/go/client.go").unlink()
    else:
        gate.write("clients/go/a new\nfile ü.go" if change == "add" else "clients/go/client.go")
    if change == "commit":
        gate.commit()
    ran = gate.run("test", "--since", "HEAD~" if change == "commit" else "HEAD")
    assert ran == sorted([*ALWAYS, "collect sample", "go"])


def test_a_move_counts_for_both_places(gate):
    (gate.dir / "clients/java").mkdir()
    gate.git("mv", "clients/go/client.go", "clients/java")
    assert {"go", "java"} <= set(gate.run("test", "--since=HEAD"))


RULE = "crates/records/src/rules/key/claim.rs"


@pytest.mark.parametrize("path", [RULE, "crates/api/src/service/mod.rs", "crates/raft/src/lib.rs"])
def test_a_change_behind_the_wire_runs_the_seeds_and_one_sdk(gate, path):
    gate.write(path)
    others = {"typescript", "go", "java", "fetch", "conformance", "queues", "collect"}
    assert gate.run("test", "--since", "HEAD") == sorted(f"{name} sample" for name in GATE - others)
    assert re.search("java +is left to the whole of scripts/test", gate.output)


@pytest.mark.parametrize(
    "path", ["proto/semel/v1/records.proto", "crates/api/src/http/read.rs", "crates/api/src/rpc/claim.rs"]
)
def test_a_change_to_the_wire_runs_every_sdk_also_beside_a_rule(gate, path):
    gate.write(path)
    gate.write(RULE)
    assert gate.run("test", "--since", "HEAD") == sorted(f"{name} sample" for name in GATE)


def test_an_unknown_path_runs_everything(gate):
    gate.write("unheard/of.txt")
    assert gate.run("test", "--since", "HEAD") == sorted([*(GATE - {"build"}), "build sample"])


def test_no_change_runs_nothing(gate):
    assert gate.run("test", "--since", "HEAD") == [] and "Nothing has changed" in gate.output


@pytest.mark.parametrize("arguments", [["--since", "no-such-commit"], ["--since", "--help"], ["--since"], ["typo"]])
def test_a_wrong_argument_is_refused(gate, arguments):
    assert gate.run("test", *arguments, status=2) == []
    assert re.search("is not a commit|usage: ", gate.output)


@pytest.fixture
def long(tmp_path):
    checkout = Checkout(tmp_path)
    checkout.replace_parts(
        "test-long",
        """
        say() { echo "$1" >>"$LOG"; eval "${ACTION:-}"; }
        part_go() { prepare say build; step say first; step say "second${SUFFIX:-}"; }
        part_java() { step say java; }
        """,
    )
    checkout.write("clients/go/client.go", "package semel")
    checkout.commit()
    return checkout


def test_a_pass_counts_until_its_inputs_change(long):
    assert long.run("test-long", "go", "java") == ["build", "first", "java", "second"]
    assert long.run("test-long", "go", "java") == [] and "from then: 3\n" in long.output
    long.write("docs/README.md")
    long.commit()
    assert long.run("test-long", "go", "java") == []
    long.write("clients/go/client.go")
    assert long.run("test-long", "go", "java") == ["build", "first", "second"]
    assert long.run("test-long", "go", SUFFIX=" command") == ["build", "second command"]
    for env in (
        {"SEMEL_TEST_SEED": "7"},
        {"CI": "true"},
        {"PYTEST_ADDOPTS": "--collect-only"},
        {"SEMEL_BIN": sys.executable},
    ):
        assert long.run("test-long", "java", **env) == ["java"]


@pytest.fixture
def every_long(tmp_path):
    checkout = Checkout(tmp_path)
    checkout.replace_parts("test-long", "\n".join(f'part_{name}() {{ echo {name} >>"$LOG"; }}' for name in LONG))
    checkout.commit()
    return checkout


def test_the_list_for_the_weekly_workflow_has_every_long_part(every_long):
    assert every_long.run("test-long", "--list") == []
    assert sorted(every_long.output.splitlines()) == sorted(LONG)


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ([], []),
        (["deny.toml"], []),
        (["tests/upgrade/test_new.py", "tests/api/test_new.py"], ["api", "upgrade"]),
        ([RULE], ["api", "cluster", "recovery", "simulation", "upgrade"]),
        ([RULE, "tests/hosts/new.py"], ["api", "cluster", "hosts", "recovery", "simulation", "upgrade"]),
        (["unheard/of.txt"], sorted(LONG)),
    ],
)
def test_the_long_tests_since_a_commit_are_those_of_its_changes(every_long, changed, expected):
    for path in changed:
        every_long.write(path)
    assert every_long.run("test-long", "--since", "HEAD") == expected


@pytest.mark.parametrize(
    "arguments", [["--since=no-such-commit"], ["--since"], ["--since", "HEAD", "go"], ["--list", "go"]]
)
def test_the_long_tests_refuse_a_wrong_argument(every_long, arguments):
    assert every_long.run("test-long", *arguments, status=2) == []


def test_a_long_part_must_be_among_the_parts_of_its_row():
    with pytest.raises(ValueError, match="typo"):
        paths.Table("@always: lint\nsrc/*: api | typo")


def test_a_pass_at_the_smallest_volume_does_not_count_for_the_full_one(tmp_path):
    checkout = Checkout(tmp_path)
    # The real part, which runs the kept seeds and then new ones.
    checkout.replace_parts("test-long", 'simulate() { echo "$2" >>"$LOG"; }; part_planted() { :; }')
    checkout.commit()
    checkout.write("simulation/src/main.rs")
    assert checkout.run("test-long", "--since", "HEAD") == ["1", "20"]
    assert checkout.run("test-long", "--since", "HEAD") == []
    assert checkout.run("test-long", "--since", "HEAD", SEEDS="7") == ["7"]
    assert checkout.run("test-long", "simulation") == ["100"]


def test_a_change_to_a_rule_repeats_the_long_tests_of_every_sdk(long):
    long.run("test-long", "go", "java")
    long.write(RULE)
    assert long.run("test-long", "go", "java") == ["build", "first", "java", "second"]


@pytest.mark.parametrize(
    ("action", "status", "again"),
    [
        ("[[ $1 != first ]]", 1, ["build", "first"]),
        ("[[ $1 != build ]]", 1, ["build", "first", "second"]),
        ("[[ $1 != second ]] || echo edit >>clients/go/client.go", 0, ["build", "second"]),
    ],
    ids=["the step fails", "its build fails", "its files change"],
)
def test_only_a_true_pass_is_recorded(long, action, status, again):
    long.run("test-long", "go", status=status, ACTION=action)
    long.git("checkout", "--quiet", ".")
    assert long.run("test-long", "go") == again


@pytest.mark.parametrize("env", [{"SEEDS": "-1"}, {"SEMEL_TEST_SEED": "abc"}, {"SEMEL_PASSES": os.devnull}])
def test_a_wrong_variable_is_refused(long, env):
    assert long.run("test-long", "java", status=2, **env) == [] and next(iter(env)) in long.output


def test_it_goes_on_after_an_interruption(long):
    with long.start("test-long", "go", "java", ACTION=f"[[ $1 != second ]] || sleep {10 * WAIT_S}") as process:
        passes = long.dir.parent / ".cache/semel-tools/passes"
        until(lambda: "second" in long.log.read_text() and len(list(passes.iterdir())) == 2, "two passes")
        process.send_signal(signal.SIGTERM)
        # The output ends only when the step that was running has stopped too.
        process.communicate(timeout=WAIT_S)
    assert long.run("test-long", "go", "java") == ["build", "second"]
