"""The commands that `semel run`, `claim` and `dev` suggest run as they are printed."""

import re

import pytest
from kit import SEMEL, start_cluster, token, until


def shell(box, line, **options):
    return box.run("-c", line, binary="sh", **options)


def verdicts(said):
    return [re.search(f"{start}[^:]*: (.*)", said)[1] for start in ("if it took effect", "if it did not")]


@pytest.mark.parametrize("name", [["charge", "order-7"], ["POST /orders", "it's $HOME", "--principal=-ann"]])
def test_a_held_job_is_settled_as_suggested(box, name):
    [node] = start_cluster(box, 1)
    box.file("my token", token("acme"))
    run = ["run", *name, f"--endpoint={node.url}", "--token=@my token", "--", "false"]
    happened, did_not = verdicts(box.run(*run, status=1).stderr)
    assert verdicts(said := box.run(*run, status=69).stderr) == [happened, did_not]
    assert "held" in said and "indeterminate" not in said
    assert re.search(r"free the key in \d+ s", said) and "owner_may_act" in shell(box, did_not, status=1).stderr
    shell(box, happened)
    assert box.run(*run).stdout == "done\n"


def test_a_suggestion_from_an_earlier_run_settles_nothing(cli):
    cli.policy("effect_ms_max=1")
    happened, did_not = verdicts(cli.run("false", status=1).stderr)
    until(lambda: shell(cli.box, did_not, status=None).returncode == 0, "the verdict to be accepted")
    cli.run("false", status=1)
    assert "version_changed" in shell(cli.box, happened, status=1).stderr


def test_a_suggestion_names_the_record_under_its_former_name(cli):
    cli.run("false", status=1)
    renamed = ["run", f"{cli.operation}-2", "k", f"--formerly={cli.operation}", "--", "sh", "-c", "false"]
    shell(cli.box, verdicts(cli.box.run(*renamed, status=69).stderr)[0])
    cli.box.run(*renamed)


def test_a_suggestion_has_no_token(box):
    [node] = start_cluster(box, 1)
    said = box.run("run", "job", "k", f"--endpoint={node.url}", f"--token={token('acme')}", "--", "false", status=1)
    assert verdicts(said.stderr) and token("acme") not in said.stderr


def test_a_claim_goes_on_as_suggested(box, node):
    name = [f"--endpoint={node.url}", "--principal=ann", "--", "by hand", "-k"]
    shell(box, box.run("claim", *name).stderr.partition("Next: ")[2])
    assert "Already completed" in box.run("claim", *name).stderr


@pytest.mark.parametrize("flags", [[], ["--secure"]])
def test_the_commands_that_dev_prints_work_in_any_directory(box, flags):
    ports = [f"--{name}={box.address()}" for name in ("listen", "peer-listen", "admin-listen")]
    for start in ("first", "second"):
        node = box.spawn(start, SEMEL, "dev", "--data-dir=my data", *ports, *flags)
        node.until(lambda node=node: "Ctrl-C" in node.log.read_text(), "its welcome")
        *setup, trial = re.findall(r"^  (\S*semel .*)", node.log.read_text(), re.M)
        for line in setup:
            shell(box, f"cd /; {line}")
        first, second = (shell(box, f"cd /; {trial}").stdout for _ in range(2))
        assert first == second != ""
        node.terminate()
        node.wait()
