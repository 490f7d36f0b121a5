"""A job's input and output behave as they do without `semel run`."""

import pytest


@pytest.mark.parametrize("redirection", ["> /dev/full", "2> /dev/full", "1< /dev/null"])
def test_output_that_cannot_be_written_fails_and_can_be_replayed(cli, redirection):
    line = "$RUN -- sh -c 'echo >> ran; echo out; echo err >&2'"
    assert [cli.bash(f"{line} {redirection}")[0] for _ in range(2)] == [73, 73]
    assert cli.bash(line) == (0, "out\nerr\n") and cli.read("ran") == "\n"


@pytest.mark.parametrize("destination", ["| head -1", "> /dev/full"])
def test_a_job_whose_output_goes_nowhere_gets_sigpipe(cli, destination):
    assert cli.bash(f"$RUN -- head -c 20000000 /dev/urandom {destination} | wc -c")[0] == 141
    assert cli.record()["state"] == "indeterminate"


def test_a_slow_reader_gets_everything(cli):
    line = "$RUN -- head -c 100000 /dev/zero"
    assert cli.bash(f"{line} | (sleep 1.5; wc -c)") == cli.bash(f"{line} | wc -c") == (0, "100000\n")


@pytest.mark.parametrize("replay", ["1h", "0s"])
@pytest.mark.parametrize("source", ["echo {} |", "echo {} > file; < file"])
def test_other_input_is_a_conflict(cli, source, replay):
    line = f"{source} $RUN --replay {replay} -- sh -c 'cat >> paid'"
    assert [cli.bash(line.format(text))[0] for text in "aab"] == [0, 0, 65]
    assert cli.bash("$RUN -- sh -c 'cat >> paid' < /dev/null")[0] == 0
    assert cli.read("paid") == "a\n"


def test_input_after_a_run_without_any_is_a_conflict(cli):
    assert [cli.bash(line)[0] for line in ("$RUN -- cat < /dev/null", "echo a | $RUN -- cat")] == [0, 65]


@pytest.mark.parametrize("source", ["mkfifo slow; <> slow", "< <(yes)"])
def test_input_that_cannot_be_compared_is_no_success(cli, source):
    assert cli.bash("echo a | $RUN -- cat") == (0, "a\n")
    assert cli.bash(f"{source} $RUN -- cat 2> err") == (65, "")
    assert "standard input can't be compared" in cli.read("err")


def test_a_record_with_only_the_command_line_still_replays(cli):
    """Releases up to 0.6.0 stored this fingerprint for the command `cat`."""
    assert cli.bash("$RUN --identity cat -- echo old") == cli.bash("echo a | $RUN -- cat") == (0, "old\n")


def test_a_key_is_remembered_for_years(cli):
    cli.run("true")
    record = cli.record()
    assert int(record["evidence_until"][:4]) - int(record["completed_at"][:4]) >= 10


def test_an_idle_pipe_is_no_input(cli):
    assert cli.bash("mkfifo idle; exec <> idle; $RUN -- echo a; $RUN -- echo a") == (0, "a\na\n")


#: Redirections of standard input, whose writers stay until the shell ends.
OPEN_PIPES = {
    "idle": "rm -f pipe; mkfifo pipe; <> pipe",
    "with a line": "rm -f pipe; mkfifo pipe; exec 5<> pipe; echo b >&5; <&5",
}
#: Its writer waits for the job to start.
LATE_WRITER = "{ until [ -e paid ]; do sleep 0.05; done; echo a; } |"


@pytest.mark.parametrize("replay", ["1h", "0s"])
@pytest.mark.parametrize("repeat", OPEN_PIPES)
@pytest.mark.parametrize("first", ["< /dev/null", "echo a |", LATE_WRITER, *OPEN_PIPES])
def test_a_repeat_with_an_open_pipe_succeeds_only_if_both_are_known_to_be_idle(cli, first, repeat, replay):
    line = f"$RUN --replay {replay} -- sh -c 'echo ran >> paid; [ -e pipe ] || cat'"
    statuses = [cli.bash(f"{OPEN_PIPES.get(source, source)} {line}")[0] for source in (first, repeat)]
    assert statuses == [0, 0 if (first, repeat, replay) == ("idle", "idle", "1h") else 65]
    assert cli.read("paid") == "ran\n"


def test_an_identity_stands_for_the_input(cli):
    line = 'echo {} > file; $RUN --identity "$(cksum < file)" -- cat < file'
    assert cli.bash(line.format("a")) == cli.bash(line.format("a")) == (0, "a\n")
    assert cli.bash(line.format("b"))[0] == 65


def test_unread_input_is_left_for_the_next_command(cli):
    assert cli.bash("echo rest | { $RUN -- true; $RUN -- true 2> /dev/null; cat; }") == (0, "rest\n")


def test_a_script_gets_the_same_arguments_and_descriptors(cli):
    cli.box.file("job", 'printf "%s|" "$@" | od -c; cat <&7; ls /dev/fd/; umask').chmod(0o700)
    line = r"./job '' $'\xff\n' --help 7< <(echo seven)"
    direct = cli.bash(line)
    assert "seven" in direct[1] and cli.bash(f"$RUN -- {line}") == direct
