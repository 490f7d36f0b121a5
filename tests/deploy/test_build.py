"""Which build goes into the packages. A real one takes an hour, so a script stands in for Cargo."""

import json
import os
import shlex

import pytest
from kit import ROOT
from shell import attempt, environment


@pytest.fixture
def package(checkout, tmp_path):
    """Returns scripts/package's exit status and stderr, and Cargo's arguments."""
    binary, crate = tmp_path.joinpath("target/guided", "work", "build/host/dist/semel"), tmp_path / "crate-1"
    crate.mkdir()
    (crate / "Cargo.toml").write_text('license = "MIT"\n')
    message = {"reason": "compiler-artifact", "package_id": "registry+crate", "manifest_path": f"{crate}/Cargo.toml"}
    cargo = tmp_path / "cargo"
    cargo.write_text(
        f"#!/bin/sh\necho \"$*\" >>'{tmp_path}/calls'\nmkdir -p '{binary.parent}'\ncp '{checkout}/semel' '{binary}'\n"
        f"echo {shlex.quote(json.dumps(message | {'executable': str(binary)}))}\n"
    )
    cargo.chmod(0o755)
    (tmp_path / "calls").touch()

    def package(*arguments, **variables):
        path = f"{tmp_path}:{os.environ['PATH']}"
        env = environment(PATH=path, CARGO_TARGET_DIR=tmp_path / "target", **variables)
        done = attempt(ROOT / "scripts/package", "npm", "--fast", "--out=packages", *arguments, cwd=tmp_path, env=env)
        return done.returncode, done.stderr, (tmp_path / "calls").read_text()

    return package


def test_a_given_profile_is_used_without_training(package, tmp_path):
    (tmp_path / "my profile").touch()
    status, said, calls = package("--pgo", "my profile", SOURCE_DATE_EPOCH=1)
    assert (status, said) == (0, "")
    assert f"-Cprofile-use={tmp_path}/my profile" in calls and "-Cprofile-generate" not in calls


@pytest.mark.parametrize("variable, reason", [("SOURCE_DATE_EPOCH", "not reproducible"), ("RUSTFLAGS", "RUSTFLAGS")])
def test_a_build_without_training_says_why(package, variable, reason):
    status, said, calls = package(**{variable: 1})
    assert status == 0 and "slower binary" in said and reason in said
    assert "--profile=dist" in calls and "-Cprofile" not in calls


def test_training_can_be_switched_off(package):
    status, said, calls = package("--pgo=off")
    assert (status, said) == (0, "") and "--profile=dist" in calls and "-Cprofile" not in calls


def test_a_profile_that_cannot_be_used_builds_nothing(package, tmp_path):
    status, said, calls = package("--pgo=absent")
    assert (status, calls) == (1, "") and "'absent' is no file" in said
    (tmp_path / "profile").touch()
    status, said, calls = package("--pgo=profile", RUSTFLAGS="")
    assert (status, calls) == (1, "") and "RUSTFLAGS" in said
