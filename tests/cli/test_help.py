"""`-h` is short enough to learn from, `--help` has everything, and both use the manual's words."""

import re

import pytest
from kit import Sandbox

#: Other names for a held request or an unknown outcome.
OTHER_NAMES = r"indeterminate|in[ -]doubt|unresolved|unsettled|undecided|uncertain|ambiguous|open records?|is blocked"
#: Values and flags keep their names.
LITERAL = r"`[^`]*`|--state[ =]\w+|\[possible\s+values:[^]]*]|\S*(--|_)\S*"


def flags(text):
    return set(re.findall(r"^ +(?:-\w, )?(--[\w-]+)", text.partition("\nExample")[0], re.M))


def listed(text):
    """The commands that a help lists."""
    sections = re.findall(r"^(?!Options|Arguments|Example)[A-Z][a-z -]+:\n((?:  .*\n)+)", text, re.M)
    return [name for name in re.findall(r"^  ([a-z][\w-]*)  ", "".join(sections), re.M) if name != "help"]


@pytest.fixture(scope="module")
def helps(tmp_path_factory):
    """The short and the long help of each command."""

    def below(*path):
        long = box.run(*path, "--help").stdout
        yield " ".join(path), (box.run(*path, "-h").stdout, long)
        for name in listed(long) if not path or "\nCommands:" in long else ():
            yield from below(*path, name)

    with Sandbox(tmp_path_factory.mktemp("help")) as box:
        return dict(below())


def test_the_short_help_has_a_handful_of_commands_and_names_the_rest(box, helps):
    short, long = helps[""]
    assert {"dev", "run", "resolve"} <= set(listed(short)) < set(listed(long))
    assert len(listed(short)) <= 8 and f"`semel --help` lists all {len(listed(long))} commands" in short
    assert box.run(status=2).stderr == short
    assert box.run("help").stdout == long


def test_the_short_help_of_a_command_has_few_flags_and_names_the_rest(helps):
    assert len(helps) > 60
    for name, (short, long) in helps.items():
        if name and (rest := flags(long) - flags(short)):
            assert f"`semel {name} --help` shows {len(rest)} more flag" in short, name
        assert len(flags(short) - {"--help"}) <= 8, f"name the everyday flags of `{name}` in src/cli/help.rs"
        assert "Connection:" not in short, name
        assert not name or ("Example" in short) == ("Example" in long), name


def test_the_help_of_a_job_is_left_to_the_job(box):
    assert "--endpoint" in box.run("run", "--help", "--", "ls", "-h").stdout


def test_the_man_pages_have_every_flag(box, helps):
    box.run("man", "--out=man")
    page = (box.dir / "man/semel-run.1").read_text().replace("\\-", "-")
    assert [flag for flag in flags(helps["run"][1]) if flag not in page] == []


def test_settle_points_to_resolve(box, helps):
    for line in (["settle"], ["settle", "charge", "k", "--no-effect"], ["help", "settle"]):
        assert "`semel resolve`" in box.run(*line, status=2).stderr
    assert "settle" not in listed(helps[""][1])


def test_no_help_has_another_name_for_held_or_unknown_outcome(helps):
    prose = {name: " ".join(re.sub(LITERAL, "", "".join(texts)).split()) for name, texts in helps.items()}
    found = {name: re.search(rf".{{0,40}}\b({OTHER_NAMES})\b.{{0,40}}", text, re.I) for name, text in prose.items()}
    assert {name: match[0] for name, match in found.items() if match} == {}
