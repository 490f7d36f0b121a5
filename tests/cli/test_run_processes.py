"""No process of a job outlives the claim of `semel run`, and signals reach the job as they would without it."""

import fcntl
import os
import pty
import subprocess
import sys
from signal import SIGCONT, SIGHUP, SIGINT, SIGKILL, SIGQUIT, SIGSTOP, SIGTERM, SIGUSR1

import pytest
from kit import WAIT_S, Relay, need_tools, until

LOOP = "while [ -e stay ]; do sleep 0.1; done"
WAIT = f"echo $PPID > started; {LOOP}"
LEASE = "--lease=4s"


@pytest.fixture(autouse=True)
def tools():
    need_tools("flock", "setsid", "timeout")


def tree(cli, prelude=""):
    """A script that starts a child, a process group and an orphaned session. All of them hold a lock."""
    cli.box.file("worker", f"exec >/dev/null 2>&1\n{prelude}\necho >> workers; {LOOP}")
    cli.box.file("workers", "")
    start = "sh worker & timeout 1h sh worker & setsid -f sh worker"
    return f"exec 9> lock; flock 9; {start}; until [ $(wc -l < workers) = 3 ]; do sleep 0.05; done"


def stubborn_tree(cli):
    return tree(cli, "trap '' TERM HUP")


def is_gone(cli):
    with open(cli.box.dir / "lock") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
    return True


@pytest.mark.parametrize(("send", "signal"), [(os.kill, SIGKILL), (os.killpg, SIGKILL), (os.killpg, SIGSTOP)])
def test_the_job_is_gone_when_the_lease_ends(cli, send, signal):
    run = cli.start(f"{stubborn_tree(cli)}; {WAIT}", LEASE)
    assert not is_gone(cli)
    send(run.pid, signal)
    cli.wait_indeterminate()
    cli.policy("effect_ms_max=0")
    cli("resolve", "--no-effect", "--evidence=not found")
    assert is_gone(cli)
    if signal == SIGSTOP:
        send(run.pid, SIGCONT)
        assert run.wait(WAIT_S) == 143
        assert "has since been resolved" in run.log.read_text()


def test_a_job_is_stopped_during_an_outage_even_if_its_supervisor_was_stopped(cli):
    relay = Relay(cli.box, cli.node.ports["client"])
    run = cli.start(f"{stubborn_tree(cli)}; trap 'exit 0' TERM; {WAIT}", LEASE, f"--endpoint={relay.url}")
    os.kill(int(cli.read("started")), SIGSTOP)
    relay.flowing.clear()
    until(lambda: is_gone(cli), "the job to be killed")
    relay.flowing.set()
    assert run.wait(WAIT_S) in (137, 143)
    assert "lease could not be renewed" in run.log.read_text()
    assert cli.record()["state"] == "indeterminate"


def test_the_job_dies_with_its_supervisor(cli):
    beside = ["sh", "-c", f'({LOOP}; echo > survived) & exec "$@"', "sh"]
    run = cli.start(f"{stubborn_tree(cli)}; {WAIT}", wrapper=beside)
    os.kill(int(cli.read("started")), SIGKILL)
    assert run.wait(WAIT_S) == 137
    assert is_gone(cli) and cli.record()["state"] == "indeterminate"
    (cli.box.dir / "stay").unlink()
    until(lambda: cli.read("survived"), "an unrelated child to go on")


@pytest.mark.parametrize("flag", ["--no-effect-status=3", "--on-failure=retry"])
def test_a_failed_job_leaves_nothing_running(cli, flag):
    respawn = cli.box.file("respawn", "[ -e stay ] && sleep 0.01 && setsid -f sh respawn")
    cli.run(f"{stubborn_tree(cli)}; sh {respawn}; exit 3", flag, status=3)
    assert is_gone(cli)


@pytest.mark.parametrize(("signal", "status"), [(SIGTERM, 0), (SIGINT, 0), (SIGHUP, 0), (SIGQUIT, 0), (SIGTERM, 3)])
def test_an_interrupted_job_is_indeterminate_whatever_its_status(cli, signal, status):
    script = f"ulimit -c 0; {tree(cli)}; trap 'echo > trapped; exit {status}' {int(signal)}; {WAIT}"
    run = cli.start(script, "--no-effect-status=3", wrapper=["env", "--default-signal"])
    run.send_signal(signal)
    assert run.wait(WAIT_S) == (status or 128 + signal)
    assert cli.read("trapped") and is_gone(cli) and cli.record()["state"] == "indeterminate"


def test_the_key_is_held_while_descendants_clean_up(cli):
    prelude = "trap 'echo $$ >> cleaning' TERM"
    run = cli.start(f"{tree(cli, prelude)}; {WAIT}")
    run.terminate()
    run.until(lambda: len(set(cli.read("cleaning").split())) == 3, "SIGTERM to reach every worker")
    assert cli.record()["state"] == "in_progress" and not is_gone(cli)
    (cli.box.dir / "stay").unlink()
    assert run.wait(WAIT_S) == 143 and is_gone(cli)


@pytest.mark.slow
def test_the_key_is_held_while_a_descendant_cannot_be_killed(cli):
    need_tools("setpriv")
    if os.geteuid() != 0:
        pytest.xfail("only root can start a process of another user")
    script = "exec 3<&0; setpriv --reuid=65534 sh -c 'echo; exec cat' <&3 > started & "
    script += "until [ -s started ]; do sleep 0.05; done; exit 1"
    run = cli.start(script, LEASE, wrapper=["setpriv", "--bounding-set=-kill"], stdin=subprocess.PIPE)
    with run.stdin:
        run.until(lambda: "can't be killed" in run.log.read_text(), "the explanation")
        assert cli.record()["state"] == "in_progress"
    assert run.wait(WAIT_S) == 1


def test_nohup_and_user_signals_do_not_interrupt(cli):
    run = cli.start(f"kill -HUP $$; trap 'rm stay' USR1; {WAIT}", wrapper=["nohup"])
    run.send_signal(SIGHUP)
    run.send_signal(SIGUSR1)
    assert run.wait(WAIT_S) == 0 and cli.record()["state"] == "completed"


PROMPT = """
import signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
with open("started", "w") as started:
    started.write(open("/dev/tty").readline() if sys.argv[1:] else "no prompt")
signal.sigtimedwait([signal.SIGINT], 100) or sys.exit(1)
sys.exit(2 if sys.argv[1:] and signal.sigtimedwait([signal.SIGINT], 0.5) else 0)
"""


@pytest.mark.parametrize("how", ["keyboard", "kill", "keyboard under timeout"])
def test_at_a_terminal_a_job_prompts_and_gets_one_interrupt(cli, how):
    keyboard, terminal = pty.openpty()
    for fd in (keyboard, terminal):
        cli.box.callback(os.close, fd)
    os.write(keyboard, b"yes\n")
    job = f"{sys.executable} {cli.box.file('prompt.py', PROMPT)}"
    script = f"exec timeout 1h {job}" if "timeout" in how else f"exec {job} ask"
    wrapper = ["setsid", "--ctty", "env", "--default-signal", "sh", "-c", 'exec "$@" </dev/null', "sh"]
    run = cli.start(script, wrapper=wrapper, stdin=terminal, start_new_session=False)
    if how == "kill":
        run.send_signal(SIGINT)
    else:
        os.write(keyboard, b"\x03")
    assert run.wait(WAIT_S) == 130 and cli.record()["state"] == "indeterminate"


@pytest.mark.parametrize("redirection", ["", "> out"])
def test_a_daemon_can_write_after_the_run(cli, redirection):
    assert cli.bash(f"$RUN -- sh -c '({LOOP}; echo late; echo > survived) &' {redirection}") == (0, "")
    (cli.box.dir / "stay").unlink()
    until(lambda: cli.read("survived") and (not redirection or cli.read("out") == "late\n"), "the daemon to go on")


def test_a_killed_run_is_repeated_under_the_policy_without_overlap(cli):
    cli.policy("on_failure=retry", "effect_ms_max=0")
    script = f"if $SEMEL_RECOVERING; then exec flock -n lock echo alone; fi; {stubborn_tree(cli)}; {WAIT}"
    cli.start(script, LEASE).kill()
    assert cli.run(script, "--wait=1m").stdout == "alone\n"
