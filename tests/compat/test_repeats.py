"""A released test is skipped only if it runs elsewhere with the same code and data."""

import shutil

import pytest
from repeats import select

A, B = "tests/test_a.py", "tests/test_b.py"
RELEASE = {
    "clients/python/tests/conftest.py": "from . import node\n",
    "clients/python/tests/node.py": "",
    "clients/python/tests/shop.py": "from .cart import Cart\n",
    "clients/python/tests/cart.py": 'load(ROOT / "tests" / "vectors" / f"{name}.json")\n',
    "clients/python/tests/plain.py": "@fixture\n",
    "clients/python/tests/automatic.py": "@fixture(autouse=True)\n",
    f"clients/python/{A}": "from .shop import app\n",
    f"clients/python/{B}": 'read("../README.md")\n',
    "clients/python/README.md": "",
    "tests/vectors/keys.json": "",
    "clients/go/a_test.go": "",
    "clients/go/b_test.go": "",
    "clients/go/semelhttp/a_test.go": "",
}


@pytest.fixture
def trees(tmp_path):
    for name, text in RELEASE.items():
        (path := tmp_path / "release" / name).parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    return tmp_path / "release", shutil.copytree(tmp_path / "release", tmp_path / "later")


@pytest.mark.parametrize(
    ("changed", "addition", "needed"),
    [
        ("clients/python/tests/test_new.py", "pass\n", []),
        (f"clients/python/{A}", "pass\n", [A]),
        ("clients/python/tests/cart.py", "pass\n", [A]),
        ("tests/vectors/keys.json", "1", [A]),
        ("clients/python/README.md", "Text.", [B]),
        ("clients/python/tests/node.py", "pass\n", [A, B]),
        ("clients/python/tests/conftest.py", "pass\n", [A, B]),
        ("clients/python/tests/conftest.py", "from .automatic import fixture\n", [A, B]),
        ("clients/python/tests/conftest.py", "from .plain import fixture\n", []),
    ],
)
def test_a_change_to_any_input_runs_the_test(trees, changed, addition, needed):
    release, later = trees
    with (later / changed).open("a") as file:
        file.write(addition)
    assert select("python", release, [later]) == (needed, [test for test in (A, B) if test not in needed])


def test_a_removed_test_runs_with_its_package(trees):
    release, later = trees
    (later / "clients/go/b_test.go").unlink()
    assert select("go", release, [later]) == (["."], ["semelhttp"])


def test_nothing_is_a_repeat_without_another_run(trees):
    assert select("python", trees[0], []) == ([A, B], [])
