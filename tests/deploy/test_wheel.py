"""Installs the wheel in a new virtual environment, beside the Python client."""

import os
import shutil
import sys
import time

from kit import ROOT, start_dev
from kit.manual import code_of
from shell import run

CLIENT = "import semel, sys; print(semel.Client(sys.argv[1]).run('mail', 'a', lambda _: 1, request=1).replayed)"


def test_from_install_to_uninstall(box, checkout, tmp_path, capsys):
    run(sys.executable, "-m", "venv", tmp_path / "venv")
    semel, pip, python = (tmp_path / "venv/bin" / name for name in ("semel", "pip", "python"))
    start = time.monotonic()
    activate = f". '{tmp_path}/venv/bin/activate'; export PIP_NO_INDEX=1\n"
    run("bash", "-ec", activate + code_of("install-wheel"), cwd=checkout)
    endpoint = start_dev(box, binary=semel).url
    job = [semel, "run", "--endpoint", endpoint, "report", "monday", "--", "date", "+%N"]
    first = run(*job)
    assert first.strip().isdigit() and run(*job) == first
    with capsys.disabled():
        print(f"\nfrom the wheel to a first replay: {time.monotonic() - start:.1f} s")

    # A copy, because the build writes into the source tree. It needs pip's settings to get setuptools.
    shutil.copytree(ROOT / "clients/python", tmp_path / "client", ignore=shutil.ignore_patterns(".*", "build"))
    run(pip, "install", tmp_path / "client", env=os.environ)
    assert run(*job) == first
    assert run(python, "-c", CLIENT, endpoint) == "False\n"
    run(pip, "uninstall", "--yes", "semel-server")
    assert not semel.exists() and not list(tmp_path.glob("venv/share/**/*semel*"))
    assert run(python, "-c", CLIENT, endpoint) == "True\n"
