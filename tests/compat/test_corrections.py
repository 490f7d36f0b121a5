"""An entry of corrected.txt changes one place, or is an error."""

from __future__ import annotations

from pathlib import Path

import pytest
from corrections import CorrectionError, apply


@pytest.fixture
def release(tmp_path: Path) -> Path:
    (tmp_path / "test").write_text("a.b\na.b\nc c\n")
    return tmp_path


def test_only_the_named_text_changes(release: Path) -> None:
    apply("", release)
    apply("# Why.\ntest:2\n- .\n+ \\1\ntest:2\n- b\n+\n\n# Why.\ntest:3\n- c c\n+ d\n", release)
    assert (release / "test").read_text() == "a.b\na\\1\nd\n"


@pytest.mark.parametrize(
    "entry",
    [
        "test:1\n- a\n+ b",
        "# No edit.",
        "# No replacement.\ntest:1\n- a",
        "# No such file.\ngone:1\n- a\n+ b",
        "# No such line.\ntest:9\n- a\n+ b",
        "# Another line.\ntest:3\n- a\n+ b",
        "# Two places.\ntest:3\n- c\n+ b",
        "# No change.\ntest:1\n- a\n+ a",
    ],
)
def test_an_entry_needs_a_reason_and_one_match(release: Path, entry: str) -> None:
    pytest.raises(CorrectionError, apply, entry, release)
