import subprocess
import uuid

import pytest
from kit import SEMEL, WAIT_S, Sandbox, start_dev, until


class Cli:
    """Commands about the key `k` of an operation that belongs to one test."""

    def __init__(self, box, node):
        self.box, self.node, self.operation = box, node, f"job-{uuid.uuid4()}"
        box.env |= {"SEMEL_ENDPOINT": node.url, "RUN": f"{SEMEL} run {self.operation} k"}
        # Jobs loop while this exists, so none outlives a failed test.
        box.callback(box.file("stay", "").unlink, missing_ok=True)

    def __call__(self, command, *flags, **options):
        return self.box.run(command, self.operation, "k", *flags, **options)

    def json(self, command, *flags, **options):
        return self.box.json(command, self.operation, "k", *flags, **options)

    def run(self, script, *flags, **options):
        return self("run", *flags, "--", "sh", "-c", script, **options)

    def start(self, script, *flags, wrapper=(), **options):
        """Returns once the script has written to the file `started`."""
        command = [*wrapper, SEMEL, "run", self.operation, "k", *flags, "--", "sh", "-c", script]
        process = self.box.spawn("run", *command, **{"start_new_session": True, **options})
        process.until(lambda: self.read("started"), "the job to start")
        return process

    def bash(self, line):
        """The status and output of a command line in which $RUN starts `semel run`."""
        command = ["bash", "-o", "pipefail", "-c", line]
        process = self.box.spawn("bash", *command, stdout=subprocess.PIPE, start_new_session=True)
        output, _ = process.communicate(timeout=WAIT_S)
        return process.returncode, output

    def policy(self, *fields, **options):
        return self.box.json("policy", "set", "--operation", self.operation, *fields, **options)

    def record(self):
        return self.node.api("get", {"record": {"operation": self.operation, "key": "k"}, "with_outcome": True})

    def wait_indeterminate(self):
        until(lambda: self.record()["state"] == "indeterminate", "the key to be indeterminate")

    def read(self, name):
        return (self.box.dir / name).read_text()


@pytest.fixture(scope="session")
def node(tmp_path_factory):
    with Sandbox(tmp_path_factory.mktemp("node")) as box:
        yield start_dev(box)


@pytest.fixture
def cli(box, node):
    return Cli(box, node)
