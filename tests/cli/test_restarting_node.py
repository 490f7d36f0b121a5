"""Commands that run unattended wait for a node as long as `--timeout` says."""

from kit import SEMEL, WAIT_S, start_dev

COMMANDS = [("run", "job", "k", "--", "touch", "ran"), ("reconcile", "--once", "--service=shop", "--exec=true")]


def test_a_scheduled_command_outlasts_a_restart(box):
    node = start_dev(box).kill()
    box.env["SEMEL_ENDPOINT"] = node.url
    waiting = [box.spawn(name, SEMEL, name, "--timeout=5m", *rest) for name, *rest in COMMANDS]
    for (name, *rest), process in zip(COMMANDS, waiting, strict=False):
        assert "refused" in box.run(name, "--timeout=1s", *rest, status=3).stderr
        assert process.poll() is None
    assert not (box.dir / "ran").exists()
    node.start()
    assert [process.wait(WAIT_S) for process in waiting] == [0, 0]
    assert (box.dir / "ran").exists()
